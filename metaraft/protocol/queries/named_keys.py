"""Queries on named keys, and their results. Members below level 3 lack them."""

import msgspec

from metaraft.protocol.check import Keyless
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.named_keys import KeyUse, NamedKey

ALL_VERSIONS = 1 << 62
"""As a newest version, it makes `FindOutdatedKeys` find every use of a key."""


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

    @property
    def outdated(self) -> int:
        """The versions and uploads that use an older version of the key."""
        key = self.key
        if key is None:
            return 0
        return sum(use.total for use in self.uses if use.key_id == key.key_id and use.version < key.versions[0].number)

    @property
    def used_versions(self) -> set[int]:
        """The numbers of the key's versions that are in use."""
        return {use.version for use in self.uses if self.key is not None and use.key_id == self.key.key_id}

    @property
    def needed(self) -> NamedKey | None:
        """The key with its newest version, and the older ones that are in use."""
        key = self.key
        if key is None:
            return None
        used = self.used_versions | {key.versions[0].number}
        return msgspec.structs.replace(key, versions=tuple(one for one in key.versions if one.number in used))

    @property
    def unreadable(self) -> int:
        """The versions and uploads that use a removed key of this name."""
        return sum(use.total for use in self.uses if self.key is None or use.key_id != self.key.key_id)


class NamedKeysFound(msgspec.Struct, frozen=True, tag="named_keys_found"):
    """One page of names in order. `more` says whether others follow."""

    keys: tuple[ListedKey, ...]
    more: bool


class OutdatedKeysFound(msgspec.Struct, frozen=True, tag="outdated_keys_found"):
    """Versions and uploads with their encryption, by the keys of their rows. `cursor` is None at the end."""

    rows: dict[bytes, Encryption]
    cursor: bytes | None
    names: dict[bytes, Keyless] = {}


class GetNamedKey(Query[NamedKeyFound], frozen=True, tag="get_named_key"):
    name: str


class ListNamedKeys(Query[NamedKeysFound], frozen=True, tag="list_named_keys"):
    """The names after `after` that have a key or a use."""

    after: str = ""


class FindOutdatedKeys(Query[OutdatedKeysFound], frozen=True, tag="find_outdated_keys"):
    """The versions and uploads after `cursor` whose keys were wrapped by an older version than the one that `newest`
    has for that key id. One result has at most `REWRAPS_MAX`.

    `named` asks for their `names`. `bucket_id` and `prefix` limit the scan. Members below level 4 ignore all three.
    """

    newest: dict[str, int]
    cursor: bytes = b""
    named: bool = False
    bucket_id: int | None = None
    prefix: str = ""


type NamedKeyQuery = GetNamedKey | ListNamedKeys | FindOutdatedKeys


type NamedKeyResult = NamedKeyFound | NamedKeysFound | OutdatedKeysFound
