"""The operator's operations on named keys. All methods may raise Unavailable, and methods that commit may raise
OutcomeUnknown."""

from contextlib import suppress
from urllib.parse import urlsplit

import trio
from msgspec.structs import asdict, replace

from api.core.access.call import Call
from api.core.kms.material import (
    VaultCredentials,
    VaultSharedState,
    can_decrypt_key,
    decrypt_credentials,
    new_key_id,
    new_named_key_version,
    with_encrypted_credentials,
)
from api.core.kms.problems import WRONG_CLUSTER_KEY, KeyHealthChecker, credentials_expiry_warning
from api.core.kms.registry import read_named_keys
from api.core.kms.schema import KeyChangeBody, NamedKeyEntry, NamedKeyList, NewKeyBody, VaultBody, VaultEntry
from api.core.kms.service import KeyService
from api.core.kms.vault_state import read_shared_state, store_sample_ciphertexts
from api.runtime.http.timestamps import iso_time
from cluster.config import KEY_NAME
from cluster.errors import Corrupt, Refused, Unavailable, suppress_refused, translate_refusal
from cluster.ports import is_loopback
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands.named_keys import (
    KEY_USERS_MAX,
    AddNamedKey,
    ChangeNamedKey,
    RemoveNamedKey,
    RotateNamedKey,
)
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.named_keys import ANY_KEY_USER, NamedKey, VaultKey, invalid_key_name_message
from metaraft.protocol.queries.named_keys import GetNamedKey, ListedNamedKey
from metaraft.protocol.queries.users import GetUser

_PREVIOUS_VAULT_TIMEOUT_S = 2.0
"""How long to wait for a key's previous Vault server when the key moves to another server. The previous server may be
gone, so the time is below a request's deadline."""

_NOT_ROTATED_WARNING = (
    "these credentials are not allowed to rotate the key in Vault, so objects are rewrapped with the newest existing "
    "version of the Vault key"
)


