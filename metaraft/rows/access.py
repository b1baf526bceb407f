"""The keys of the IAM rows, and the lookups that queries and commands share. Only reads rows.

Users are found by their names, which are unique in the cluster. Groups, roles and policies are found by their names in
an account, or by their unique ids. A name or id from a client may have any length, so a lookup first checks that it
fits in the key of a row.
"""

import struct
from collections.abc import Callable, Iterator
from typing import ClassVar

import msgspec

from metaraft.protocol.iam.model import AccessKey, Entity, EntityKind, Group, InstanceProfile, ManagedPolicy, Role, User
from metaraft.rows.schema import Kind, Reader, prefix_range_end, user_id_key, user_key
from metaraft.rows.spellings import resolve_stored_name

NAME_BYTES_MAX = 255
"""The maximum length of a name or id in the key of a row. No valid name or id is longer."""

type AnyEntity = User | Group | Role | ManagedPolicy | InstanceProfile

type Identity = User | Group | Role
"""An entity that can have attached and inline policies."""


class AccountCounts(msgspec.Struct, array_like=True):
    """How many IAM users, groups, roles, policies and instance profiles an account has."""

    user: int = 0
    group: int = 0
    role: int = 0
    policy: int = 0
    profile: int = 0

    added: ClassVar = {"profile": 3}


_NUMBER = struct.Struct(">I")
_LETTER_BY_KIND: dict[EntityKind, bytes] = {"user": b"u", "group": b"g", "role": b"r", "policy": b"p", "profile": b"i"}
_KIND_BY_LETTER = {letter: kind for kind, letter in _LETTER_BY_KIND.items()}
decode_user = msgspec.msgpack.Decoder(User).decode
decode_group = msgspec.msgpack.Decoder(Group).decode
decode_role = msgspec.msgpack.Decoder(Role).decode
decode_policy = msgspec.msgpack.Decoder(ManagedPolicy).decode
decode_profile = msgspec.msgpack.Decoder(InstanceProfile).decode
_ROW_KIND_AND_DECODER: dict[EntityKind, tuple[Kind, Callable[[bytes], AnyEntity]]] = {
    "group": (Kind.GROUP, decode_group),
    "role": (Kind.ROLE, decode_role),
    "policy": (Kind.POLICY, decode_policy),
    "profile": (Kind.PROFILE, decode_profile),
}
decode_access_key = msgspec.msgpack.Decoder(AccessKey).decode
decode_name = msgspec.msgpack.Decoder(str).decode
_decode_counts = msgspec.msgpack.Decoder(AccountCounts).decode


# ---- keys


def entity_key(kind: EntityKind, entity_id: str) -> bytes:
    """Return the row key of a group, role, policy or instance profile."""
    return bytes([_ROW_KIND_AND_DECODER[kind][0]]) + entity_id.encode()


def entity_names_prefix(kind: EntityKind, account: str) -> bytes:
    """Return the key prefix of the rows that map the names of an account's entities of one kind to their ids."""
    return bytes([Kind.ENTITY_NAME]) + account.encode() + b"\x00" + _LETTER_BY_KIND[kind]


def entity_name_key(entity: Entity) -> bytes:
    """Return the key of the row that maps an entity's name to its id."""
    return entity_names_prefix(entity.kind, entity.account) + entity.name.encode()


def account_key(account: str) -> bytes:
    return bytes([Kind.ACCOUNT]) + account.encode()


def entity_members_prefix(entity_id: str) -> bytes:
    """Return the key prefix of the rows that list a group's users, or a role's instance profiles."""
    return bytes([Kind.MEMBER]) + entity_id.encode() + b"\x00"


def policy_uses_prefix(policy_id: str, *, boundary: bool) -> bytes:
    """Return the key prefix of the rows that list the identities that have this policy attached, or have it as their
    permissions `boundary`."""
    return bytes([Kind.POLICY_USE]) + policy_id.encode() + (b"\x00b" if boundary else b"\x00a")


def policy_use_key(policy_id: str, identity: Identity, *, boundary: bool) -> bytes:
    """Return the key of the row that records that an identity uses a policy."""
    return (
        policy_uses_prefix(policy_id, boundary=boundary)
        + _LETTER_BY_KIND[entity_kind_of(identity)]
        + entity_id_of(identity).encode()
    )


def inline_policies_prefix(identity: Identity) -> bytes:
    """Return the key prefix of an identity's inline policies. The policy's name follows the prefix."""
    return (
        bytes([Kind.INLINE_POLICY])
        + _LETTER_BY_KIND[entity_kind_of(identity)]
        + entity_id_of(identity).encode()
        + b"\x00"
    )


def identity_from_inline_policy_key(rows: Reader, row_key: bytes) -> AnyEntity:
    """Return the user, group or role that has the inline policy with this row key."""
    identity = entity_by_id(rows, _KIND_BY_LETTER[row_key[1:2]], row_key[2:].partition(b"\x00")[0].decode())
    assert identity is not None, "the identity of an inline policy exists"
    return identity


def policy_document_key(policy_id: str, number: int) -> bytes:
    """Return the row key of the document of one version of a managed policy."""
    return bytes([Kind.POLICY_DOCUMENT]) + policy_id.encode() + b"\x00" + _NUMBER.pack(number)


