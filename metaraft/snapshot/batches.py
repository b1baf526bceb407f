"""Reads a changing database as a series of batches, and writes such batches to a new file. All functions block.

* Each batch comes from one short read transaction. It has the next rows in key order, and the current state of the
  earlier rows that have changed since they were read.
* On a hard drive, the first batches are empty, while `metaraft.snapshot.file_order` sorts the rows. The later batches
  take their rows from that sort, and the rows that have changed since its start follow as changes.
* After the last batch, no rows and no changes remain. The file then equals the database in that batch's transaction.
* No row is verified here. The user of the file must compare its rows with the set hash (the checksum of all rows) that
  the source has stored. Only that comparison proves that no row and no change was skipped.
"""

import heapq
import mmap
import os
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import chain, takewhile
from pathlib import Path

import lmdb
import msgspec

from cluster.errors import Corrupt
from cluster.limits import KIB, MIB
from metaraft.rows.lmdb import LMDB_MAJOR, LmdbReader, cacheable_database_bytes, translate_lmdb_errors, used_bytes
from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.schema import APPLIED_KEY, Kind
from metaraft.rows.tree import MAX_KEY, Tree
from metaraft.storage.inspect import DatabaseIdentity, read_database_identity

_ROW_BYTES, _CHANGE_BYTES = 32, KIB
"""The overhead that is added to the size of each row and each change in a batch. A change costs more because it
rewrites entire pages, which are held in memory."""

_CACHE_BYTES_PER_OUTDATED_KEY = KIB
"""Limits the number of sorted rows that are out of date, so that their keys take about 4 % of the memory."""

type _Rows = Iterator[tuple[bytes, bytes]]


class RowBatch(msgspec.Struct, frozen=True, array_like=True):
    """One piece of a database copy: the next `rows`, and `changes` to rows that were copied earlier.

    Both are keys with their stored bytes. A change without bytes is a deletion. `stored` describes the source database
    in the batch's transaction, and `share` is the approximate fraction of its rows that has been read so far.
    """

    changes: list[tuple[bytes, bytes | None]]
    rows: list[tuple[bytes, bytes]]
    stored: DatabaseIdentity
    share: float
    is_last: bool


