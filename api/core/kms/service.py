"""Wraps and unwraps object keys with named keys, for callers who may use them.

A named key is cached with the version of the access rules (the access revision) at which it was read, like any access
rule (`api.core.access.authorization_state`). So using a key that is stored in the cluster needs no query, and a change
of the key still applies from the next read or commit on. A key in Vault costs two calls to Vault for each wrap and
one for each unwrap, and nothing that Vault has decrypted is cached.
"""

import hashlib
import hmac
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.policies.decision import Caller
from api.core.access.principal import Context, access_denied_error, account_id
from api.core.encryption.sealing import KEY_BYTES, seal, unseal, wrapped_key_associated_data
from api.core.kms.material import (
    VaultCredentials,
    VaultSharedState,
    decrypt_credentials,
    decrypt_key_material,
    new_key_id,
    new_named_key_version,
)
from api.core.kms.names import CLUSTER_KEY_BACKUP_ADVICE, key_name, no_such_key
from api.core.kms.permissions import NamedKeyUse, decide_key_use
from api.core.kms.vault import Vault
from api.core.kms.vault_state import cluster_login_lock, read_shared_state
from cluster.errors import Corrupt, Refused
from cluster.log import get_logger
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.named_keys import NAMED_KEYS_MAX, AddNamedKey
from metaraft.protocol.encryption import Encryption, EncryptionMode
from metaraft.protocol.iam.changes import named_key_subject
from metaraft.protocol.named_keys import DEFAULT_KEY, KeyVersion, NamedKey, VaultKey, WrappedKey
from metaraft.protocol.queries.named_keys import GetNamedKey

_VAULTS_MAX = 64
"""The maximum number of Vault clients, one for each server and set of credentials, that a process keeps connected."""

_log = get_logger("access")


@dataclass(slots=True)
class _CachedNamedKey:
    """A cached KMS key with the version of the access rules (`revision`) at which it was read, and the key material
    that has been decrypted so far."""

    key: NamedKey
    revision: int
    versions: dict[int, bytes] = field(default_factory=dict, repr=False)


