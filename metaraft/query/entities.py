"""Answers the administrative queries on users, groups, roles and policies. Only reads rows."""

from collections.abc import Iterable

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.iam.model import (
    Entity,
    Group,
    InstanceProfile,
    ManagedPolicy,
    Role,
    User,
    name_sort_key,
)
from metaraft.protocol.iam.queries import (
    AccessKeysFound,
    EntitiesFound,
    EntityFound,
    FindHeldPolicies,
    GetEntity,
    GetPolicyDocument,
    HeldPoliciesFound,
    HeldPolicy,
    ListAccessKeys,
    ListEntities,
    ListEntityMembers,
    PolicyDocumentFound,
)
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import PAGE_BYTES_MAX, scan_prefix_after_cursor
from metaraft.query.users import access_keys_of_user
from metaraft.rows.access import (
    AnyEntity,
    decode_access_key,
    decode_name,
    entity_by_id,
    entity_id_of,
    entity_members_prefix,
    entity_names_prefix,
    entity_reference,
    find_entity,
    fits_in_row_key,
    group_by_id,
    identity_from_inline_policy_key,
    identity_from_policy_use_key,
    inline_policies,
    inline_policies_prefix,
    instance_profiles_of,
    policy_by_id,
    policy_uses_prefix,
    read_policy_document,
)
from metaraft.rows.lookups import access_revision, feature_level
from metaraft.rows.schema import Kind, Reader, access_key_row_key, prefix_range_end
from metaraft.rows.spellings import resolve_stored_name


def _no_such_entity(entity: Entity) -> Failed:
    return refused("NoSuchEntity", f"there is no {entity.kind} {entity.name!r} in this account")


def get_entity(rows: Reader, _space: int, query: GetEntity, _rows_max: int) -> QueryResult:
    """Return an IAM entity with its groups, policies, permissions boundary and instance profiles."""
    entity = find_entity(rows, query.entity, feature_level(rows))
    if entity is None:
        return _no_such_entity(query.entity)
    if isinstance(entity, ManagedPolicy):
        return EntityFound(policy=entity)
    if isinstance(entity, InstanceProfile):
        return EntityFound(profile=entity)
    profiles = instance_profiles_of(rows, entity) if isinstance(entity, Role) else ()
    boundary = "" if isinstance(entity, Group) else entity.boundary
    return EntityFound(
        user=entity if isinstance(entity, User) else None,
        group=entity if isinstance(entity, Group) else None,
        role=entity if isinstance(entity, Role) else None,
        groups=tuple(group_by_id(rows, one) for one in entity.groups) if isinstance(entity, User) else (),
        attached=tuple(policy_by_id(rows, one) for one in entity.attached),
        boundary=policy_by_id(rows, boundary) if boundary else None,
        inline=tuple(name for name, _ in inline_policies(rows, entity)),
        profiles=tuple(msgspec.structs.replace(one, tags={}) for one in profiles),
    )


class _EntityPage:
    """Collects one page of IAM entities, with limits on their number, their total size and the rows read."""

    def __init__(self, limit: int, rows_max: int) -> None:
        self._left = min(max(limit, 1), LIST_LIMIT_MAX)
        self._rows_left = rows_max
        self._bytes_left = PAGE_BYTES_MAX
        self._found: list[AnyEntity] = []

    @property
    def is_full(self) -> bool:
        """Whether the page has reached one of its limits."""
        return self._left <= 0 or self._rows_left <= 0 or self._bytes_left <= 0

    def add(self, entity: AnyEntity, path: str = "") -> None:
        """Count an entity as read, and add it to the page if its path begins with `path`."""
        self._rows_left -= 1
        if entity.path.startswith(path):
            listed = entity if isinstance(entity, Group) else msgspec.structs.replace(entity, tags={})
            self._found.append(listed)
            self._left -= 1
            self._bytes_left -= len(msgspec.msgpack.encode(listed))

    def result(self, next_after: str | None) -> EntitiesFound:
        """Return the collected entities as a query result."""
        return EntitiesFound(
            users=tuple(one for one in self._found if isinstance(one, User)),
            groups=tuple(one for one in self._found if isinstance(one, Group)),
            roles=tuple(one for one in self._found if isinstance(one, Role)),
            policies=tuple(one for one in self._found if isinstance(one, ManagedPolicy)),
            next_after=next_after,
            profiles=tuple(one for one in self._found if isinstance(one, InstanceProfile)),
        )


def list_entities(rows: Reader, _space: int, query: ListEntities, rows_max: int) -> QueryResult:
    """Return one page of an account's IAM entities of one kind, sorted by name."""
    page = _EntityPage(query.limit, rows_max)
    if not fits_in_row_key(query.account):
        return page.result(None)
    last = ""
    for name, value in _entity_names_after_cursor(rows, entity_names_prefix(query.kind, query.account), query.after):
        if page.is_full:
            return page.result(last)
        entity = entity_by_id(rows, query.kind, decode_name(value))
        assert entity is not None, "an IAM name row must refer to an existing entity"
        page.add(entity, query.path)
        last = name
    return page.result(None)


