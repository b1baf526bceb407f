"""The scrub: reads all rows again in the background, in small pieces, and verifies each row and the set hash of all.

* A piece is one short read transaction, so a scrub that takes hours pins no page of the database and blocks no writer.
  Between pieces it sleeps `REST` times as long as the piece took.
* The sum stays exact while writes go on. Each commit reports the rows that it changed and by how much the set hash; a
  change below the place that the scrub has reached is added to its sum, and so is one up to the end of the piece that
  was being read. So at the end the sum is the set hash of the rows as they are then, whenever each was read.
* Each finding ends the member: a row that does not match its checksum, a row that is not found by its key, a damaged
  page, or a sum that differs from the stored set hash. Only the last reveals a page that has an earlier content.
"""

import threading
import time
from collections.abc import Callable, Sequence

import lmdb
import trio

from cluster.idle import wait_awake
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash
from metaraft.rows.lmdb import checked_rows, errors
from metaraft.rows.schema import Kind
from metaraft.rows.thread_reader import copying
from metaraft.rows.tree import END, Tree
from metaraft.storage.applier import failing_disk
from metaraft.storage.inspect import hash_bytes, wrong_set_hash
from metaraft.storage.read_ahead import ReadAhead

PIECE_S = 0.001
"""Duration of a piece: some hundred rows, about as long as one commit (chosen)."""

REST = 19
"""The sleep after a piece, as a multiple of its duration: a twentieth of one core (chosen)."""

_CLOCK_EVERY = 16  # rows between readings of the clock

type Change = tuple[bytes, int]
"""Key of a changed row, and by how much the set hash changed."""


class Tally:
    """The sum of a scrub while rows change. Pure."""

    def __init__(self) -> None:
        self.place = b""
        """All rows below this key are counted."""
        self.rows = 0
        self._sum = 0
        self._meanwhile: list[Change] | None = None

    @property
    def set_hash(self) -> int:
        """Of the counted rows, as they are now."""
        return self._sum % SET_HASH_MODULUS

    def begin_piece(self) -> None:
        """A read transaction begins, which sees the rows as they are now."""
        self._meanwhile = []

    def changed(self, changes: Sequence[Change]) -> None:
        if self._meanwhile is not None:
            self._meanwhile += changes
        elif self.place:
            self._sum += sum(by for key, by in changes if key < self.place)

    def end_piece(self, place: bytes, rows: int, total: int) -> None:
        """The transaction has read `rows` rows up to `place`, whose sum was `total` when it began."""
        assert self._meanwhile is not None, "only a piece that was begun can end"
        meanwhile, self._meanwhile = self._meanwhile, None
        self.place = place
        self.rows += rows
        self._sum += total
        self.changed(meanwhile)


class Scrub:
    """The scrubs of one database, one after the other. The writer calls `commit`; one other thread calls `piece`."""

    def __init__(self, tree: Tree, read_ahead: ReadAhead, path: object, index: int, set_hash: int) -> None:
        self._tree = tree
        self._read_ahead = read_ahead
        self._path = path
        self._lock = threading.Lock()  # held while a transaction becomes visible, or a piece begins or ends
        self._reading = threading.Lock()
        self._index = index
        self._set_hash = set_hash
        self._tally = Tally()
        self.rounds = 0

    @property
    def rows(self) -> int:
        return self._tally.rows

    def commit(self, commit: Callable[[], None], changes: Sequence[Change], index: int, set_hash: int) -> None:
        """Commit a transaction whose `changes` lead to `index` and `set_hash`. Blocking."""
        with self._lock:
            commit()
            self._index, self._set_hash = index, set_hash
            self._tally.changed(changes)

    def continue_in(self, tree: Tree, read_ahead: ReadAhead) -> None:
        """Read the next pieces from a database with equal rows. Blocks until the present piece has ended."""
        with self._reading:
            self._tree, self._read_ahead = tree, read_ahead

    def piece(self, seconds: float) -> bool:
        """Read on for so long; whether this scrub is complete. Blocking. Raises Corrupt (as `walk_rows`), OSError."""
        until = time.perf_counter() + seconds
        with self._reading, errors(self._path):
            with self._lock:
                txn, gaps = self._tree.begin()
                self._tally.begin_piece()
            with txn, self._read_ahead:
                place, rows, total = _read(copying(txn), self._tally.place, until)
                gaps.verify(self._tally.place, place or END)
        with self._lock:
            self._tally.end_piece(place or b"\xff", rows, total)
            if place is not None:
                return False
            if self._tally.set_hash != self._set_hash:
                raise wrong_set_hash(self._index, hash_bytes(self._tally.set_hash), hash_bytes(self._set_hash))
            self._tally = Tally()
            self.rounds += 1
            return True


def _read(txn: "lmdb.Transaction[bytes]", place: bytes, until: float) -> tuple[bytes | None, int, int]:
    """Read rows from `place` on. Returns the next key (None at the end), the number of rows, and their sum."""
    rows = total = 0
    for key, stored, _ in checked_rows(txn, place):
        if key[0] != Kind.LOCAL:
            total += row_hash(key, stored)
        rows += 1
        if rows % _CLOCK_EVERY == 0 and time.perf_counter() >= until:
            return key + b"\0", rows, total
    return None, rows, total


async def scrub_forever(scrub: Scrub, every_s: float, done: Callable[[], None]) -> None:
    """Scrub until cancelled, starting one each `every_s` unless the process sleeps, and call `done` after each. Raises
    DiskFailed."""
    thread = trio.CapacityLimiter(1)
    while True:
        began = trio.current_time()
        whole = False
        while not whole:
            step = trio.current_time()
            with failing_disk():
                whole = await trio.to_thread.run_sync(scrub.piece, PIECE_S, limiter=thread)
            await trio.sleep(REST * (trio.current_time() - step))
        done()
        await trio.sleep_until(began + every_s)
        await wait_awake()