class KeyService:
    """Wraps and unwraps object keys with named KMS keys, for one process. All methods may raise Unavailable, and
    Corrupt (BadSeal) if decryption fails."""

    def __init__(
        self, meta: AccessMetadata, sealer: Sealer, keyring: Keyring | None = None, region: str = "us-east-1"
    ) -> None:
        """Create the service. Without a `keyring`, the principals of calls are used without refreshing their policies,
        which suits the steward."""
        self.sealer = sealer
        self.undecryptable_keys: dict[str, WrappedKey] = {}
        """The most recent object key that Vault refused to decrypt, keyed by the id of the named key that wraps it."""
        self._meta = meta
        self._keyring = keyring
        self._root = "" if keyring is None else keyring.root
        self._arn_prefix = f"arn:aws:kms:{region}:{account_id(self._root)}:key/"
        self._known: dict[str, _CachedNamedKey] = {}
        self._vaults: dict[tuple[str, str, VaultCredentials], Vault] = {}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Wait until cancelled, and then close the connections to Vault."""
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            with trio.move_on_after(1, shield=True):
                await self.aclose()

    async def aclose(self) -> None:
        for vault in [*self._vaults.values()]:
            await vault.aclose()

    def arn(self, name: str) -> str:
        """Return the ARN of a named key, as responses and policies use it."""
        return self._arn_prefix + name

    async def wrap(
        self, mode: EncryptionMode, key_id: str, context: dict[str, str], object_key: bytes, call: Call, arn: str = ""
    ) -> WrappedKey:
        """Wrap an object key with the named key `key_id`, or with `default` if `key_id` is empty.

        `context` is the client's encryption context. Policies see it together with `arn`, which is the ARN of the
        object, or of its bucket if that uses a bucket key. Raises Refused (NoSuchNamedKey, NamedKeyDisabled,
        AccessDenied).
        """
        known = await self._authorize_and_track_key_use(
            NamedKeyUse("kms:GenerateDataKey", key_name(key_id), context, arn), call
        )
        return await self._seal(
            known, "object key", object_key, wrapped_key_associated_data(mode, known.key.key_id, context)
        )

    async def unwrap(self, encryption: Encryption, call: Call, arn: str = "") -> bytes:
        """Unwrap the object key of a version or upload that the call has read. Raises Refused (NamedKeyUnusable), and
        the errors of `wrap`."""
        wrapped, context = encryption.key, encryption.context
        known = await self._authorize_and_track_key_use(
            NamedKeyUse("kms:Decrypt", wrapped.name, context, arn, wrapped), call
        )
        return await self._unseal(
            known, "object key", wrapped, wrapped_key_associated_data(encryption.mode, wrapped.key_id, context)
        )

    async def authorize_unwrap(self, encryption: Encryption, call: Call, arn: str = "") -> None:
        """Perform the checks of `unwrap` without unwrapping, for a caller that has cached the object key."""
        await self._authorize_and_track_key_use(
            NamedKeyUse("kms:Decrypt", encryption.key.name, encryption.context, arn, encryption.key), call
        )

    async def authorize_use(self, use: NamedKeyUse, call: Call) -> None:
        """Check that the caller may use a named key in this way, without using the key. Raises Refused otherwise."""
        await self._authorize_and_track_key_use(use, call)

    async def explain_refusal(self, caller: Caller, use: NamedKeyUse, context: Context, call: Call) -> str:
        """Return why `authorize_use` would refuse a request of `caller`, or the empty string if it would not."""
        key = (await call.read(self._meta, GetNamedKey(use.name))).key
        if key is None and use.name == DEFAULT_KEY and use.wrapped is None:
            return ""  # the first write creates this key
        if key is None or (use.wrapped is not None and key.version_that_wrapped_key(use.wrapped) is None):
            return f"the key {use.name!r} was removed"
        if key.name != DEFAULT_KEY:
            decision = decide_key_use(caller, use, key, self.arn(key.name), context, self._root)
            if not decision.allowed:
                return f"the request needs {use.action} on the key {key.name!r}, which is {decision}"
        return "" if key.enabled else f"the key {key.name!r} is disabled"

    def is_wrapped_by_key_in_cluster(self, wrapped: WrappedKey) -> bool:
        """Return whether an object key is known to be wrapped by a named key in the cluster, rather than by Vault or by
        a client's key."""
        known = self._known.get(wrapped.name)
        return known is not None and known.key.key_id == wrapped.key_id and known.key.vault is None

    async def wrap_part_list_key(self, list_key: bytes, sealed_object_key: bytes, call: Call) -> WrappedKey:
        """Wrap the key that authenticates an SSE-C upload's list of parts. It is wrapped with the default key, so that
        completing the upload does not need the client's key."""
        known = await self._authorize_and_track_key_use(NamedKeyUse("kms:GenerateDataKey", DEFAULT_KEY, {}), call)
        return await self._seal(known, "list key", list_key, sealed_object_key)

    async def unwrap_part_list_key(self, encryption: Encryption, call: Call) -> bytes:
        """Unwrap the key that authenticates an SSE-C upload's list of parts."""
        wrapped = encryption.list_key
        if wrapped is None:
            raise Corrupt(
                "BadSeal", "the metadata of this SSE-C upload lacks the key that authenticates its list of parts"
            )
        known = await self._authorize_and_track_key_use(
            NamedKeyUse("kms:Decrypt", wrapped.name, {}, wrapped=wrapped), call
        )
        return await self._unseal(known, "list key", wrapped, encryption.key.sealed)

    async def rewrap(self, encryption: Encryption, call: Call) -> WrappedKey:
        """Return the key in `encryption.key_wrapped_by_named_key`, wrapped again with the newest version of its named
        key. Raises the errors of `wrap`."""
        if encryption.list_key is not None:
            return await self.wrap_part_list_key(
                await self.unwrap_part_list_key(encryption, call), encryption.key.sealed, call
            )
        object_key = await self.unwrap(encryption, call)
        return await self.wrap(encryption.mode, encryption.key.name, encryption.context, object_key, call)

    async def vault_client(self, name: str, vault: VaultKey) -> Vault:
        """Return the Vault client for the named key `name`, and create the client if it is not cached."""
        credentials = replace(decrypt_credentials(self.sealer, name, vault), notes=VaultSharedState())
        client_key = (vault.url, vault.namespace, credentials)
        if client_key not in self._vaults:
            self._vaults[client_key] = Vault(
                *client_key, partial(cluster_login_lock, self._meta, self.sealer, credentials)
            )
        found = self._vaults[client_key] = self._vaults.pop(client_key)
        if len(self._vaults) > _VAULTS_MAX:
            await self._vaults.pop(next(iter(self._vaults))).aclose()
        return found

    async def _seal(self, known: _CachedNamedKey, purpose: str, plain: bytes, associated: bytes) -> WrappedKey:
        key, version = known.key, known.key.versions[0]
        if key.vault is None:
            sealed = seal(self._key_material(known, version), purpose, plain, associated)
        else:
            vault = await self.vault_client(key.name, key.vault)
            sealed = await vault.encrypt(key.vault, plain + hashlib.sha256(associated).digest())
            # A key that was recreated in Vault encrypts too, but restoring the old key would lose its objects.
            if sample := dict(read_shared_state(self.sealer, key).samples).get(version.number):
                await _require_same_vault_key(vault, key.name, key.vault, sample)
        return WrappedKey(sealed, key.name, key.key_id, version.number)

    async def _unseal(self, known: _CachedNamedKey, purpose: str, wrapped: WrappedKey, associated: bytes) -> bytes:
        key, version = known.key, known.key.version_that_wrapped_key(wrapped)
        assert version is not None, "the authorization of the key has checked that the key version exists"
        if key.vault is None:
            return unseal(self._key_material(known, version), purpose, wrapped.sealed, associated)
        try:
            plain = await (await self.vault_client(key.name, key.vault)).decrypt(key.vault, wrapped.sealed)
        except Refused:
            self.undecryptable_keys[key.key_id] = wrapped
            raise
        return verify_associated_data(plain, associated)

    def _key_material(self, known: _CachedNamedKey, version: KeyVersion) -> bytes:
        if version.number not in known.versions:
            known.versions[version.number] = decrypt_key_material(self.sealer, known.key, version)
        return known.versions[version.number]

    async def _authorize_and_track_key_use(self, use: NamedKeyUse, call: Call) -> _CachedNamedKey:
        """Authorize a use of a named key, and return the key. The call's later reads and commits verify that the
        decision still holds."""

        async def decide_again(call: Call) -> int:
            return (await self._authorize_key_use(use, call))[1]

        try:
            known, revision = await self._authorize_key_use(use, call)
        except Refused:
            if not call.authorization.confirmed:  # the key name may have come from the cached row of a deleted bucket
                await call.confirm_authorization()
            raise
        call.authorization.add_decision(self._meta, decide_again, revision)
        return known

    async def _authorize_key_use(self, use: NamedKeyUse, call: Call) -> tuple[_CachedNamedKey, int]:
        """Authorize a use of a named key, and return the key and the revision of the access rules on which the decision
        is based. A cached key is always read again before access is denied."""
        subject = named_key_subject(use.name)
        call.authorization.subjects.add(subject)
        is_fresh = False
        while True:
            revision, known = self._meta.access_revision, self._known.get(use.name)
            if (
                is_fresh
                or known is None
                or not self._meta.access_changes.are_rules_unchanged_since_revision((subject,), known.revision)
            ):
                known, is_fresh = await self._read_and_cache_named_key(use.name, call, create=use.wrapped is None), True
            try:
                await self._check_key_use(use, known.key, call, is_final=is_fresh)
            except Refused:
                if is_fresh:
                    raise
                is_fresh = True
                continue
            if call.authorization.are_rules_unchanged_since(self._meta, revision):
                return known, revision

    async def _check_key_use(self, use: NamedKeyUse, key: NamedKey, call: Call, *, is_final: bool) -> None:
        if key.name != DEFAULT_KEY:
            principal, arn = call.principal, self.arn(key.name)
            if self._keyring is not None:
                principal = await self._keyring.refresh_principal(
                    principal, deadline=call.deadline, trace_id=call.trace_id
                )
                call.authorization.subjects.update(principal.subjects)
            decision = decide_key_use(principal.caller, use, key, arn, call.context, self._root)
            if not decision.allowed:
                if is_final:
                    call.notes.record_decision(use.action, arn, decision, allowed=False)
                raise access_denied_error(principal, f"do {use.action} with the key {key.name!r}")
        if not key.enabled:
            raise Refused("NamedKeyDisabled", f"the key {key.name!r} is disabled")
        if use.wrapped is not None and key.version_that_wrapped_key(use.wrapped) is None:
            raise _key_removed_error(key.name)

    async def _read_and_cache_named_key(self, name: str, call: Call, *, create: bool) -> _CachedNamedKey:
        """Read a named key and cache it. With `create`, a missing `default` key is created; only one of several
        concurrent attempts succeeds."""
        self._known.pop(name, None)
        found = await call.read(self._meta, GetNamedKey(name))
        if found.key is None and create and name == DEFAULT_KEY:
            with suppress(Refused):  # another process may have created the key; the next read shows whether it exists
                key_id = new_key_id()
                command = AddNamedKey(name, key_id, new_named_key_version(self.sealer, key_id, 1))
                await self._meta.commit(command, deadline=call.deadline, trace_id=call.trace_id)
                _log.warning("default_key_created", advice=CLUSTER_KEY_BACKUP_ADVICE)
            found = await call.read(self._meta, GetNamedKey(name))
        if found.key is None and not create:
            raise _key_removed_error(name)
        if found.key is None:
            raise no_such_key(name)
        if len(self._known) >= NAMED_KEYS_MAX:
            self._known.clear()
        known = self._known[name] = _CachedNamedKey(found.key, found.access_revision)
        return known


def verify_associated_data(plain: bytes, associated: bytes) -> bytes:
    """Verify the hash of the associated data in a plaintext from Vault, and return the object key. Raises Corrupt
    (BadSeal) on a mismatch."""
    if not hmac.compare_digest(plain[KEY_BYTES:], hashlib.sha256(associated).digest()):
        raise Corrupt("BadSeal", "the object's key was wrapped for a different encryption mode or encryption context")
    return plain[:KEY_BYTES]


async def _require_same_vault_key(vault: Vault, name: str, key: VaultKey, sample: bytes) -> None:
    """Check that Vault still decrypts an earlier ciphertext. Raises Refused (NamedKeyUnusable) otherwise."""
    try:
        await vault.decrypt(key, sample)
    except Refused as error:
        advice = (
            f"restore the key in Vault, or run `trilith kms rotate {name}` to write with the key that Vault has now"
        )
        raise Refused(error.code, f"{error.message}; {advice}") from error


def _key_removed_error(name: str) -> Refused:
    return Refused("NoSuchNamedKey", f"the object is encrypted with a key {name!r} that was removed")
