"""Queries on named keys, and their results. Members below level 3 lack them."""

import msgspec

from metaraft.protocol.base import Query
from metaraft.protocol.named_keys import KeyUse, NamedKey


class NamedKeyFound(msgspec.Struct, frozen=True, tag="named_key_found"):
    """A key, or None if none has the name, as of an access revision."""

    key: NamedKey | None
    access_revision: int


class ListedKey(msgspec.Struct, frozen=True, array_like=True):
    """A name with its key, and the use of each version that has any. A use with another id than the key's, or under a
    name without a key, counts what a removal has made unreadable."""

    name: str
    key: NamedKey | None
    uses: tuple[KeyUse, ...]


class NamedKeysFound(msgspec.Struct, frozen=True, tag="named_keys_found"):
    """One page of names in order. `more` says whether others follow."""

    keys: tuple[ListedKey, ...]
    more: bool


class GetNamedKey(Query[NamedKeyFound], frozen=True, tag="get_named_key"):
    name: str


class ListNamedKeys(Query[NamedKeysFound], frozen=True, tag="list_named_keys"):
    """The names after `after` that have a key or a use."""

    after: str = ""


type NamedKeyQuery = GetNamedKey | ListNamedKeys


type NamedKeyResult = NamedKeyFound | NamedKeysFound