class KeyAdministration:
    """Adds, shows, changes, rotates and removes named keys."""

    def __init__(self, meta: AccessMetadata, keys: KeyService, problems: KeyHealthChecker) -> None:
        self._meta = meta
        self._keys = keys
        self._problems = problems

    async def show_all_keys(self, call: Call) -> NamedKeyList:
        """Return all named keys, with their usage and their problems."""
        listed = await read_named_keys(MetaCalls(self._meta, until=call.deadline))
        states = await self._problems.check_keys(listed)
        names: dict[str, str] = {}
        entries = [
            await self._build_named_key_entry(one, one.key, names, call) for one in listed if one.key is not None
        ]
        for entry in entries:
            entry.problem = states.problems.get(entry.name)
            if expiry := states.expiries.get(entry.name):
                entry.warning = credentials_expiry_warning(entry.name, expiry)
        return NamedKeyList(
            entries, {one.name: one.unreadable_object_count for one in listed if one.unreadable_object_count}
        )

    async def show(self, name: str, call: Call) -> NamedKeyEntry:
        """Return one named key with its usage, without probing Vault. Raises Refused (NoSuchNamedKey)."""
        for one in await read_named_keys(MetaCalls(self._meta, until=call.deadline)):
            if one.name == name and one.key is not None:
                entry = await self._build_named_key_entry(one, one.key, {}, call)
                entry.problem = (
                    None
                    if can_decrypt_key(self._keys.sealer, one.key_with_needed_versions or one.key)
                    else WRONG_CLUSTER_KEY
                )
                return entry
        raise _no_such_key(name)

    async def add(self, new: NewKeyBody, call: Call) -> None:
        """Create a named key. A key in Vault is tested first. Raises Refused (NamedKeyExists, NoSuchUser,
        InvalidArgument)."""
        if not KEY_NAME.fullmatch(new.name):
            raise Refused("InvalidArgument", invalid_key_name_message(new.name))
        users, key_id = await self._user_ids(new.users, call), new_key_id()
        vault = None
        if new.vault is not None:
            vault = await self._configure_and_test_vault(
                new.name, VaultKey("", "transit", new.name, "", b""), new.vault, None
            )
        version = new_named_key_version(self._keys.sealer, key_id, 1, in_vault=vault is not None)
        await self._commit(AddNamedKey(new.name, key_id, version, vault, users), new.name, call)

    async def change(self, name: str, change: KeyChangeBody, call: Call) -> None:
        """Enable or disable a named key, or change its users or its Vault settings. Raises Refused (NoSuchNamedKey,
        NoSuchUser, InvalidArgument)."""
        key = await self._find_named_key(name, call)
        users = None if change.users is None else await self._user_ids(change.users, call)
        vault = None
        if change.vault is not None:
            if key.vault is None:
                raise Refused("InvalidArgument", f"the key {name!r} is stored in the cluster, and cannot move to Vault")
            if change.vault.key not in (None, key.vault.key):
                raise Refused(
                    "InvalidArgument",
                    "the name of the key in Vault cannot be changed, because no other Vault key would decrypt the "
                    "objects",
                )
            samples = (
                read_shared_state(self._keys.sealer, key).samples if can_decrypt_key(self._keys.sealer, key) else ()
            )
            vault = await self._configure_and_test_vault(name, key.vault, change.vault, VaultSharedState(samples))
            if replace(vault, sealed=b"") != replace(key.vault, sealed=b""):
                await self._require_same_vault_key(name, key.vault, vault)
        await self._commit(ChangeNamedKey(name, change.enabled, users, vault), name, call)

    async def rotate(self, name: str, call: Call) -> str | None:
        """Add a new version to a named key. The steward then rewraps all object keys with that version. Returns a
        warning, or None.

        Raises Refused (NoSuchNamedKey, NamedKeyDisabled, TooManyKeyVersions), and Corrupt (BadSeal) if the key cannot
        be decrypted.
        """
        key, warning = await self._find_named_key(name, call), None
        number = key.versions[0].number + 1
        if key.vault is not None and key.enabled:
            vault = await self._keys.vault_client(name, key.vault)
            # Test the key in Vault before rotating it, to distinguish invalid credentials from a missing permission to
            # rotate.
            await vault.probe(key.vault)
            warning = None if await vault.rotate(key.vault) else _NOT_ROTATED_WARNING
            sample = await vault.probe(key.vault)
            await store_sample_ciphertexts(
                MetaCalls(self._meta, until=call.deadline), self._keys.sealer, key, {number: sample}
            )
        version = new_named_key_version(self._keys.sealer, key.key_id, number, in_vault=key.vault is not None)
        await self._commit(RotateNamedKey(name, key.key_id, version), name, call)
        return warning

    async def remove(self, name: str, call: Call, *, in_use: bool) -> None:
        """Remove a named key. Unless `in_use` is set, no object may still use it. Raises Refused (NoSuchNamedKey,
        NamedKeyInUse, ObjectLocked, InvalidArgument)."""
        await self._commit(RemoveNamedKey(name, in_use), name, call)

    async def _commit(self, command: Command[Done], name: str, call: Call) -> None:
        key = call.idempotency_key(type(command).__name__, "", name, None)
        await self._meta.commit(command, deadline=call.deadline, key=key, trace_id=call.trace_id)

    async def _find_named_key(self, name: str, call: Call) -> NamedKey:
        key = (await call.read(self._meta, GetNamedKey(name))).key
        if key is None:
            raise _no_such_key(name)
        return key

    async def _configure_and_test_vault(
        self, name: str, old: VaultKey, body: VaultBody, shared_state: VaultSharedState | None
    ) -> VaultKey:
        """Apply the changes in `body` to the Vault settings `old`, test that Vault can encrypt and decrypt with them,
        and return the new settings.

        `shared_state` is None for a new key.
        """
        vault, credentials = self._apply_vault_changes(name, old, body)
        client = await self._keys.vault_client(
            name, with_encrypted_credentials(self._keys.sealer, name, vault, credentials)
        )
        try:
            if credentials.needs_login and (body.secret or body.kubernetes_role):
                await client.log_in()
            sample = await client.probe(vault, may_create=shared_state is None)
        # Convert the error to Refused, so that the client does not retry with a wrong Vault token.
        except (Unavailable, Refused) as error:
            if error.code == "InvalidArgument":
                raise
            raise Refused("VaultUnusable", error.message) from None
        credentials = replace(credentials, notes=shared_state or VaultSharedState(((1, sample),)))
        return with_encrypted_credentials(self._keys.sealer, name, vault, credentials)

    def _apply_vault_changes(self, name: str, old: VaultKey, body: VaultBody) -> tuple[VaultKey, VaultCredentials]:
        given = {field: value for field, value in asdict(body).items() if value is not None}
        if body.secret is not None or body.kubernetes_role:
            given = {"secret": "", "role_id": "", "kubernetes_role": ""} | given
        elif "url" in given:
            message = (
                "together with the address of Vault, specify a token, a role id with its secret id, "
                "or a role for Kubernetes"
            )
            raise Refused("InvalidArgument", message)
        if "url" not in given and not old.url:
            raise Refused("InvalidArgument", "a key in Vault needs the address of the Vault server")
        vault = replace(old, **{field: given.pop(field) for field in given.keys() & VaultKey.__struct_fields__})
        vault = replace(vault, url=_validate_vault_url(vault.url))
        before = VaultCredentials("") if body.url else decrypt_credentials(self._keys.sealer, name, old)
        credentials = replace(before, **given)
        if credentials.kubernetes_role and (credentials.secret or credentials.role_id):
            raise Refused("InvalidArgument", "a Vault login with Kubernetes accepts neither a token nor a role id")
        # The login method has changed, and each method has its own mount path in Vault.
        if bool(credentials.kubernetes_role) != bool(before.kubernetes_role):
            credentials = replace(credentials, auth_mount=body.auth_mount or "")
        if not ((credentials.secret or credentials.kubernetes_role) and vault.mount and vault.key) or "/" in vault.key:
            raise Refused(
                "InvalidArgument",
                "a key in Vault needs a token or secret id, a mount path, and a key name without a slash",
            )
        return vault, credentials

    async def _require_same_vault_key(self, name: str, old: VaultKey, new: VaultKey) -> None:
        """Check that the new Vault location can decrypt what the old location encrypts. Raises Refused (VaultUnusable)
        otherwise.

        The check is skipped if the old location does not work any more.
        """
        sealed = None
        with trio.move_on_after(_PREVIOUS_VAULT_TIMEOUT_S), suppress(Unavailable, Corrupt):
            sealed = await (await self._keys.vault_client(name, old)).encrypt(old, bytes(64))
        if sealed is None:
            return
        try:
            await (await self._keys.vault_client(name, new)).decrypt(new, sealed)
        except Refused:
            message = (
                f"the key {new.key!r} at the new Vault location is a different key, which would not decrypt the objects"
            )
            raise Refused("VaultUnusable", f"{message}; to move there anyway, revoke the old token first") from None

    async def _user_ids(self, names: tuple[str, ...], call: Call) -> tuple[str, ...]:
        if len(names) > KEY_USERS_MAX:
            raise Refused("InvalidArgument", f"a named key can have at most {KEY_USERS_MAX} users, not {len(names)}")
        return tuple(
            [name if name == ANY_KEY_USER else await self._user_id(name, call) for name in dict.fromkeys(names)]
        )

    async def _user_id(self, name: str, call: Call) -> str:
        with translate_refusal("NoSuchEntity", "NoSuchUser", f"there is no user {name[:200]!r}"):
            user = (await call.read(self._meta, GetEntity(Entity("user", "", name)))).user
        assert user is not None, "a query for a user returns a user"
        return user.canonical_id

    async def _build_named_key_entry(
        self, listed: ListedNamedKey, key: NamedKey, names: dict[str, str], call: Call
    ) -> NamedKeyEntry:
        """Build the JSON entry of a named key. `names` is a cache of user names by id."""
        for user_id in key.users:
            if user_id not in names:
                names[user_id] = user_id if user_id == ANY_KEY_USER else await self._user_name(user_id, call)
        uses, vault = [use for use in listed.uses if use.key_id == key.key_id], key.vault
        return NamedKeyEntry(
            name=key.name,
            arn=self._keys.arn(key.name),
            enabled=key.enabled,
            version=key.versions[0].number,
            created=iso_time(key.created_ms),
            rotated=iso_time(key.rotated_ms) if key.rotated_ms else None,
            users=[names[user_id] for user_id in key.users if names[user_id]],
            vault=None if vault is None else VaultEntry(vault.url, vault.mount, vault.key, vault.namespace),
            versions=sum(use.versions for use in uses),
            uploads=sum(use.uploads for use in uses),
            outdated=listed.outdated_key_use_count,
        )

    async def _user_name(self, user_id: str, call: Call) -> str:
        """Return the name of the user with this id, or an empty string if the user was removed."""
        with suppress_refused("NoSuchUser"):
            return (await call.read(self._meta, GetUser(user_id))).user.name
        return ""


def _validate_vault_url(url: str) -> str:
    """Validate the URL of Vault, and return it without a trailing slash.

    Raises Refused (InvalidArgument). The message does not quote the URL, because it may contain a token.
    """
    try:
        parts = urlsplit(url)
        host = parts.hostname if parts.scheme in ("http", "https") and parts.port != 0 else None
    except ValueError:
        host = None
    if not host or {*url} & {*"@?#"}:
        raise Refused("InvalidArgument", "the address of Vault must be like https://vault.example.com:8200")
    if not url.startswith("https:") and not is_loopback(host):
        raise Refused(
            "InvalidArgument",
            "the address of Vault must use https unless it is a loopback address, "
            "because object keys are sent to Vault",
        )
    return url.rstrip("/")


def _no_such_key(name: str) -> Refused:
    return Refused("NoSuchNamedKey", f"there is no key {name[:200]!r}")
