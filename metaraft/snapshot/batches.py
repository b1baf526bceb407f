"""Reads a changing database as a series of batches, and writes such batches to a new file. All functions block.

* Each batch comes from one short read transaction. It has the next rows in key order, and the current state of the
  earlier rows that have changed since they were read.
* After the last batch, no rows and no changes remain. The file then equals the database in that batch's transaction.
* No row is verified here. The user of the file must compare its rows with the set hash (the checksum of all rows) that
  the source has stored. Only that comparison proves that no row and no change was skipped.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import takewhile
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
    """Reads the rows of a database that is being copied, in batches of about `batch_bytes` each."""

    def __init__(self, name: object, batch_bytes: int) -> None:
        self._name = name
        self._batch_bytes = batch_bytes
        self._position = b""  # all rows below this key have been read
        self._rows = 0
        self.changed: set[bytes] = set()
        """The changed keys that must be read again, and that have not fit into a batch yet."""
        self.row_bytes = 0
        """The total size of the `rows` in the latest batch."""

    def read(
        self, txn: "lmdb.Transaction[bytes]", ordered: PrefetchingReader, keys: Iterable[bytes], is_all: bool
    ) -> RowBatch:
        """Read the next batch in the transaction `txn`.

        `keys` are keys that changed in transactions that `txn` sees, and `is_all` means that there are no more such
        keys. Raises Corrupt if the database is damaged, and lmdb.Error if it cannot be read.
        """
        start, bytes_left = self._position, self._batch_bytes
        self.changed.update(key for key in keys if key < start)
        changes: list[tuple[bytes, bytes | None]] = []
        for key in sorted(self.changed):
            if bytes_left <= 0:
                break
            self.changed.remove(key)
            changes.append((key, value := txn.get(key)))
            bytes_left -= len(key) + len(value or b"") + _CHANGE_BYTES
        is_current, self.row_bytes = is_all and not self.changed, 0
        rows = self._read_next_rows(ordered, bytes_left) if is_current and start != MAX_KEY else []
        # The last batch copies the unreplicated rows again, because their changes are not tracked.
        if is_last := is_current and self._position == MAX_KEY:
            changes += takewhile(lambda row: row[0][0] == Kind.LOCAL and row[0] < start, txn.cursor())
        share = min(1.0, self._rows / txn.stat()["entries"]) if self._position != MAX_KEY else 1.0
        return RowBatch(changes, rows, read_database_identity(LmdbReader(txn), self._name), share, is_last)

    def _read_next_rows(self, ordered: PrefetchingReader, bytes_left: int) -> list[tuple[bytes, bytes]]:
        rows: list[tuple[bytes, bytes]] = []
        size, position = 0, MAX_KEY
        for row in ordered.rows(self._position):
            if size >= bytes_left and rows:
                position = row[0]
                break
            rows.append(row)
            size += len(row[0]) + len(row[1]) + _ROW_BYTES
        if position <= self._position:
            raise Corrupt("StoreRot", f"the rows of {self._name} are out of order at {position.hex()}")
        self._position, self.row_bytes = position, size
        self._rows += len(rows)
        return rows


def write_row_batches_to_file(file: Path, batches: Sequence[RowBatch]) -> int:
    """Write batches to a database file, and return its size. The file must have been empty before the first batch.

    After the last batch, the file is a complete, synced database. Raises Corrupt if the rows are out of order, and
    OSError if the drive fails. The file is unusable after an error.
    """
    size, changed = file.stat().st_size, [key for batch in batches for key, _ in batch.changes]
    with _open_copy_file(file, size + 128 * MIB + 64 * KIB * len(changed)) as env:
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


def _write_batch(txn: "lmdb.Transaction[bytes]", batch: RowBatch) -> None:
    for key, stored in batch.changes:
        txn.delete(key)  # deletes first, because LMDB leaks pages if a long value is overwritten with a shorter one
        if stored is not None:
            txn.put(key, stored)
    if txn.cursor().putmulti(batch.rows, append=True)[1] != len(batch.rows):
        raise Corrupt("CopyDamaged", "the rows of a copy of the metadata are out of order")


@contextmanager
def _open_copy_file(file: Path, map_bytes: int) -> Iterator[lmdb.Environment]:
    """Open the file of a copy as an LMDB environment, for one transaction.

    Mapping the file again each time keeps its map and page tables as small as possible. Each commit syncs its pages, so
    a journal sync never waits behind more than one commit.
    """
    with translate_lmdb_errors(file):
        env = lmdb.open(
            str(file),
            subdir=False,
            lock=False,
            map_size=map_bytes,
            metasync=False,
            readahead=False,
            lib_version=LMDB_MAJOR,
        )
        with closing(env):
            yield env