class RowBatchReader:
    """Reads the rows of a database that is being copied, in batches of about `batch_bytes` each.

    `sweep` is a call of `read_in_file_order`, which advances by one step for each batch.
    """

    def __init__(self, name: object, batch_bytes: int, sweep: Generator[float, None, _Rows | None] | None) -> None:
        self.sweep = sweep
        self._swept_share = 0.0
        self._sorted_rows: _Rows | None = None
        self._next_sorted_row: list[tuple[bytes, bytes]] = []
        # The changed keys from `_position` on, for which the sorted rows are out of date, as a set and as a heap.
        self._outdated, self._outdated_heap = set[bytes](), list[bytes]()
        self._outdated_max = cacheable_database_bytes() // _CACHE_BYTES_PER_OUTDATED_KEY
        self.is_drive_slow = False
        """Whether the database needed to be read in the order of its file."""
        self._name = name
        self._batch_bytes = batch_bytes
        self._position = b""  # all rows below this key have been read
        self._rows = 0
        self.changed: set[bytes] = set()
        """The changed keys that must be read again, and that have not fit into a batch yet."""
        self.row_bytes = 0
        """The total size of the `rows` in the latest batch."""

    def read(
        self, txn: lmdb.Transaction[bytes], ordered: PrefetchingReader, keys: Iterable[bytes], is_all: bool
    ) -> RowBatch:
        """Read the next batch in the transaction `txn`.

        `keys` are keys that changed in transactions that `txn` sees, and `is_all` means that there are no more such
        keys. Raises Corrupt if the database is damaged, and lmdb.Error if it cannot be read.
        """
        start, bytes_left = self._position, self._batch_bytes
        self._record_changed_keys(keys)
        changes: list[tuple[bytes, bytes | None]] = []
        for key in sorted(self.changed):
            if bytes_left <= 0:
                break
            self.changed.remove(key)
            changes.append((key, value := txn.get(key)))
            bytes_left -= len(key) + len(value or b"") + _CHANGE_BYTES
        is_current, self.row_bytes = is_all and not self.changed, 0
        rows = []
        if is_current and start != MAX_KEY and not self._advance_sweep():
            rows = self._read_next_rows(ordered, bytes_left)
        # The last batch copies the unreplicated rows again, because their changes are not tracked.
        if is_last := is_current and (start if self._sorted_rows else self._position) == MAX_KEY:
            changes += takewhile(lambda row: row[0][0] == Kind.LOCAL and row[0] < start, txn.cursor())
        share = min(1.0, self._rows / txn.stat()["entries"]) if self._position != MAX_KEY else 1.0
        share += self._swept_share * (1 - share)
        return RowBatch(changes, rows, read_database_identity(LmdbReader(txn), self._name), share, is_last)

    def _record_changed_keys(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if key < self._position:
                self.changed.add(key)
            elif (self.sweep or self._sorted_rows) and key not in self._outdated:
                self._outdated.add(key)
                heapq.heappush(self._outdated_heap, key)
        if len(self._outdated) > self._outdated_max:
            self.stop_sorting()

    def stop_sorting(self) -> None:
        """Read the remaining rows from the database itself, and end the read transaction of the sort."""
        if self.sweep is not None:
            self.sweep.close()
        self.sweep, self._sorted_rows, self._outdated, self._outdated_heap = None, None, set(), []

    def _advance_sweep(self) -> bool:
        """Run the next step of the sweep. Return False if it has no more steps."""
        if self.sweep is None:
            return False
        try:
            self._swept_share, self.is_drive_slow = next(self.sweep) / 2, True
        except StopIteration as finished:
            self.sweep, self._sorted_rows = None, finished.value
            if self._sorted_rows is None:
                self.stop_sorting()
        return self.sweep is not None

    def _read_next_rows(self, ordered: PrefetchingReader, bytes_left: int) -> list[tuple[bytes, bytes]]:
        rows: list[tuple[bytes, bytes]] = []
        size, position = 0, MAX_KEY
        source = chain(self._next_sorted_row, self._sorted_rows) if self._sorted_rows else ordered.rows(self._position)
        for row in source:
            if size >= bytes_left and rows:
                position, self._next_sorted_row = row[0], [row]
                break
            rows.append(row)
            size += len(row[0]) + len(row[1]) + _ROW_BYTES
        if position <= self._position:
            raise Corrupt("StoreRot", f"the rows of {self._name} are out of order at {position.hex()}")
        self._position, self.row_bytes = position, size
        self._rows += len(rows)
        while self._outdated_heap and self._outdated_heap[0] < position:
            self._outdated.remove(key := heapq.heappop(self._outdated_heap))
            self.changed.add(key)
        ordered.prefetch_leaves_of_keys(heapq.nsmallest(self._batch_bytes // _CHANGE_BYTES, self.changed))
        return rows


def write_row_batches_to_file(file: Path, batches: Sequence[RowBatch], *, syncs: bool = True) -> int:
    """Write batches to a database file, and return its size. The file must have been empty before the first batch.

    After the last batch, the file is a complete, synced database. Raises Corrupt if the rows are out of order, and
    OSError if the drive fails. The file is unusable after an error. `syncs` also syncs batches other than the last.
    """
    size, changed = file.stat().st_size, [key for batch in batches for key, _ in batch.changes]
    with _open_copy_file(file, size + 128 * MIB + 16 * mmap.PAGESIZE * len(changed), syncs=syncs) as env:
        if changed and size > cacheable_database_bytes():
            tree = Tree(env)
            with env.begin() as txn:
                PrefetchingReader(tree, txn).prefetch_leaves_of_keys(changed)
        with env.begin(write=True) as txn:
            for batch in batches:
                _write_batch(txn, batch)
        if not batches[-1].is_last:
            return used_bytes(env)
        # LMDB's transactions alternate between its two header pages, and
        # `metaraft.backup.backup_file.find_mirror_log_offset` reads the second one. So make sure that the last
        # transaction writes that page.
        if env.info()["last_txnid"] % 2 == 0:
            with env.begin(write=True) as txn:
                txn.put(APPLIED_KEY, txn.get(APPLIED_KEY) or b"")
        # Extends the file to its full length, because LMDB does not write its last pages if they are free.
        os.truncate(file, size := used_bytes(env))
        env.sync(True)
    return size


def _write_batch(txn: lmdb.Transaction[bytes], batch: RowBatch) -> None:
    for key, stored in batch.changes:
        txn.delete(key)  # deletes first, because LMDB leaks pages if a long value is overwritten with a shorter one
        if stored is not None:
            txn.put(key, stored)
    if txn.cursor().putmulti(batch.rows, append=True)[1] != len(batch.rows):
        raise Corrupt("CopyDamaged", "the rows of a copy of the metadata are out of order")


@contextmanager
def _open_copy_file(file: Path, map_bytes: int, *, syncs: bool) -> Iterator[lmdb.Environment]:
    """Open the file of a copy as an LMDB environment, for one transaction.

    Mapping the file again each time keeps its map and page tables as small as possible. With `syncs`, the commit syncs
    the file, so that a journal sync never waits behind much unwritten data.
    """
    with translate_lmdb_errors(file):
        env = lmdb.open(
            str(file),
            subdir=False,
            lock=False,
            map_size=map_bytes,
            sync=syncs,
            metasync=False,
            readahead=False,
            lib_version=LMDB_MAJOR,
        )
        with closing(env):
            yield env
