"""Checks that the IAM rows in a snapshot of the metadata are consistent. Only reads rows.

Each entity and access key must have its index rows for names, members and policy uses, and its policy documents. No
other such rows may exist.
"""

from collections import Counter
from collections.abc import Callable, Iterator

import msgspec

from metaraft.protocol.iam.model import Group, InstanceProfile, ManagedPolicy, Role, User
from metaraft.rows.access import (
    AccountCounts,
    AnyEntity,
    account_key,
    decode_access_key,
    decode_group,
    decode_policy,
    decode_profile,
    decode_role,
    decode_user,
    entity_id_of,
    entity_kind_of,
    entity_members_prefix,
    entity_name_key,
    entity_reference,
    inline_policies_prefix,
    policy_document_key,
    policy_use_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import Kind, Reader, kind_prefix, user_access_keys_prefix, user_email_key, user_id_key

_ENTITY_DECODERS: dict[Kind, Callable[[bytes], AnyEntity]] = {
    Kind.USER: decode_user,
    Kind.GROUP: decode_group,
    Kind.ROLE: decode_role,
    Kind.POLICY: decode_policy,
    Kind.PROFILE: decode_profile,  # must come after ROLE, because profiles refer to roles
}
INDEX_KINDS = (
    Kind.USER_ID,
    Kind.USER_EMAIL,
    Kind.ENTITY_NAME,
    Kind.ACCOUNT,
    Kind.USER_KEY,
    Kind.MEMBER,
    Kind.POLICY_USE,
)
_REMOVED_USER_VALUE = msgspec.msgpack.encode("")
"""The value of a USER_ID row whose user was removed."""

_encode = msgspec.msgpack.encode


def find_iam_errors(rows: Reader) -> Iterator[str]:
    """Yield a message for each IAM row that is missing, wrong or orphaned."""
    return _compute_expected_rows(rows).describe_differences(rows)


def all_entities(rows: Reader) -> Iterator[AnyEntity]:
    """Return an iterator over all users, groups, roles, policies and instance profiles."""
    return (
        decode(value)
        for kind, decode in _ENTITY_DECODERS.items()
        for _, value in rows_with_prefix(rows, kind_prefix(kind))
    )


def compute_index_rows(rows: Reader) -> dict[bytes, bytes]:
    """Compute the index rows (`INDEX_KINDS`) that should exist for the stored entities and access keys."""
    return _compute_expected_rows(rows).rows


def _compute_expected_rows(rows: Reader) -> _ExpectedIndexRows:
    expected = _ExpectedIndexRows()
    for entity in all_entities(rows):
        expected.add(entity)
    for _, value in rows_with_prefix(rows, kind_prefix(Kind.ACCESS_KEY)):
        key = decode_access_key(value)
        expected.rows[user_access_keys_prefix(key.user) + key.access_key.encode()] = b""
    return expected


class _ExpectedIndexRows:
    """Collects the index rows that should exist for a set of IAM entities and access keys."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self._accounts: dict[str, AccountCounts] = {}
        self._documents: set[bytes] = set()
        self._inline: set[bytes] = set()
        self._uses: Counter[tuple[str, bool]] = Counter()
        self._policies: list[ManagedPolicy] = []
        self._role_ids: dict[tuple[str, str], str] = {}

    def add(self, entity: AnyEntity) -> None:
        """Add the index rows that should exist for an entity."""
        if isinstance(entity, User):
            self.rows[user_id_key(entity.canonical_id)] = _encode(entity.name)
            if entity.email:
                self.rows[user_email_key(entity.email)] = _encode(entity.name)
            for group_id in entity.groups:
                self.rows[entity_members_prefix(group_id) + entity.canonical_id.encode()] = b""
        if entity.account:
            self.rows[entity_name_key(entity_reference(entity))] = _encode(entity_id_of(entity))
            counts = self._accounts.setdefault(entity.account, AccountCounts())
            setattr(counts, entity_kind_of(entity), getattr(counts, entity_kind_of(entity)) + 1)
            self.rows[account_key(entity.account)] = encode_row(counts)
        if isinstance(entity, ManagedPolicy):
            self._policies.append(entity)
            self._documents |= {policy_document_key(entity.policy_id, version.number) for version in entity.versions}
            return
        if isinstance(entity, InstanceProfile):
            if entity.role:
                role_id = self._role_ids.get((entity.account, entity.role), "")
                self.rows[entity_members_prefix(role_id) + entity.profile_id.encode()] = b""
            return
        if isinstance(entity, Role):
            self._role_ids[entity.account, entity.name] = entity.role_id
        self._inline.add(inline_policies_prefix(entity))
        for policy_id in entity.attached:
            self._add_policy_use(policy_id, entity, boundary=False)
        if not isinstance(entity, Group) and entity.boundary:
            self._add_policy_use(entity.boundary, entity, boundary=True)

    def _add_policy_use(self, policy_id: str, identity: User | Group | Role, *, boundary: bool) -> None:
        self.rows[policy_use_key(policy_id, identity, boundary=boundary)] = b""
        self._uses[policy_id, boundary] += 1

    def describe_differences(self, rows: Reader) -> Iterator[str]:
        """Yield a message for each difference between the stored rows and the expected rows."""
        stored = {key: value for kind in INDEX_KINDS for key, value in rows_with_prefix(rows, kind_prefix(kind))}
        for key in sorted(stored.keys() | self.rows.keys()):
            found, expected = stored.get(key), self.rows.get(key)
            if found != expected and not (expected is None and key[0] == Kind.USER_ID and found == _REMOVED_USER_VALUE):
                what = (
                    "is missing"
                    if found is None
                    else "has the wrong value"
                    if expected is not None
                    else "is orphaned: nothing refers to it"
                )
                yield _describe_row_error(key, what)
        documents = {key for key, _ in rows_with_prefix(rows, kind_prefix(Kind.POLICY_DOCUMENT))}
        for key in sorted(documents ^ self._documents):
            yield _describe_row_error(key, "is orphaned: nothing refers to it" if key in documents else "is missing")
        for key, _ in rows_with_prefix(rows, kind_prefix(Kind.INLINE_POLICY)):
            if key[: key.index(b"\x00", 1) + 1] not in self._inline:
                yield _describe_row_error(key, "is orphaned: nothing refers to it")
        for policy in self._policies:
            uses = self._uses[policy.policy_id, False], self._uses[policy.policy_id, True]
            if (policy.attachments, policy.boundaries) != uses:
                yield (
                    f"the usage counters of the IAM policy {policy.policy_id} are wrong: (attachments, "
                    f"permissions boundaries) should be {uses}"
                )


def _describe_row_error(key: bytes, what: str) -> str:
    return f"the IAM metadata row {Kind(key[0]).name} {key[1:].hex()} {what}"
