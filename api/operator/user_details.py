"""Describes the rights of users in a few words, and their access keys with expiry and last use."""

from api.access.call import Call
from api.access.external import LDAP_PATH, is_stand_in, shown_in
from api.access.rights import POLICY_NAME, Grant, rights_in
from api.http.timestamps import iso_time
from api.operations.commits import read
from api.operator.schema import KeyDetails
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.iam.queries import AppliedPolicy, GetIdentity
from metaraft.protocol.queries.users import GetAccessKey

KEYS_MAX = 200
"""The most keys in one page of users (chosen), because each key costs a read. A page of a single user may have more."""


async def read_details(
    meta: AccessMetadata, user: User, access_keys: tuple[str, ...], call: Call
) -> tuple[tuple[str, ...] | None, tuple[KeyDetails, ...], tuple[Grant, ...]]:
    """The `rights`, `keys` and `grants` of a `DetailedUserEntry`. A key that was removed meanwhile is left out."""
    keys: list[KeyDetails] = []
    grants: tuple[Grant, ...] = ()
    rights = None if user.account else ("all in its own account",)
    for access_key in access_keys:
        try:
            if not meta.access_revision:  # members at level 1 may not know policies
                keys.append(_key_details((await read(meta, GetAccessKey(access_key), call)).key))
                continue
            found = await read(meta, GetIdentity(access_key), call)
        except Refused as error:
            if error.code != "NoSuchAccessKey":
                raise
            continue
        keys.append(_key_details(found.key))
        if user.account:
            limit = () if found.boundary is None else (f"only within policy {found.boundary.name}",)
            rights = (*map(_in_words, found.policies), *limit)
            grants = _own_grants(found.policies)
    if is_stand_in(user.name):  # the person has rights without a key, and gets policies that are not stored here
        source = "directory" if user.path.startswith(LDAP_PATH) else "issuer"
        own = rights or (("its attached policies",) if user.attached else ())
        rights = (f"what the {source} gives {shown_in(user.path)}", *own)
    return rights, tuple(keys), grants


def _own_grants(policies: tuple[AppliedPolicy, ...]) -> tuple[Grant, ...]:
    own = (policy for policy in policies if (policy.name, policy.source.kind) == (POLICY_NAME, "user"))
    rights = next((rights_in(policy.document) for policy in own), None)
    return () if rights is None else rights.grants


def _in_words(policy: AppliedPolicy) -> str:
    rights = rights_in(policy.document)
    if rights is not None:
        return str(rights)
    source = f" of group {policy.source.name}" if policy.source.kind == "group" else ""
    return f"policy {policy.name}{source}"


def _key_details(key: AccessKey) -> KeyDetails:
    return KeyDetails(
        key.access_key,
        key.active,
        iso_time(key.created_ms),
        iso_time(key.expires_ms) if key.expires_ms else None,
        None if key.used is None else iso_time(key.used.used_ms),
        key.description,
        str(rights_in(key.policy) or "a policy of its own") if key.policy else None,
    )
