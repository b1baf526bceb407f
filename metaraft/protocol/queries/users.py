"""Queries on users and access keys, and their results. The other IAM queries are in
`metaraft.protocol.iam`."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.model import AccessKey, User


class AccessKeyFound(msgspec.Struct, frozen=True, tag="access_key_found"):
    key: AccessKey
    user: User


class UserFound(msgspec.Struct, frozen=True, tag="user_found"):
    user: User


class UsersFound(msgspec.Struct, frozen=True, tag="users_found"):
    """One page of users, sorted by name, each with the ids of its access keys. `more` means that more users follow."""

    users: tuple[tuple[User, tuple[str, ...]], ...]
    more: bool


class GetAccessKey(Query[AccessKeyFound], frozen=True, tag="get_access_key"):
    """Read an access key and its user. Refused: NoSuchAccessKey."""

    access_key: str


class ListUsers(Query[UsersFound], frozen=True, tag="list_users"):
    """List users with their access keys (without secrets), sorted by name and starting after the name `after`. A page
    may have fewer than `limit` entries without being the last page.

    With `accounts_only`, the page has no keys and lists only the root users of accounts. It also includes the last user
    that was read, which is the cursor for the next page.
    """

    after: str = ""
    limit: int = 1000
    accounts_only: bool = False


class GetUser(Query[UserFound], frozen=True, tag="get_user"):
    """Read a user by canonical id or, if that is empty, by email address. Refused: NoSuchUser, also for a deleted
    user."""

    canonical_id: str = ""
    email: str = ""


type UserQuery = GetAccessKey | ListUsers | GetUser


type UserResult = AccessKeyFound | UserFound | UsersFound
