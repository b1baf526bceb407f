"""The scrub, which rereads all rows in the background, in small pieces, and verifies each row and the set hash.

The set hash is the sum of the hashes of all rows.

* A piece is one short read transaction, so a scrub that takes hours pins no page of the database and blocks no writer.
  Between pieces, the scrub sleeps `PAUSE_FACTOR` times as long as the piece took, not counting its waits for commits.
* The scrub's sum stays exact while writes continue. Each commit reports which rows it changed, and by how much each
  changed the set hash. A change is added to the sum if its key is below the position that the scrub has reached, or
  within the piece that was being read. So the final sum is the set hash of the rows as they are at the end, whenever
  each row was read.
* A long scrub continues after a restart, and still verifies the set hash. Each commit stores the position and the sum
  as a **bookmark**, in the transaction for which they are exact. If there are no commits, the bookmark goes into a
  separate file. A bookmark is valid only for the same database file, at the same index and set hash. After a continued
  scrub, the next scrub starts immediately, because the event that stopped the process may have damaged the rows below
  the bookmark.
* Any finding stops the member: a row or a page that does not match its checksum, a row that is not found by its key, or
  a sum that differs from the stored set hash.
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
from cluster.idle import wait_until_drives_in_use
from metaraft.rows import cold_pages
from metaraft.rows.checksums import SET_HASH_MODULUS, append_checksum, row_hash, verify_and_strip_checksum
from metaraft.rows.lmdb import DATA_FILE, translate_lmdb_errors
from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.schema import Kind
from metaraft.rows.tree import MAX_KEY
from metaraft.rows.verified_pages import VerifiedPages, VerifiedTree
from metaraft.rows.verified_rows import VerifyingReader
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.inspect import AppliedRow, ScrubBookmark, set_hash_mismatch_error, set_hash_to_bytes
from metaraft.storage.read_ahead import ReadAhead

PIECE_S = 0.001
"""How long the database scrub reads rows before it pauses. This covers a few hundred rows, and takes about as long as
one commit."""

PAUSE_FACTOR = 19
"""How long the scrub sleeps after each piece of work, as a multiple of the piece's duration. This limits it to a
twentieth of one core."""

BOOKMARK_INTERVAL_S = 60.0
"""The interval at which a scrub saves its progress. Shorter scrubs save none, and a crash loses at most this much
work."""

PAUSED_S_MAX = 7 * 86_400.0
"""The longest time that a member may be stopped and still resume its scrub. After that the scrub starts over, because
its first results are too old."""

BOOKMARK_FILE = "scrub"

_ROWS_PER_CLOCK_CHECK = 16  # number of rows to read between two checks of the clock

type RowChange = tuple[bytes, int]
"""The key of a changed row, and the amount by which the change altered the sum of all row hashes."""


class ScrubChecksum:
    """The running sum of row hashes in a scrub, kept exact while rows change. Does no I/O."""

    def __init__(self, position: bytes = b"", rows: int = 0, total: int = 0) -> None:
        self.position = position
        """The scrub's position: all rows below this key are included in its sum of row hashes."""
        self.rows = rows
        self._sum = total
        self._changes_during_piece: list[RowChange] | None = None

    @property
    def set_hash(self) -> int:
        """The sum of the hashes of the rows that the scrub has read so far, in their current state."""
        return self._sum % SET_HASH_MODULUS

    def set_hash_after_changes(self, changes: Sequence[RowChange]) -> int:
        """Return the sum of the hashes of the rows that the scrub has read so far, as it will be once `changes` are
        committed."""
        return (self._sum + _sum_changes_in_range(changes, b"", self.position)) % SET_HASH_MODULUS

    def begin_row_range(self) -> None:
        """Start collecting concurrent row changes, because the scrub has just begun a read transaction for its next
        range of rows."""
        self._changes_during_piece = []

    def record_row_changes(self, changes: Sequence[RowChange]) -> None:
        if self._changes_during_piece is not None:
            self._changes_during_piece += changes
        if self.position:
            self._sum = self.set_hash_after_changes(changes)

    def end_row_range(self, position: bytes, rows: int, total: int) -> None:
        """Add a range of rows that the scrub has finished reading: `rows` rows up to the key `position`, whose hashes
        summed to `total` when the read transaction began."""
        assert self._changes_during_piece is not None, "end_piece was called without begin_piece"
        self._sum += total + _sum_changes_in_range(self._changes_during_piece, self.position, position)
        self.position, self._changes_during_piece = position, None
        self.rows += rows


def _sum_changes_in_range(changes: Sequence[RowChange], start: bytes, stop: bytes) -> int:
    return sum([by for key, by in changes if start <= key < stop])


