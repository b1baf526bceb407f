"""Queries on named encryption keys, and their results."""

import msgspec

from metaraft.protocol.check import ObjectWithMissingKey
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.named_keys import KeyVersionUsage, NamedKey

ALL_KEY_VERSIONS = 1 << 62
"""A version number above all real ones. Pass it as a key's newest version to make `FindOutdatedKeys` find every use of
the key."""


class NamedKeyFound(msgspec.Struct, frozen=True, tag="named_key_found"):
    """The result of `GetNamedKey`, as of `access_revision`. `key` is None if no key has that name."""

    key: NamedKey | None
    access_revision: int


class ListedNamedKey(msgspec.Struct, frozen=True, array_like=True):
    """A named key in a listing, with the usage of each key version that is in use.

    `key` is None if the key has been removed. A usage entry whose id differs from the id of `key` counts objects that
    the removal of a key has made unreadable.
    """

    name: str
    key: NamedKey | None
    uses: tuple[KeyVersionUsage, ...]

    @property
    def outdated_key_use_count(self) -> int:
        """The number of object versions and uploads that still use an older version of the key."""
        key = self.key
        if key is None:
            return 0
        return sum(use.total for use in self.uses if use.key_id == key.key_id and use.version < key.versions[0].number)

    @property
    def used_key_versions(self) -> set[int]:
        """The numbers of the key's versions that are in use."""
        return {use.version for use in self.uses if self.key is not None and use.key_id == self.key.key_id}

    @property
    def key_with_needed_versions(self) -> NamedKey | None:
        """The key with only the versions that are still needed: the newest version, and older versions that are in
        use."""
        key = self.key
        if key is None:
            return None
        used = self.used_key_versions | {key.versions[0].number}
        return msgspec.structs.replace(key, versions=tuple(one for one in key.versions if one.number in used))

    @property
    def unreadable_object_count(self) -> int:
        """The number of object versions and uploads that are unreadable because they use a removed key with this
        name."""
        return sum(use.total for use in self.uses if self.key is None or use.key_id != self.key.key_id)


class NamedKeysFound(msgspec.Struct, frozen=True, tag="named_keys_found"):
    """One page of named keys, sorted by name. `more` means that more keys follow."""

    keys: tuple[ListedNamedKey, ...]
    more: bool


class OutdatedKeysFound(msgspec.Struct, frozen=True, tag="outdated_keys_found"):
    """One page of versions and uploads that use an outdated key version. `rows` maps each row key to its encryption.
    `cursor` is None on the last page."""

    rows: dict[bytes, Encryption]
    cursor: bytes | None
    names: dict[bytes, ObjectWithMissingKey] = {}


class GetNamedKey(Query[NamedKeyFound], frozen=True, tag="get_named_key"):
    name: str


class ListNamedKeys(Query[NamedKeysFound], frozen=True, tag="list_named_keys"):
    """List the named keys after the name `after`, including removed keys that objects still use."""

    after: str = ""


class FindOutdatedKeys(Query[OutdatedKeysFound], frozen=True, tag="find_outdated_keys"):
    """Find the versions and uploads after `cursor` whose object keys are wrapped by an outdated version of a named key.
    `newest` maps each key id to its newest version. One result has at most `REWRAPS_MAX` entries.

    `named` requests the objects' `names` too. `bucket_id` and `prefix` limit the scan.
    """

    newest: dict[str, int]
    cursor: bytes = b""
    named: bool = False
    bucket_id: int | None = None
    prefix: str = ""


type NamedKeyQuery = GetNamedKey | ListNamedKeys | FindOutdatedKeys


type NamedKeyResult = NamedKeyFound | NamedKeysFound | OutdatedKeysFound
