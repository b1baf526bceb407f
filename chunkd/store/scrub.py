"""Verifies all replicas of a disk in the background, each once every `timings.chunk_scrub_s`.

`chunkd.verifier` runs the steps within the disk's budget, and `chunkd.store.scrub_pace` decides when a step is due.
Each pack is read from its start to its end. The packs are processed from newest to oldest, so that new puts cannot keep
a scrub from finishing. Chunk files are processed in the order of their ids, or on a hard drive in the order of
`chunkd.store.drive_order`. Packs and files advance at the same relative pace, which evens out the load, because a file
has more bytes than a packed chunk.

A scrub resumes where the previous process stopped. The position is stored in the file `scrub`, which may be lost.
The file also has the date up to which the scrub has kept its schedule. So a start makes up for the work that was
postponed, and for the time that the server was off. A wrong clock costs at most one additional scrub.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import msgspec
from msgspec.structs import replace

from chunkd.protocol.messages import Verdict
from chunkd.store.drive_order import FilePosition, files_in_drive_order, locate_file
from chunkd.store.layout import SCRUB, Layout
from chunkd.store.pack_format import Record
from chunkd.store.scrub_pace import ScrubPace
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.errors import UNDECODABLE
from cluster.log import get_logger
from cluster.twin_files import decode_checksummed_line, encode_checksummed_line
from cluster.wall_clock import EARLIEST_S, is_synchronized_time

PAGE_CHUNKS = 1000
SAVE_INTERVAL_S = 60.0
STEP_WAIT_S_MAX = 60.0
"""Longest wait between two scrub steps. It is limited because new chunks may arrive during the wait."""

TURN_S = 0.05
"""Length of one time slice of verification. After this time, the slice ends as soon as the current replica has been
verified."""

STEP_WAIT_S_MIN = 5.0
"""Shortest wait between the steps of a scrub that is on schedule, so that the disk reads neighbouring replicas
together."""

YIELD_SHARE = 0.05
"""The scrub pauses during a repair, until it is behind schedule by this fraction of its interval (17 hours of 14
days)."""

POSTPONED_SHARE = 1 / 12
"""The scrub does not wake a sleeping drive until it is behind schedule by this fraction of its interval (28 hours of 14
days, so it runs each midnight)."""

_log = get_logger("chunkd")


class ScrubPosition(msgspec.Struct, frozen=True):
    """The last chunk file and the last record that were verified. `done_ms` is the end of the last complete scrub, in
    milliseconds since 1970. All replicas that were due by the date `on_time_ms` have been verified.

    In drive order, `file` replaces `space` and `chunk_id`, and `files` counts the verified files. `origin` is the
    position of the disk's format file, which changes if the disk is copied to another drive.
    """

    space: int = 0
    chunk_id: bytes = b""
    done_ms: int = 0
    pack: int | None = None
    offset: int = 0
    file: FilePosition | None = None
    files: int = 0
    origin: tuple[int, int] = (0, 0)
    on_time_ms: int = 0


class Scrub:
    """Verifies all replicas of one disk periodically, in small steps. Its methods block."""

    def __init__(
        self,
        store: Store,
        verify: Callable[[ChunkName], Verdict],
        directory: Path,
        interval_s: float,
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._store = store
        self._verify = verify
        self._file = directory / SCRUB
        self._interval_s = max(1.0, interval_s)
        self._clock = clock
        self._saved_at = clock()
        self.pace = ScrubPace(self._interval_s, clock())
        self._names: deque[ChunkName | Record | FilePosition | None] = deque()  # None stands for work without a replica
        self._layout = Layout(directory)
        self._ordered_files: Iterator[FilePosition | None] | None = None
        self._is_listing_files = False
        self._bad = 0
        self._position = ScrubPosition()
        with suppress(OSError, *UNDECODABLE):
            content = self._file.read_bytes()
            # Earlier releases wrote no trailing newline.
            text = content if content.endswith(b"}") else decode_checksummed_line(content)
            self._position = msgspec.json.decode(text, type=ScrubPosition)
        self._origin = locate_file(self._layout.format)
        if self._position.origin != self._origin:
            self._position = replace(self._position, file=None, files=0)
        self._wall = wall
        # The date that the schedule has reached, minus `clock`.
        self._offset_s = (self._position.on_time_ms / 1000 or wall()) - clock()
        self._is_save_due = True

    @property
    def done_ms(self) -> int:
        """When the last complete scrub ended, in milliseconds since 1970, or 0 if none has or if a wrong clock has
        dated it in the future."""
        done_ms = self._position.done_ms
        return done_ms if done_ms <= 1000 * (self._wall() + STEP_WAIT_S_MAX) else 0

    @property
    def progress(self) -> float:
        """The progress of the current scrub of the disk's replicas, from 0 to 1."""
        packed = min(1.0, self._store.packs.table.count / max(1, self._store.count))
        return packed * self._pack_progress() + (1 - packed) * self._file_progress()

    def _pack_progress(self) -> float:
        position = self._position
        return 0.0 if position.pack is None else self._store.packs.scrub_progress_at(position.pack, position.offset)

    def _file_progress(self) -> float:
        """Return the fraction of the chunk files scrubbed so far. The last id gives an estimate, since ids are
        uniformly distributed."""
        if files := self._position.files:
            return files / max(files, self._store.count - self._store.packs.table.count)
        return int.from_bytes(self._position.chunk_id[:4].ljust(4, b"\0")) / 2**32

    def step(self, is_repairing: bool = False) -> float:
        """Verify the replicas that are due, for at most one time slice. Return the seconds to wait before the next
        step.

        Raises Unavailable.
        """
        pace, began = self.pace, self._clock()
        self._advance_schedule(began)
        gather_s = min(STEP_WAIT_S_MIN, self._interval_s / 100)
        if is_repairing and pace.seconds_behind_schedule < YIELD_SHARE * self._interval_s:
            return gather_s
        while pace.seconds_behind_schedule >= 0:
            if not self._names and not self._queue_next_chunks():
                return min(STEP_WAIT_S_MAX, self._interval_s / 4)
            self._verify_next_replica()
            if self._clock() >= began + TURN_S:
                return 0.0
        if self._is_save_due:
            self._is_save_due = False
            self.save()
        return min(max(-pace.seconds_behind_schedule, gather_s), STEP_WAIT_S_MAX)

    def postpone(self) -> bool:
        """Postpone the verification of the replicas that are due until a later scrub step. Return False if the scrub is
        too far behind schedule for that. Does not block."""
        self._advance_schedule(self._clock())
        if may_wait := self.pace.seconds_behind_schedule < POSTPONED_SHARE * self._interval_s:
            self.pace.reset_rate_measurement()
        self._is_save_due = True
        return may_wait

    def _advance_schedule(self, now: float) -> None:
        """Advance the schedule to `now`, and by the time that only the wall clock has seen."""
        wall_s = self._wall()
        missed_s = 0.0 if self._store.is_loading else wall_s - now - self._offset_s
        # A clock that is behind is waited for, unless it shows that the schedule's date was wrong.
        is_far_ahead = missed_s < -self._interval_s and wall_s >= EARLIEST_S
        if missed_s > 1 or is_far_ahead or (missed_s < -1 and is_synchronized_time(wall_s)):
            self._offset_s += missed_s
            self._is_save_due = True
        self.pace.advance(now, self._store.count, missed_s if missed_s > 1 else 0.0)

    def _verify_next_replica(self) -> None:
        if (following := self._names[0]) is None:
            self._names.popleft()
            return
        if isinstance(following, Record):
            name, position = following.name, replace(self._position, pack=following.pack, offset=following.offset)
        elif isinstance(following, FilePosition):
            name = following.space, following.chunk_id
            position = replace(self._position, file=following, files=self._position.files + 1, origin=self._origin)
        else:
            name, position = following, replace(self._position, space=following[0], chunk_id=following[1])
        self._bad += self._verify(name) == "bad"
        self._names.popleft()
        self._position = position
        self.pace.record_verified_replicas(1)
        if self._clock() > self._saved_at + SAVE_INTERVAL_S:
            self.save()

    def save(self) -> None:
        """Save the scrub position. If it is lost, some replicas are merely verified again."""
        self._saved_at = self._clock()
        on_time_s = self.pace.on_time_until + self._offset_s
        self._position = replace(self._position, on_time_ms=int(1000 * on_time_s))
        fresh = self._file.with_name(f"{SCRUB}.new")
        with suppress(OSError):
            fresh.write_bytes(encode_checksummed_line(msgspec.json.encode(self._position)))
            fresh.replace(self._file)

    def _queue_next_chunks(self) -> bool:
        """Queue the next chunks to verify, starting a new scrub after the last chunk. Return False if the disk has no
        chunks."""
        if self._is_listing_files and (files := self._next_files_to_scrub()):
            self._names.extend(files)
        elif self._pack_progress() <= self._file_progress():
            self._names.extend(self._next_pack_records_to_scrub() or self._next_files_to_scrub())
        else:
            self._names.extend(self._next_files_to_scrub() or self._next_pack_records_to_scrub())
        if self._names:
            self._is_listing_files = self._names == deque([None])
            return True
        self._ordered_files = None
        if self._position.chunk_id or self._position.file or self._position.pack is not None:
            _log.info("scrub_done", corrupt=self._bad)
            self._position, self._bad = ScrubPosition(done_ms=int(self._wall() * 1000)), 0
            return self._queue_next_chunks()
        return False

    def _next_pack_records_to_scrub(self) -> list[Record]:
        return self._store.packs.next_records_to_scrub(self._position.pack, self._position.offset)

    def _next_files_to_scrub(self) -> list[ChunkName] | list[FilePosition | None]:
        # A file system that reports no offsets may also change its inode numbers, so a restart could skip files.
        may_use_drive_order = self._origin[1] and self._store.count and not self._position.chunk_id
        if may_use_drive_order and (self._position.file or self._store.is_on_hard_drive):
            if self._ordered_files is None:
                self._ordered_files = files_in_drive_order(self._layout, self._position.file)
            try:
                return self._take_ordered_files(self._ordered_files)
            except OSError:  # for example on a full drive
                self._ordered_files, self._position = None, replace(self._position, file=None, files=0)
        return self._next_files_by_id()

    @staticmethod
    def _take_ordered_files(files: Iterator[FilePosition | None]) -> list[FilePosition | None]:
        """Return the next files up to the next piece of other work, which may need a seek."""
        taken = []
        for file in islice(files, PAGE_CHUNKS):
            taken.append(file)
            if file is None:
                break
        return taken

    def _next_files_by_id(self) -> list[ChunkName]:
        for space in self._store.spaces() if self._store.count or self._store.is_loading else ():
            after = self._position.chunk_id if space == self._position.space else b""
            if space >= self._position.space and (ids := self._store.list_file_page(space, after, PAGE_CHUNKS)):
                return [(space, chunk_id) for chunk_id in ids]
        return []