class Scrub:
    """Scrubs one database repeatedly. The writer calls `commit_and_track_changes`, and one other thread calls
    `scrub_next_rows`."""

    def __init__(self, tree: VerifiedTree, read_ahead: ReadAhead, path: Path, applied: AppliedRow) -> None:
        self._tree = tree
        self._read_ahead = read_ahead
        self._path = path
        # Held during a database commit, and while the scrub begins or ends reading a range of rows.
        self._lock = threading.Lock()
        self._reading = threading.Lock()
        self._index = applied.index
        self._set_hash = int.from_bytes(applied.set_hash)
        self._tally = ScrubChecksum()
        self._inode = self._read_inode()
        # The start of the scrub, once in wall-clock time, and once in monotonic time that excludes the member's
        # downtime.
        self._began_ms, self._began_at = 0, 0.0
        self._stored_at = time.monotonic()
        self._took_s = 0.0
        self._has_file = False
        self.rounds = 0
        self.waited_s = 0.0
        """How long the scrub has waited for commits while reading its latest range of rows. The scrub pauses after each
        range so that it does not slow clients down. The waiting delays no client, so it does not lengthen that pause.
        """
        self.is_continued = False
        """Whether the latest scrub was begun by an earlier process and resumed by this one."""
        valid = [
            one for one in (applied.bookmark, self._read_progress_file()) if one and self._is_saved_progress_valid(one)
        ]
        if bookmark := max(valid, key=lambda one: (one.began_ms, one.place), default=None):
            self._tally = ScrubChecksum(bookmark.place, bookmark.rows, int.from_bytes(bookmark.total))
            self._began_ms, self._began_at = bookmark.began_ms, time.monotonic() - bookmark.took_ms / 1000
            self.is_continued = True

    @property
    def rows(self) -> int:
        return self._tally.rows

    def estimate_duration_s(self, rows: int) -> float:
        """Estimate how long a scrub of `rows` rows takes, including its pauses. Return 0 if that is not known yet.

        The estimate is the duration of the last scrub, or else an extrapolation from the current one.
        """
        running_s = self._scrub_running_time_s()
        if self._took_s or running_s < BOOKMARK_INTERVAL_S:
            return max(self._took_s, running_s if self._took_s else 0.0)
        return running_s * max(1.0, rows / max(1, self.rows))

    def build_saved_progress(self, changes: Sequence[RowChange], index: int, set_hash: int) -> ScrubBookmark | None:
        """Return the scrub's progress, to be stored in the transaction whose row `changes` bring the database to log
        index `index` and to the checksum `set_hash`.

        Return None unless a scrub has been running long enough to save its progress.
        """
        with self._lock:
            return self._build_saved_progress_locked(changes, index, set_hash)

    def commit_and_track_changes(
        self, commit: Callable[[], None], changes: Sequence[RowChange], index: int, set_hash: int
    ) -> None:
        """Call `commit` under the scrub's lock, and add the transaction's `changes` to the scrub's running sum of row
        hashes. Blocks.

        `index` and `set_hash` are the database's log index and row checksum after the transaction.
        """
        with self._lock:
            commit()
            self._index, self._set_hash = index, set_hash
            self._tally.record_row_changes(changes)

    def switch_database(self, tree: VerifiedTree, read_ahead: ReadAhead) -> None:
        """Continue the scrub in another database file that has the same rows. Blocks until the scrub has finished its
        current range of rows."""
        with self._reading:
            self._tree, self._read_ahead = tree, read_ahead

    def scrub_next_rows(self, seconds: float) -> bool:
        """Verify the next rows for about `seconds`, and return whether the scrub is complete. Blocks; call it in a
        thread.

        Raises Corrupt if a row, a page or the checksum of all rows is wrong, and OSError if the drive fails.
        """
        self.waited_s = 0.0
        with self._reading, translate_lmdb_errors(self._path):
            self._inode = self._read_inode()  # read each time, because a compaction replaces the file
            with self._commit_lock():
                if not self._tally.position:
                    self._began_ms, self._began_at, self.is_continued = _wall_ms(), time.monotonic(), False
                self._tree.preload_roots()
                txn, pages = self._tree.begin(may_be_cold=True)
                self._tally.begin_row_range()
            with txn, self._read_ahead:
                faults = cold_pages.count_major_faults()
                position, rows, total = _verify_rows_until(
                    txn, pages, self._tally.position, time.perf_counter() + seconds
                )
                # The pages just read were not cached, so prefetch the next pages during the scrub's pause.
                if position is not None and cold_pages.count_major_faults() > faults:
                    PrefetchingReader(self._tree, txn).prefetch_leaves_from_key(position)
        with self._commit_lock():
            self._tally.end_row_range(position or b"\xff", rows, total)
            if position is None:
                self._finish_scrub()
            is_unstored = time.monotonic() >= self._stored_at + BOOKMARK_INTERVAL_S
            bookmark = self._build_saved_progress_locked((), self._index, self._set_hash) if is_unstored else None
        with suppress(OSError):  # on a full or read-only drive, only the saved progress is lost
            if bookmark is not None:
                self._has_file = True
                write_file(self._path / BOOKMARK_FILE, append_checksum(b"", msgspec.msgpack.encode(bookmark)), 0o600)
            elif position is None and self._has_file:
                self._has_file = False
                (self._path / BOOKMARK_FILE).unlink()
        return position is None

    @contextmanager
    def _commit_lock(self) -> Iterator[None]:
        began = time.monotonic()
        with self._lock:
            self.waited_s += time.monotonic() - began
            yield

    def _finish_scrub(self) -> None:
        tally, took_s = self._tally, self._scrub_running_time_s()
        self._tally = ScrubChecksum()
        if tally.set_hash != self._set_hash:
            raise set_hash_mismatch_error(
                self._index, set_hash_to_bytes(tally.set_hash), set_hash_to_bytes(self._set_hash)
            )
        self._took_s = took_s
        self.rounds += 1

    def _scrub_running_time_s(self) -> float:
        return time.monotonic() - self._began_at if self._tally.position else 0.0

    def _build_saved_progress_locked(
        self, changes: Sequence[RowChange], index: int, set_hash: int
    ) -> ScrubBookmark | None:
        tally, running_s = self._tally, self._scrub_running_time_s()
        if not tally.position or running_s < BOOKMARK_INTERVAL_S:
            return None
        self._stored_at = time.monotonic()
        sums = (
            set_hash_to_bytes(set_hash),
            tally.position,
            tally.rows,
            set_hash_to_bytes(tally.set_hash_after_changes(changes)),
        )
        return ScrubBookmark(self._inode, index, *sums, self._began_ms, int(1000 * running_s))

    def _is_saved_progress_valid(self, bookmark: ScrubBookmark) -> bool:
        """Return whether saved scrub progress is recent enough and matches this database's file and state.

        The inode is compared because a copy of a database contains the saved progress of its source.
        """
        is_recent = abs(_wall_ms() - bookmark.began_ms - bookmark.took_ms) <= 1000 * PAUSED_S_MAX
        here = self._inode, self._index, set_hash_to_bytes(self._set_hash)
        return is_recent and (bookmark.inode, bookmark.index, bookmark.set_hash) == here

    def _read_inode(self) -> int:
        with suppress(OSError):
            return (self._path / DATA_FILE).stat().st_ino
        return 0

    def _read_progress_file(self) -> ScrubBookmark | None:
        with suppress(OSError, Corrupt, *UNDECODABLE):
            stored = (self._path / BOOKMARK_FILE).read_bytes()
            self._has_file = True
            return msgspec.msgpack.decode(verify_and_strip_checksum(b"", stored), type=ScrubBookmark)
        return None


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


