"""The scrub: reads all rows again in the background, in small pieces, and verifies each row and the set hash of all.

* A piece is one short read transaction, so a scrub that takes hours pins no page of the database and blocks no writer.
  Between pieces it sleeps `REST` times as long as the piece took, without its waits for commits.
* The sum stays exact while writes go on. Each commit reports the rows that it changed and by how much the set hash; a
  change below the place that the scrub has reached is added to its sum, and so is one up to the end of the piece that
  was being read. So at the end the sum is the set hash of the rows as they are then, whenever each was read.
* A long scrub continues after a restart, and still proves the set hash. Each commit stores the place and the sum as a
  **bookmark**, in the transaction for which they are exact. Without commits the bookmark goes into a file of its own.
  A bookmark counts only in the same file, at the same index and set hash. The next scrub follows a continued scrub at
  once, because the event that ended the process may have damaged the rows below the place.
* Each finding ends the member: a row that does not match its checksum, a row that is not found by its key, a damaged
  page, or a sum that differs from the stored set hash. Only the last reveals a page that has an earlier content.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import lmdb
import msgspec
import trio

from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Corrupt
from cluster.idle import wait_awake
from metaraft.rows import cold_pages
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash, seal, unseal
from metaraft.rows.lmdb import DATA_FILE, checked_rows, errors
from metaraft.rows.ordered_rows import OrderedRows
from metaraft.rows.schema import Kind
from metaraft.rows.thread_reader import copying
from metaraft.rows.tree import END, Tree
from metaraft.storage.applier import failing_disk
from metaraft.storage.inspect import Applied, Bookmark, hash_bytes, wrong_set_hash
from metaraft.storage.read_ahead import ReadAhead

PIECE_S = 0.001
"""Duration of a piece: some hundred rows, about as long as one commit."""

REST = 19
"""The sleep after a piece, as a multiple of its duration: a twentieth of one core."""

LONG_S = 60.0
"""A scrub has a bookmark once it has run this long, and a crash loses at most this much of it."""

PAUSED_S_MAX = 7 * 86_400.0
"""A scrub begins again if its member was stopped for longer, because its first findings are too old then."""

BOOKMARK_FILE = "scrub"

_CLOCK_EVERY = 16  # rows between readings of the clock

type Change = tuple[bytes, int]
"""Key of a changed row, and by how much the set hash changed."""


class Tally:
    """The sum of a scrub while rows change. Pure."""

    def __init__(self, place: bytes = b"", rows: int = 0, total: int = 0) -> None:
        self.place = place
        """All rows below this key are counted."""
        self.rows = rows
        self._sum = total
        self._meanwhile: list[Change] | None = None

    @property
    def set_hash(self) -> int:
        """Of the counted rows, as they are now."""
        return self._sum % SET_HASH_MODULUS

    def set_hash_after(self, changes: Sequence[Change]) -> int:
        """Of the counted rows, once these changes are committed."""
        return (self._sum + _sum_within(changes, b"", self.place)) % SET_HASH_MODULUS

    def begin_piece(self) -> None:
        """A read transaction begins, which sees the rows as they are now."""
        self._meanwhile = []

    def changed(self, changes: Sequence[Change]) -> None:
        if self._meanwhile is not None:
            self._meanwhile += changes
        if self.place:
            self._sum = self.set_hash_after(changes)

    def end_piece(self, place: bytes, rows: int, total: int) -> None:
        """The transaction has read `rows` rows up to `place`, whose sum was `total` when it began."""
        assert self._meanwhile is not None, "only a piece that was begun can end"
        self._sum += total + _sum_within(self._meanwhile, self.place, place)
        self.place, self._meanwhile = place, None
        self.rows += rows


def _sum_within(changes: Sequence[Change], start: bytes, stop: bytes) -> int:
    return sum([by for key, by in changes if start <= key < stop])


class Scrub:
    """The scrubs of one database, one after the other. The writer calls `commit`; one other thread calls `piece`."""

    def __init__(self, tree: Tree, read_ahead: ReadAhead, path: Path, applied: Applied) -> None:
        self._tree = tree
        self._read_ahead = read_ahead
        self._path = path
        self._lock = threading.Lock()  # held while a transaction becomes visible, or a piece begins or ends
        self._reading = threading.Lock()
        self._index = applied.index
        self._set_hash = int.from_bytes(applied.set_hash)
        self._tally = Tally()
        self._inode = self._read_inode()
        self._began_ms, self._began_at = 0, 0.0  # by the wall clock; by the monotonic clock, less the time stopped
        self._stored_at = time.monotonic()
        self._took_s = 0.0
        self._has_file = False
        self.rounds = 0
        self.waited_s = 0.0
        """How long the latest piece has waited for commits. That costs no client anything, so it earns no rest."""
        self.is_continued = False
        """Whether an earlier process has begun the latest scrub."""
        valid = [one for one in (applied.bookmark, self._read_file()) if one and self._is_valid(one)]
        if bookmark := max(valid, key=lambda one: (one.began_ms, one.place), default=None):
            self._tally = Tally(bookmark.place, bookmark.rows, int.from_bytes(bookmark.total))
            self._began_ms, self._began_at = bookmark.began_ms, time.monotonic() - bookmark.took_ms / 1000
            self.is_continued = True

    @property
    def rows(self) -> int:
        return self._tally.rows

    def duration_s(self, rows: int) -> float:
        """How long a scrub of this many rows takes with its rests: as the last one, or else as the present one
        suggests. It is 0 while that is not known."""
        running_s = self._running_s()
        if self._took_s or running_s < LONG_S:
            return max(self._took_s, running_s if self._took_s else 0.0)
        return running_s * max(1.0, rows / max(1, self.rows))

    def bookmark(self, changes: Sequence[Change], index: int, set_hash: int) -> Bookmark | None:
        """The bookmark for a transaction whose `changes` lead to `index` and `set_hash`; None unless a long scrub is
        running."""
        with self._lock:
            return self._bookmark(changes, index, set_hash)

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
        """Read on for this long; whether this scrub is complete. Blocking. Raises Corrupt (as `walk_rows`), OSError."""
        self.waited_s = 0.0
        with self._reading, errors(self._path):
            self._inode = self._read_inode()  # compaction replaces the file
            with self._between_commits():
                if not self._tally.place:
                    self._began_ms, self._began_at, self.is_continued = _wall_ms(), time.monotonic(), False
                txn, gaps = self._tree.begin()
                self._tally.begin_piece()
            with txn, self._read_ahead:
                faults = cold_pages.major_faults()
                place, rows, total = _read(copying(txn), self._tally.place, time.perf_counter() + seconds)
                gaps.verify(self._tally.place, place or END)
                if place is not None and cold_pages.major_faults() > faults:  # the drive reads during the rest
                    OrderedRows(self._tree, txn).request_from(place)
        with self._between_commits():
            self._tally.end_piece(place or b"\xff", rows, total)
            if place is None:
                self._end()
            is_unstored = time.monotonic() >= self._stored_at + LONG_S
            bookmark = self._bookmark((), self._index, self._set_hash) if is_unstored else None
        with suppress(OSError):  # a full or read-only drive only costs the progress
            if bookmark is not None:
                self._has_file = True
                write_file(self._path / BOOKMARK_FILE, seal(b"", msgspec.msgpack.encode(bookmark)), 0o600)
            elif place is None and self._has_file:
                self._has_file = False
                (self._path / BOOKMARK_FILE).unlink()
        return place is None

    @contextmanager
    def _between_commits(self) -> Iterator[None]:
        began = time.monotonic()
        with self._lock:
            self.waited_s += time.monotonic() - began
            yield

    def _end(self) -> None:
        tally, took_s = self._tally, self._running_s()
        self._tally = Tally()
        if tally.set_hash != self._set_hash:
            raise wrong_set_hash(self._index, hash_bytes(tally.set_hash), hash_bytes(self._set_hash))
        self._took_s = took_s
        self.rounds += 1

    def _running_s(self) -> float:
        return time.monotonic() - self._began_at if self._tally.place else 0.0

    def _bookmark(self, changes: Sequence[Change], index: int, set_hash: int) -> Bookmark | None:
        tally, running_s = self._tally, self._running_s()
        if not tally.place or running_s < LONG_S:
            return None
        self._stored_at = time.monotonic()
        sums = hash_bytes(set_hash), tally.place, tally.rows, hash_bytes(tally.set_hash_after(changes))
        return Bookmark(self._inode, index, *sums, self._began_ms, int(1000 * running_s))

    def _is_valid(self, bookmark: Bookmark) -> bool:
        """A copy of the database has the bookmark of its source, but another inode."""
        is_recent = _wall_ms() - bookmark.began_ms - bookmark.took_ms <= 1000 * PAUSED_S_MAX
        here = self._inode, self._index, hash_bytes(self._set_hash)
        return is_recent and (bookmark.inode, bookmark.index, bookmark.set_hash) == here

    def _read_inode(self) -> int:
        with suppress(OSError):
            return (self._path / DATA_FILE).stat().st_ino
        return 0

    def _read_file(self) -> Bookmark | None:
        with suppress(OSError, Corrupt, *UNDECODABLE):
            stored = (self._path / BOOKMARK_FILE).read_bytes()
            self._has_file = True
            return msgspec.msgpack.decode(unseal(b"", stored), type=Bookmark)
        return None


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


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
            await trio.sleep(REST * max(0.0, trio.current_time() - step - scrub.waited_s))
        done()
        if not scrub.is_continued:
            await trio.sleep_until(began + every_s)
            await wait_awake()
