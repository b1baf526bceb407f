"""Reads and writes the `[key.ACCESS_KEY]` tables."""

from contextlib import suppress

from api.core.access.external import is_external_iam_name
from api.operator.declarations.kinds import FieldGroup, Fields, ResourceKind
from api.operator.declarations.permissions import checked_policy_from_permissions, permissions_from_policy
from api.operator.declarations.schema import KeyTable
from api.operator.declarations.site import TargetCluster
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Corrupt, Refused
from cluster.identity import Credentials, why_credentials_invalid
from metaraft.protocol.iam.commands import AddAccessKey, ChangeAccessKey
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.iam.queries import GetIdentity


async def _list_access_keys(site: TargetCluster) -> list[str]:
    """List all access keys, except those of LDAP and OpenID users, whose permissions a file cannot describe."""
    return [
        key async for user, keys in site.list_users() if not is_external_iam_name(user.name) for key in sorted(keys)
    ]


async def _read_access_key(site: TargetCluster, name: str) -> AccessKey:
    return (await site.read(GetIdentity(name))).key


async def _create_access_key(site: TargetCluster, name: str, table: KeyTable) -> None:
    """Create an access key. One command stores the key with its restrictions, so it is never valid without them."""
    if not table.user or not table.secret:
        raise Refused("InvalidArgument", "a new key needs a user and a secret")
    if name in (site.root, site.root_key):
        raise Refused(
            "KeyExists", "the root key cannot be declared in a file; `trilith key rotate-root` changes its secret"
        )
    key = AccessKey(
        name,
        table.user,
        _encrypt_secret(site, name, table),
        active=table.active is not False,
        expires_ms=_parse_expiry_ms(table.expires),
        description=table.description or "",
        policy=await _key_policy_document(site, table, ""),
    )
    await site.commit(AddAccessKey(key))


def _encrypt_secret(site: TargetCluster, name: str, table: KeyTable) -> bytes:
    if (reason := why_credentials_invalid(Credentials(name, str(table.secret)))) is not None:
        raise Refused("InvalidArgument", reason)
    return site.sealer.seal(str(table.secret), name)


def _parse_expiry_ms(text: str | None) -> int:
    if text is None or text == "none":
        return 0
    if (expires_ms := parse_iso_ms(text)) is None or expires_ms <= 0:
        raise Refused("InvalidArgument", f'{text!r} is neither a time such as 2030-01-31T12:00:00Z nor "none"')
    return expires_ms


async def _key_policy_document(site: TargetCluster, table: KeyTable, stored: str) -> str:
    if table.rights is None:
        return (await site.parse_policy(table.policy, "identity")).text if table.policy else ""
    if table.policy is not None:
        raise Refused("InvalidArgument", "a key can have either `rights` or a `policy`, not both")
    # `checked_policy_from_permissions` rejects empty permissions, because the key would then have all permissions of
    # its user.
    return await checked_policy_from_permissions(site, table, stored)


async def _read_key_owner(site: TargetCluster, name: str) -> Fields:
    return {"user": (await _read_access_key(site, name)).user}


async def _read_policy(site: TargetCluster, name: str) -> Fields:
    policy = (await _read_access_key(site, name)).policy
    permissions = permissions_from_policy(policy)
    return {"rights": permissions or None, "policy": None if permissions else site.format_policy(policy)}


async def _write_policy(site: TargetCluster, name: str, table: KeyTable) -> None:
    stored = (await _read_access_key(site, name)).policy
    await site.commit(ChangeAccessKey(name, policy=await _key_policy_document(site, table, stored)))


async def _read_secret(site: TargetCluster, name: str) -> Fields:
    key = await _read_access_key(site, name)
    with suppress(Corrupt):
        return {"secret": site.sealer.unseal(key.sealed_secret, name)}
    site.warnings.append(f"the cluster key cannot decrypt the stored secret of the access key {name}")
    return {"secret": ""}


async def _write_secret(site: TargetCluster, name: str, table: KeyTable) -> None:
    await site.commit(ChangeAccessKey(name, sealed_secret=_encrypt_secret(site, name, table)))


async def _read_access_key_state(site: TargetCluster, name: str) -> Fields:
    key = await _read_access_key(site, name)
    expires = iso_time(key.expires_ms) if key.expires_ms else "none"
    return {"active": key.active, "expires": expires, "description": key.description}


async def _write_access_key_state(site: TargetCluster, name: str, table: KeyTable) -> None:
    await site.commit(ChangeAccessKey(name, table.active, _parse_expiry_ms(table.expires), table.description))


_PARTS: list[FieldGroup[KeyTable]] = [
    FieldGroup(_read_key_owner),
    FieldGroup(_read_policy, _write_policy, only_given=True),
    FieldGroup(_read_secret, _write_secret),
    FieldGroup(_read_access_key_state, _write_access_key_state),
]

KEYS = ResourceKind(
    "key",
    KeyTable,
    "NoSuchAccessKey",
    _list_access_keys,
    _create_access_key,
    _PARTS,
    lambda _site, _name: {"active": True},
)