def _verify_rows_until(
    txn: lmdb.Transaction[memoryview], pages: VerifiedPages, position: bytes, until: float
) -> tuple[bytes | None, int, int]:
    """Verify rows from the key `position` on, until the time `until`.

    Return the next key (None at the end of the database), the number of rows, and the sum of their hashes.
    """
    rows = total = 0
    for key, value in VerifyingReader(txn, pages).scan(position, MAX_KEY):
        # LMDB's lookup detects a page that was damaged in memory, before its checksum was computed.
        if (stored := bytes(txn.get(key) or b""))[:-4] != value or not stored:
            raise Corrupt("StoreRot", f"the row {key.hex()} exists, but is not found by its key")
        if key[0] != Kind.LOCAL:
            total += row_hash(key, stored)
        rows += 1
        if rows % _ROWS_PER_CLOCK_CHECK == 0 and time.perf_counter() >= until:
            return key + b"\0", rows, total
    return None, rows, total


async def scrub_forever(scrub: Scrub, every_s: float, done: Callable[[], None]) -> None:
    """Start a database scrub every `every_s` seconds until cancelled, and call `done` after each. No scrub starts while
    the process is idle and leaves its drives unused.

    Raises DiskFailed if the scrub finds damage or the drive fails.
    """
    thread = trio.CapacityLimiter(1)
    while True:
        began = trio.current_time()
        is_complete = False
        while not is_complete:
            step = trio.current_time()
            with translate_disk_errors():
                is_complete = await trio.to_thread.run_sync(scrub.scrub_next_rows, PIECE_S, limiter=thread)
            await trio.sleep(PAUSE_FACTOR * max(0.0, trio.current_time() - step - scrub.waited_s))
        done()
        if not scrub.is_continued:
            await trio.sleep_until(began + every_s)
            await wait_until_drives_in_use()
