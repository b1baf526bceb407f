"""Reads of users and their access keys. Pure reads."""

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.users import AccessKeyFound, GetAccessKey, GetUser, ListUsers, UserFound, UsersFound
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import scan_after
from metaraft.rows.access import decode_access_key, decode_name, decode_user
from metaraft.rows.lookups import rows_below
from metaraft.rows.schema import (
    Kind,
    Reader,
    access_key_key,
    prefix,
    user_email_key,
    user_id_key,
    user_key,
    user_keys_key,
)

_NAME_CHARACTERS_MAX = 255
"""Far longer than any valid name, id or access key, and far below the size limit of a row's key."""


def find_access_key(rows: Reader, name: str) -> tuple[AccessKey, User] | Failed:
    """An access key and its user. Refused: NoSuchAccessKey."""
    row = rows.get(access_key_key(name)) if 0 < len(name) <= _NAME_CHARACTERS_MAX else None
    if row is None:
        return refused("NoSuchAccessKey", f"there is no access key {name!r}")
    key = decode_access_key(row)
    user = rows.get(user_key(key.user))
    assert user is not None, "the user of an access key exists"
    return key, decode_user(user)


def get_access_key(rows: Reader, _space: int, query: GetAccessKey, _rows_max: int) -> QueryResult:
    """An access key and its user."""
    found = find_access_key(rows, query.access_key)
    return found if isinstance(found, Failed) else AccessKeyFound(*found)


def get_user(rows: Reader, _space: int, query: GetUser, _rows_max: int) -> QueryResult:
    """The user with that canonical id or email address."""
    which = query.canonical_id or query.email
    row_key = user_id_key(which) if query.canonical_id else user_email_key(which)
    row = rows.get(row_key) if 0 < len(which) <= _NAME_CHARACTERS_MAX else None
    name = "" if row is None else decode_name(row)
    user = rows.get(user_key(name)) if name else None
    if user is None:
        return refused("NoSuchUser", f"there is no user with the id or address {which!r}")
    return UserFound(decode_user(user))


def list_users(rows: Reader, _space: int, query: ListUsers, rows_max: int) -> QueryResult:
    """A page of users by name. Their access keys count as rows read, but each page has at least one user."""
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    after = query.after.partition("\x00")[0][:_NAME_CHARACTERS_MAX]
    users: list[tuple[User, tuple[str, ...]]] = []
    rows_read = 0
    for _, value in scan_after(rows, prefix(Kind.USER), after.encode()):
        if len(users) == limit or rows_read >= rows_max:
            return UsersFound(tuple(users), more=True)
        user = decode_user(value)
        if query.accounts_only and users and users[-1][0].account:
            users.pop()
        keys = () if query.accounts_only else keys_of(rows, user.name)
        users.append((msgspec.structs.replace(user, tags={}) if user.tags else user, keys))
        rows_read += 1 + len(keys)
    return UsersFound(tuple(users), more=False)


def keys_of(rows: Reader, name: str) -> tuple[str, ...]:
    """The access keys of a user."""
    begin = user_keys_key(name)
    return tuple(key[len(begin) :].decode() for key, _ in rows_below(rows, begin))
