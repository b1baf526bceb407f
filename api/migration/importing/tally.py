"""Stores the version counts of each key during `import s3 --follow`, so that an import pass that compares only a few
keys can update the totals."""

from collections.abc import Iterable, Mapping

import msgspec

from api.migration.importing.inventory import UNLISTED_VERSION_ID, AddedVersion
from api.migration.importing.listing import NULL, Version, Versions
from api.migration.importing.report import ObjectCounts
from api.migration.importing.scratch import TemporaryDatabase

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ObjectCounts).decode


class PerKeyCountStore(TemporaryDatabase):
    """The version counts of each imported key, and the keys that the next import pass must compare again.
    Thread-safe."""

    def __init__(self) -> None:
        super().__init__(
            "CREATE TABLE counts (bucket TEXT, key TEXT, count, source, PRIMARY KEY (bucket, key)) WITHOUT ROWID",
            "CREATE TABLE unsettled (bucket TEXT, key TEXT, PRIMARY KEY (bucket, key)) WITHOUT ROWID",
        )

    def put(self, bucket: str, key: str, count: ObjectCounts, source: Versions) -> None:
        """Store the version counts of a key, and its versions at the source."""
        self.execute("INSERT OR REPLACE INTO counts VALUES (?, ?, ?, ?)", bucket, key, _encode(count), _encode(source))

    def pop_version_counts(self, bucket: str, keys: Iterable[str] | None) -> ObjectCounts:
        """Remove the counts of the given keys, and return their sum. If `keys` is None, remove all counts of the bucket
        and return zero counts."""
        total = ObjectCounts()
        if keys is None:
            self.execute("DELETE FROM counts WHERE bucket = ?", bucket)
        for key in keys or ():
            for (count,) in self.execute("SELECT count FROM counts WHERE bucket = ? AND key = ?", bucket, key):
                total.add(_decode(count))
            self.execute("DELETE FROM counts WHERE bucket = ? AND key = ?", bucket, key)
        return total

    def mark_key_for_next_pass(self, bucket: str, key: str) -> None:
        """Mark a key so that the next import pass compares it again."""
        self.execute("INSERT OR IGNORE INTO unsettled VALUES (?, ?)", bucket, key)

    def pop_keys_to_compare(
        self, bucket: str, changed: Mapping[str, str], keys_max: int
    ) -> dict[str, AddedVersion | None] | None:
        """Return the keys that the next import pass must compare, in order: the `changed` keys and the keys marked for
        another comparison. Return None if there are more than `keys_max`."""
        below = (
            "INSERT OR IGNORE INTO unsettled SELECT bucket, key FROM counts WHERE bucket = ? AND key > ? AND key < ?"
        )
        for key in changed:
            self.mark_key_for_next_pass(bucket, key)
            self.execute(below, bucket, f"{key}/", f"{key}0")  # some MinIO releases delete `a/b` together with `a`
        rows = self.execute("SELECT key FROM unsettled WHERE bucket = ? ORDER BY key LIMIT ?", bucket, keys_max + 1)
        self.execute("DELETE FROM unsettled WHERE bucket = ?", bucket)
        return (
            None
            if len(rows) > keys_max
            else {key: self._describe_added_version(bucket, key, changed.get(key, "")) for (key,) in rows}
        )

    def _describe_added_version(self, bucket: str, key: str, version_id: str) -> AddedVersion | None:
        if version_id in ("", NULL):
            return None
        rows = self.execute("SELECT source FROM counts WHERE bucket = ? AND key = ?", bucket, key)
        earlier = msgspec.msgpack.decode(rows[0][0], type=tuple[Version, ...]) if rows else ()
        is_new = all(each.version_id not in (version_id, UNLISTED_VERSION_ID) for each in earlier)
        return AddedVersion(earlier, version_id) if is_new else None
