"""Answers the queries on users and their access keys. Only reads rows."""

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.users import AccessKeyFound, GetAccessKey, GetUser, ListUsers, UserFound, UsersFound
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import scan_prefix_after_cursor
from metaraft.rows.access import decode_access_key, decode_name, decode_user
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import (
    Kind,
    Reader,
    access_key_row_key,
    kind_prefix,
    user_access_keys_prefix,
    user_email_key,
    user_id_key,
    user_key,
)

_NAME_CHARACTERS_MAX = 255
"""The length above which a name, id or access key is not looked up. It is far above any valid length, and far below the
size limit of a row key."""


def find_access_key(rows: Reader, name: str) -> tuple[AccessKey, User] | Failed:
    """Return an access key and its user, or a NoSuchAccessKey refusal."""
    row = rows.get(access_key_row_key(name)) if 0 < len(name) <= _NAME_CHARACTERS_MAX else None
    if row is None:
        return refused("NoSuchAccessKey", f"there is no access key {name!r}")
    key = decode_access_key(row)
    user = rows.get(user_key(key.user))
    assert user is not None, "an access key must belong to an existing user"
    return key, decode_user(user)


def get_access_key(rows: Reader, _space: int, query: GetAccessKey, _rows_max: int) -> QueryResult:
    """Return the requested access key and its user."""
    found = find_access_key(rows, query.access_key)
    return found if isinstance(found, Failed) else AccessKeyFound(*found)


def get_user(rows: Reader, _space: int, query: GetUser, _rows_max: int) -> QueryResult:
    """Return the user with the query's canonical id or email address."""
    which = query.canonical_id or query.email
    row_key = user_id_key(which) if query.canonical_id else user_email_key(which)
    row = rows.get(row_key) if 0 < len(which) <= _NAME_CHARACTERS_MAX else None
    name = "" if row is None else decode_name(row)
    user = rows.get(user_key(name)) if name else None
    if user is None:
        return refused("NoSuchUser", f"there is no user with the id or email address {which!r}")
    return UserFound(decode_user(user))


def list_users(rows: Reader, _space: int, query: ListUsers, rows_max: int) -> QueryResult:
    """Return one page of users, sorted by name. Their access keys count towards `rows_max`, but each page has at least
    one user."""
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    after = query.after.partition("\x00")[0][:_NAME_CHARACTERS_MAX]
    users: list[tuple[User, tuple[str, ...]]] = []
    rows_read = 0
    for _, value in scan_prefix_after_cursor(rows, kind_prefix(Kind.USER), after.encode()):
        if len(users) == limit or rows_read >= rows_max:
            return UsersFound(tuple(users), more=True)
        user = decode_user(value)
        if query.accounts_only and users and users[-1][0].account:
            users.pop()
        keys = () if query.accounts_only else access_keys_of_user(rows, user.name)
        users.append((msgspec.structs.replace(user, tags={}) if user.tags else user, keys))
        rows_read += 1 + len(keys)
    return UsersFound(tuple(users), more=False)


def access_keys_of_user(rows: Reader, name: str) -> tuple[str, ...]:
    """Return the ids of a user's access keys."""
    begin = user_access_keys_prefix(name)
    return tuple(key[len(begin) :].decode() for key, _ in rows_with_prefix(rows, begin))
