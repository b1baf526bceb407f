"""Reads a changing database as a series of batches, and writes such batches to a new file. All of it blocks.

* Each batch comes from one short read transaction. It has the next rows in the order of their keys, and the present
  state of those earlier rows that have changed since they were read.
* The last batch leaves no row and no change. The file then equals the database in that batch's transaction.
* No row is verified here. Whoever uses the file compares its rows with the set hash that the source has stored. Only
  that comparison proves that no row and no change was skipped.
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
from metaraft.rows.lmdb import LMDB_MAJOR, LmdbReader, cached_bytes_max, errors, used_bytes
from metaraft.rows.ordered_rows import OrderedRows
from metaraft.rows.schema import APPLIED_KEY, Kind
from metaraft.rows.tree import END, Tree
from metaraft.storage.inspect import Stored, read_stored

_ROW_BYTES, _CHANGE_BYTES = 32, KIB
"""What a row and a change count beside their bytes. A change rewrites whole pages, which wait in memory."""


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """Keys with their stored bytes; a change without bytes is a deletion. `stored` describes the source in the batch's
    transaction, and `share` is about the part of its rows that was read so far."""

    changes: list[tuple[bytes, bytes | None]]
    rows: list[tuple[bytes, bytes]]
    stored: Stored
    share: float
    is_last: bool


class BatchReader:
    """Makes the batches of one copy, each of about `batch_bytes`."""

    def __init__(self, name: object, batch_bytes: int) -> None:
        self._name = name
        self._batch_bytes = batch_bytes
        self._place = b""  # all rows below this key were read
        self._rows = 0
        self.changed: set[bytes] = set()
        """The keys that must be read again, and that did not fit into a batch yet."""
        self.row_bytes = 0
        """The size of the `rows` of the latest batch."""

    def read(self, txn: "lmdb.Transaction[bytes]", ordered: OrderedRows, keys: Iterable[bytes], is_all: bool) -> Batch:
        """The next batch. `keys` have changed in transactions that `txn` sees; `is_all` says that no such key is still
        to come. Raises Corrupt, lmdb.Error."""
        start, room = self._place, self._batch_bytes
        self.changed.update(key for key in keys if key < start)
        changes: list[tuple[bytes, bytes | None]] = []
        for key in sorted(self.changed):
            if room <= 0:
                break
            self.changed.remove(key)
            changes.append((key, value := txn.get(key)))
            room -= len(key) + len(value or b"") + _CHANGE_BYTES
        is_current, self.row_bytes = is_all and not self.changed, 0
        rows = self._next_rows(ordered, room) if is_current and start != END else []
        if is_last := is_current and self._place == END:  # no spool has the keys of the local rows
            changes += takewhile(lambda row: row[0][0] == Kind.LOCAL and row[0] < start, txn.cursor())
        share = min(1.0, self._rows / txn.stat()["entries"]) if self._place != END else 1.0
        return Batch(changes, rows, read_stored(LmdbReader(txn), self._name), share, is_last)

    def _next_rows(self, ordered: OrderedRows, room: int) -> list[tuple[bytes, bytes]]:
        rows: list[tuple[bytes, bytes]] = []
        size, place = 0, END
        for row in ordered.rows(self._place):
            if size >= room and rows:
                place = row[0]
                break
            rows.append(row)
            size += len(row[0]) + len(row[1]) + _ROW_BYTES
        if place <= self._place:
            raise Corrupt("StoreRot", f"the rows of {self._name} are out of order at {place.hex()}")
        self._place, self.row_bytes = place, size
        self._rows += len(rows)
        return rows


def write_batches(file: Path, batches: Sequence[Batch]) -> int:
    """Add batches to a file that was empty before the first one, and return its size. After the last batch the file is
    a synced database. Raises Corrupt, OSError; the file is useless then."""
    size, changed = file.stat().st_size, [key for batch in batches for key, _ in batch.changes]
    with _opened(file, size + 128 * MIB + 64 * KIB * len(changed)) as env:
        if changed and size > cached_bytes_max():
            tree = Tree(env)
            with env.begin() as txn:
                OrderedRows(tree, txn).request(changed)
        with env.begin(write=True) as txn:
            for batch in batches:
                _write(txn, batch)
        if not batches[-1].is_last:
            return used_bytes(env)
        # Transactions write the two headers in turn, and `metaraft.backup.backup_file.log_offset` reads the second one.
        if env.info()["last_txnid"] % 2 == 0:
            with env.begin(write=True) as txn:
                txn.put(APPLIED_KEY, txn.get(APPLIED_KEY) or b"")
        os.truncate(file, size := used_bytes(env))  # LMDB does not write its last pages if they are free
        env.sync(True)
    return size


def _write(txn: "lmdb.Transaction[bytes]", batch: Batch) -> None:
    for key, stored in batch.changes:
        txn.delete(key)  # LMDB leaks pages if a long value is overwritten with a shorter one
        if stored is not None:
            txn.put(key, stored)
    if txn.cursor().putmulti(batch.rows, append=True)[1] != len(batch.rows):
        raise Corrupt("CopyDamaged", "the rows of a copy of the metadata are out of order")


@contextmanager
def _opened(file: Path, map_bytes: int) -> Iterator[lmdb.Environment]:
    """The file is mapped again for each transaction, so its map and its page tables stay as small as they can. Each
    commit syncs its pages, so the sync of a journal never waits behind more than one."""
    with errors(file):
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