def _entity_names_after_cursor(rows: Reader, start: bytes, after: str) -> Iterable[tuple[str, bytes]]:
    """Return the entity names under the row prefix `start` that sort after `after`, each with the value of its row."""
    # The rows are sorted by bytes, not case-insensitively, so all names must be read. The quotas limit them to 10,000.
    names = sorted(
        (name_sort_key(key[len(start) :].decode()), value) for key, value in scan_prefix_after_cursor(rows, start, b"")
    )
    return ((order[1], value) for order, value in names if order > name_sort_key(after))


def list_entity_members(rows: Reader, _space: int, query: ListEntityMembers, rows_max: int) -> QueryResult:
    """Return one page of a group's users, or of the users, groups and roles that use a policy."""
    entity = find_entity(rows, query.entity, feature_level(rows))
    if entity is None:
        return _no_such_entity(query.entity)
    if not isinstance(entity, Group | ManagedPolicy):
        return refused("BadQuery", f"only groups and policies have members to list, but this is a {query.entity.kind}")
    is_group = isinstance(entity, Group)
    start = (
        entity_members_prefix(entity_id_of(entity))
        if is_group
        else policy_uses_prefix(entity_id_of(entity), boundary=query.boundaries)
    )
    page, last = _EntityPage(query.limit, rows_max), ""
    for key, _ in scan_prefix_after_cursor(rows, start, _encode_cursor(query.after)):
        if page.is_full:
            return page.result(last)
        key_suffix = key[len(start) :]
        page.add(identity_from_policy_use_key(rows, b"u" + key_suffix if is_group else key_suffix))
        last = key_suffix.decode()
    return page.result(None)


def _encode_cursor(after: str) -> bytes:
    """Encode a client's cursor as a position among names or ids. A cursor that is longer than any name or id is
    truncated."""
    return after.partition("\x00")[0].encode()[:256]


def get_policy_document(rows: Reader, _space: int, query: GetPolicyDocument, _rows_max: int) -> QueryResult:
    """Return the document of an inline policy, or of a version of a managed policy."""
    entity = find_entity(rows, query.entity, feature_level(rows))
    if entity is None:
        return _no_such_entity(query.entity)
    if isinstance(entity, ManagedPolicy):
        number = query.number or entity.default
        if number in {version.number for version in entity.versions}:
            return PolicyDocumentFound(read_policy_document(rows, entity.policy_id, number), number)
        return refused("NoSuchEntity", f"the policy {entity.name!r} has no version {number}")
    document = None
    if fits_in_row_key(query.inline) and not isinstance(entity, InstanceProfile):
        start = inline_policies_prefix(entity)
        document = rows.get(start + resolve_stored_name(rows, start, query.inline, feature_level(rows)).encode())
    if document is None:
        return refused("NoSuchEntity", f"{entity.name!r} has no inline policy {query.inline!r}")
    return PolicyDocumentFound(document.decode())


def list_access_keys(rows: Reader, _space: int, query: ListAccessKeys, _rows_max: int) -> QueryResult:
    """Return the access keys of a user, without their secrets and policies."""
    user = find_entity(rows, query.user, feature_level(rows))
    if not isinstance(user, User):
        return _no_such_entity(query.user)
    stored = [rows.get(access_key_row_key(name)) for name in access_keys_of_user(rows, user.name)]
    keys = [decode_access_key(row) for row in stored if row is not None]
    return AccessKeysFound(user, tuple(msgspec.structs.replace(key, sealed_secret=b"", policy="") for key in keys))


def find_held_policies(rows: Reader, _space: int, query: FindHeldPolicies, rows_max: int) -> HeldPoliciesFound:
    """Return one page of the policies of access keys, and of the inline policies with one name, that contain a text."""
    text, name = query.containing.encode(), b"\x00" + query.inline.encode()
    found: list[HeldPolicy] = []
    read = size = 0
    for kind in (Kind.ACCESS_KEY, Kind.INLINE_POLICY):
        start, stop = max(bytes([kind]), query.cursor), prefix_range_end(bytes([kind]))
        for row_key, row in rows.scan(start, stop) if start < stop else ():
            if read >= rows_max or size >= PAGE_BYTES_MAX:
                return HeldPoliciesFound(tuple(found), access_revision(rows), row_key)
            read += 1
            if text not in row:
                continue
            size += len(row)
            if kind == Kind.ACCESS_KEY:
                if query.containing in (key := decode_access_key(row)).policy:
                    found.append(HeldPolicy(Entity("user", "", key.user), key.access_key, key.policy))
            elif row_key.endswith(name):
                holder = entity_reference(identity_from_inline_policy_key(rows, row_key))
                found.append(HeldPolicy(holder, "", row.decode()))
    return HeldPoliciesFound(tuple(found), access_revision(rows), None)
