"""The working database of a salvage. All methods block. Its memory use is bounded, because it commits in batches."""

import mmap
import shutil
from collections.abc import Iterator
from pathlib import Path

from cluster.limits import MIB, Limits
from metaraft.check.bucket_snapshots import bucket_ids_with_rows
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.salvage.gaps import ALL_ROWS, Gaps, prefix_range
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import LmdbRows, open_environment, used_bytes
from metaraft.rows.lookups import decode_name
from metaraft.rows.schema import APPLIED_KEY, SCHEMA, Kind, kind_prefix
from metaraft.storage.inspect import FORMAT_KEY, AppliedRow, DatabaseFormat, set_hash_to_bytes

SCRATCH_PREFIX = ALL_ROWS[1]
"""The key prefix of temporary rows, which a salvage step writes for its own use and deletes when it finishes."""

_TRANSACTION_BYTES = 32 * MIB


class SalvageDatabase:
    """The working database of a salvage. It implements `metaraft.rows.schema.Rows`, and allows writes during a scan.

    The rows reflect the log up to the entry `position`. If `exact_until` is set, revisions above it differ from the
    revisions that the original cluster assigned.
    """

    def __init__(self, folder: Path, position: LogPosition) -> None:
        folder.mkdir(mode=0o700)
        self.folder = folder
        self.position = position
        self.gaps = Gaps()
        self.exact_until: int | None = None
        self._env = open_environment(folder, Limits().map_bytes, create=True)
        self._begin_transaction(0)

    @property
    def set_hash(self) -> bytes:
        return set_hash_to_bytes(self._rows.set_hash)

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return self._rows.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        while (row := self._rows.first(start, stop)) is not None:
            yield row
            start = row[0] + b"\0"

    def scan_prefixes(self, *starts: Kind | bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of these kinds, or with these key prefixes."""
        for start in starts:
            yield from self.scan(*prefix_range(kind_prefix(start) if isinstance(start, Kind) else start))

    def bucket_ids(self) -> list[int]:
        """Return the sorted ids of all buckets that have a bucket row, a name or objects."""
        kinds = (Kind.BUCKET, Kind.VERSION, Kind.PAST, Kind.UPLOAD)
        named = {decode_name(row).bucket_id for _, row in self.scan_prefixes(Kind.NAME)}
        return sorted(named.union(*(bucket_ids_with_rows(self, DEFAULT_SPACE, kind) for kind in kinds)))

    def put(self, key: bytes, value: bytes) -> None:
        self._rows.put(key, value)
        self._commit_if_batch_full(len(value))

    insert = put

    def store(self, key: bytes, value: object) -> None:
        self.put(key, encode_row(value))

    def delete(self, key: bytes) -> None:
        """Delete a row if it exists."""
        if self._rows.get(key) is not None:
            self._rows.delete(key)
            self._commit_if_batch_full(0)

    def delete_prefixes(self, *starts: Kind | bytes) -> None:
        for key, _ in self.scan_prefixes(*starts):
            self.delete(key)

    def finish(self, cluster_id: str) -> int:
        """Add the format and applied-position rows that make this a valid database of the cluster, and close it.
        Returns its size in bytes."""
        self._rows.put_local(FORMAT_KEY, encode_row(DatabaseFormat(SCHEMA, cluster_id)))
        self._rows.put_local(
            APPLIED_KEY, encode_row(AppliedRow(self.position.entry, self.set_hash, self.position.term))
        )
        self._txn.commit()
        size = used_bytes(self._env)
        self._env.close()
        return size

    def discard(self) -> None:
        """Close the database and delete its folder. Safe to call more than once."""
        self._env.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _begin_transaction(self, set_hash: int) -> None:
        self._txn = self._env.begin(write=True)
        self._rows = LmdbRows(self._txn, set_hash)
        self._dirty_bytes = 0

    def _commit_if_batch_full(self, size: int) -> None:
        self._dirty_bytes += size + mmap.PAGESIZE
        if self._dirty_bytes > _TRANSACTION_BYTES:
            self._txn.commit()
            self._begin_transaction(self._rows.set_hash)