# ---- lookups


def entity_kind_of(entity: AnyEntity) -> EntityKind:
    match entity:
        case User():
            return "user"
        case Group():
            return "group"
        case Role():
            return "role"
        case ManagedPolicy():
            return "policy"
        case InstanceProfile():
            return "profile"


def entity_id_of(entity: AnyEntity) -> str:
    """Return the unique id of an IAM entity."""
    match entity:
        case User():
            return entity.canonical_id
        case Group():
            return entity.group_id
        case Role():
            return entity.role_id
        case ManagedPolicy():
            return entity.policy_id
        case InstanceProfile():
            return entity.profile_id


def account_of(entity: AnyEntity) -> str:
    """Return the canonical id of the account that an entity belongs to."""
    return entity.account_id if isinstance(entity, User) else entity.account


def entity_reference(entity: AnyEntity) -> Entity:
    """Return the `Entity` (kind, account and name) that refers to a user, group, role, policy or instance profile."""
    return Entity(entity_kind_of(entity), account_of(entity), entity.name)


def fits_in_row_key(*names: str) -> bool:
    """Return whether all these names or ids fit in a row key: they are not empty or too long, and contain no NUL."""
    return all("\x00" not in name and 0 < len(name.encode()) <= NAME_BYTES_MAX for name in names)


def find_entity(rows: Reader, entity: Entity, level: int) -> AnyEntity | None:
    """Return the stored IAM entity that `entity` refers to, or None. A root user is found only if `entity.account` is
    empty.

    Whether names are case-insensitive depends on the feature `level`. A lookup without an account is always
    case-sensitive. So is the lookup of a managed policy, because its name is part of its ARN, which conditions compare.
    """
    if entity.kind != "policy" and fits_in_row_key(entity.account, entity.name):
        name = resolve_stored_name(rows, entity_names_prefix(entity.kind, entity.account), entity.name, level)
        entity = Entity(entity.kind, entity.account, name)
    if entity.kind == "user":
        row = rows.get(user_key(entity.name)) if fits_in_row_key(entity.name) else None
        user = None if row is None else decode_user(row)
        return user if user is None or entity.account in ("", user.account) else None
    row = rows.get(entity_name_key(entity)) if fits_in_row_key(entity.account, entity.name) else None
    return None if row is None else entity_by_id(rows, entity.kind, decode_name(row))


def entity_by_id(rows: Reader, kind: EntityKind, entity_id: str) -> AnyEntity | None:
    """Return the IAM entity with this unique id, or None."""
    if not fits_in_row_key(entity_id):
        return None
    if kind == "user":
        name = rows.get(user_id_key(entity_id))
        row = None if name is None else rows.get(user_key(decode_name(name)))
        return None if row is None else decode_user(row)
    row = rows.get(entity_key(kind, entity_id))
    return None if row is None else _ROW_KIND_AND_DECODER[kind][1](row)


def policy_by_id(rows: Reader, policy_id: str) -> ManagedPolicy:
    """Return the managed policy with this id. The policy must exist."""
    policy = entity_by_id(rows, "policy", policy_id)
    assert isinstance(policy, ManagedPolicy), "a policy in use exists"
    return policy


def group_by_id(rows: Reader, group_id: str) -> Group:
    """Return the group with this id. The group must exist."""
    group = entity_by_id(rows, "group", group_id)
    assert isinstance(group, Group), "a group with members exists"
    return group


def identity_from_policy_use_key(rows: Reader, key_suffix: bytes) -> Identity:
    """Return the user, group or role that uses a policy, given the suffix of the key of its POLICY_USE row."""
    found = entity_by_id(rows, _KIND_BY_LETTER[key_suffix[:1]], key_suffix[1:].decode())
    assert found is not None, "what uses a policy exists"
    assert isinstance(found, User | Group | Role), "only an identity has policies"
    return found


def read_policy_document(rows: Reader, policy_id: str, number: int) -> str:
    """Return the document of one version of a managed policy. The version must exist."""
    document = rows.get(policy_document_key(policy_id, number))
    assert document is not None, "a version of a policy has a document"
    return document.decode()


def inline_policies(rows: Reader, identity: Identity) -> Iterator[tuple[str, str]]:
    """Yield the name and the document of each inline policy of an identity, sorted by name."""
    start = inline_policies_prefix(identity)
    return ((key[len(start) :].decode(), value.decode()) for key, value in rows.scan(start, prefix_range_end(start)))


def instance_profiles_of(rows: Reader, role: Role) -> Iterator[InstanceProfile]:
    """Yield the instance profiles that contain a role."""
    start = entity_members_prefix(role.role_id)
    for key, _ in rows.scan(start, prefix_range_end(start)):
        profile = entity_by_id(rows, "profile", key[len(start) :].decode())
        assert isinstance(profile, InstanceProfile), "an instance profile with a role exists"
        yield profile


def account_entity_counts(rows: Reader, account: str) -> AccountCounts:
    """Return how many IAM entities of each kind an account has."""
    row = rows.get(account_key(account))
    return AccountCounts() if row is None else _decode_counts(row)
