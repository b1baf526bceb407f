"""The queries of level 1 on users and access keys, and their results. `metaraft.protocol.iam` has the later ones."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.model import AccessKey, User


class AccessKeyFound(msgspec.Struct, frozen=True, tag="access_key_found"):
    key: AccessKey
    user: User


class UserFound(msgspec.Struct, frozen=True, tag="user_found"):
    user: User


class UsersFound(msgspec.Struct, frozen=True, tag="users_found"):
    """Users in order of their names, each with its access keys. `more`: others follow."""

    users: tuple[tuple[User, tuple[str, ...]], ...]
    more: bool


class GetAccessKey(Query[AccessKeyFound], frozen=True, tag="get_access_key"):
    """A key and its user. Refused: NoSuchAccessKey."""

    access_key: str


class ListUsers(Query[UsersFound], frozen=True, tag="list_users"):
    """Users with their access keys (without secrets), sorted by name and starting after the name `after`. A page may
    have fewer than `limit` entries without being the last page.

    With `accounts_only`, a page has no keys. Besides the users that are accounts, it has only the last user that was
    read, after which the next page begins. An older member ignores that field.
    """

    after: str = ""
    limit: int = 1000
    accounts_only: bool = False


class GetUser(Query[UserFound], frozen=True, tag="get_user"):
    """A user by canonical id or, if that is empty, by email address. Refused: NoSuchUser, also for a deleted user."""

    canonical_id: str = ""
    email: str = ""


type UserQuery = GetAccessKey | ListUsers | GetUser


type UserResult = AccessKeyFound | UserFound | UsersFound
