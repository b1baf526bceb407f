"""Stores the per-key results of the passes of `--follow`, so that a pass over only a few keys can update the totals."""

from collections.abc import Iterable, Mapping

import msgspec

from api.migration.importing.inventory import UNLISTED, Addition
from api.migration.importing.listing import NULL, Version, Versions
from api.migration.importing.report import Count
from api.migration.importing.scratch import Scratch

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Count).decode


class Tally(Scratch):
    """The version counts of each key, and the keys that the next pass must compare again. Thread-safe."""

    def __init__(self) -> None:
        super().__init__(
            "CREATE TABLE counts (bucket TEXT, key TEXT, count, source, PRIMARY KEY (bucket, key)) WITHOUT ROWID",
            "CREATE TABLE unsettled (bucket TEXT, key TEXT, PRIMARY KEY (bucket, key)) WITHOUT ROWID",
        )

    def put(self, bucket: str, key: str, count: Count, source: Versions) -> None:
        """Store the version counts of a key, and its versions at the source."""
        self.execute("INSERT OR REPLACE INTO counts VALUES (?, ?, ?, ?)", bucket, key, _encode(count), _encode(source))

    def take(self, bucket: str, keys: Iterable[str] | None) -> Count:
        """Remove the counts of the given keys, and return their sum. If `keys` is None, remove all counts of the bucket
        and return zero counts."""
        total = Count()
        if keys is None:
            self.execute("DELETE FROM counts WHERE bucket = ?", bucket)
        for key in keys or ():
            for (count,) in self.execute("SELECT count FROM counts WHERE bucket = ? AND key = ?", bucket, key):
                total.add(_decode(count))
            self.execute("DELETE FROM counts WHERE bucket = ? AND key = ?", bucket, key)
        return total

    def unsettle(self, bucket: str, key: str) -> None:
        """Mark a key so that the next pass compares it again."""
        self.execute("INSERT OR IGNORE INTO unsettled VALUES (?, ?)", bucket, key)

    def take_due(self, bucket: str, changed: Mapping[str, str], keys_max: int) -> dict[str, Addition | None] | None:
        """Return the keys that the next pass must compare, in order: the `changed` keys and the keys marked for another
        comparison. Return None if there are more than `keys_max`."""
        below = (
            "INSERT OR IGNORE INTO unsettled SELECT bucket, key FROM counts WHERE bucket = ? AND key > ? AND key < ?"
        )
        for key in changed:
            self.unsettle(bucket, key)
            self.execute(below, bucket, f"{key}/", f"{key}0")  # some MinIO releases delete `a/b` together with `a`
        rows = self.execute("SELECT key FROM unsettled WHERE bucket = ? ORDER BY key LIMIT ?", bucket, keys_max + 1)
        self.execute("DELETE FROM unsettled WHERE bucket = ?", bucket)
        return (
            None
            if len(rows) > keys_max
            else {key: self._addition(bucket, key, changed.get(key, "")) for (key,) in rows}
        )

    def _addition(self, bucket: str, key: str, version_id: str) -> Addition | None:
        if version_id in ("", NULL):
            return None
        rows = self.execute("SELECT source FROM counts WHERE bucket = ? AND key = ?", bucket, key)
        earlier = msgspec.msgpack.decode(rows[0][0], type=tuple[Version, ...]) if rows else ()
        is_new = all(each.version_id not in (version_id, UNLISTED) for each in earlier)
        return Addition(earlier, version_id) if is_new else None
