"""The journal of a member: Raft's log, term and vote, durable before any message that depends on them is sent.

`add`, `truncate_from` and `set_term` only change memory. `sync` makes all pending changes durable with one write and
one fdatasync. It blocks, so it belongs in a worker thread; changes made during a sync are written by the next one. A
failed disk operation is never retried: the journal has then failed for good, and every later call raises
`JournalFailed`.

Memory holds a description of each segment, the newest entries up to `limits.journal_cache_bytes`, and what is not
synced yet. Older entries are read from their segments (`segment_reader`). `records` has the format, `segments` the
files.

All methods are thread-safe. `_state` guards memory. It is never held during a write or sync, but it is while older
entries are read from their segments. `_io` is held by the one call that writes.

Source: Ongaro, 'Consensus: Bridging Theory and Practice', 3.8 and 5.1; 'Can Applications Recover from fsync Failures?'
(ATC 2020) for never retrying an fsync.
"""

import errno
import threading
from bisect import bisect_right
from contextlib import suppress
from pathlib import Path
from typing import NoReturn, Self

import msgspec

from cluster.disk import Disk, ReadingDisk, sync_and_uncache, write_all
from cluster.errors import Refused
from cluster.limits import GIB, KIB, Limits
from cluster.memory import memory_budget
from metaraft.journal.entry_cache import EntryCache
from metaraft.journal.index import LogIndex
from metaraft.journal.preallocation import Preallocation
from metaraft.journal.records import DATA_BYTES_MAX, RECORD_BYTES, RecordKind, Run
from metaraft.journal.segment_reader import SegmentReader
from metaraft.journal.segments import (
    ALLOCATE_BYTES,
    Owner,
    Recovered,
    Segment,
    begin_segment,
    can_create,
    first_records,
    head_vote,
    preallocate,
    read_incarnation,
    recover,
    replay_all,
    seal,
    segment_path,
    sequences,
    verify_sealed,
    vote_field,
    write_segment,
)
from metaraft.raft.log import Entry

__all__ = ["Entry", "Journal", "JournalFailed"]

type Data = bytes
"""`bytes`, which the property `Journal.bytes` hides."""

_LOCK_NAME = "lock"
_PADDED_BYTES = 256 * KIB  # as long to write as some syncs of a small batch take
_PENDING_BYTES_MAX = 2 * GIB  # a record's distance from the start of its batch has 32 bits


class JournalFailed(OSError):
    """A disk operation failed: pending changes may or may not be durable, and nothing more can be written."""


class _Batch(msgspec.Struct, frozen=True):
    """What one sync writes: `pieces` at `position` of `segment`, and then its successor if the segment is full."""

    segment: Segment
    position: int
    pieces: list[bytes]
    changes: int
    successor: tuple[Segment, bytes] | None


class Journal:
    """One member's journal. `create` makes it once; `open` locks it for this process until `close`."""

    @classmethod
    def create(cls, directory: Path, *, cluster_id: str, slot: int, incarnation: str, disk: Disk | None = None) -> None:
        """Create the journal of a new member, durably: entry 1 of term 0, no vote. Blocking.

        Raises Refused (JournalExists, JournalInUse), OSError. May be repeated after an interruption.
        """
        disk = disk or Disk()
        disk.make_directory(directory)
        lock = _take_lock(disk, directory)
        try:
            if sequences(disk, directory):
                raise Refused("JournalExists", f"{directory} already has a journal; a new one would forget its votes")
            owner = Owner(cluster_id, slot, incarnation)
            segment, data = begin_segment(disk, directory, owner, LogIndex(0, 1), previous_end=0, head=first_records)
            fd, _, _ = write_segment(disk, segment.path, iter((data,)), 0)
            disk.close(fd)
            disk.sync_directory(directory.parent)
        finally:
            disk.close(lock)

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        cluster_id: str,
        slot: int,
        limits: Limits,
        incarnation: str | None = None,
        disk: Disk | None = None,
        skim: bool = False,
    ) -> Self:
        """Recover the journal; all of its content is then durable. Blocking. `incarnation`: the expected one, if known.
        With `skim` the records of sealed segments are not read; the caller checks those it needs with `verify_from`.

        Raises Refused (NoJournal, ForeignJournal, JournalFormat, JournalInUse), Corrupt (JournalRot: synced records are
        lost, and the member must not start), JournalFailed.
        """
        disk = disk or Disk()
        try:
            lock = _take_lock(disk, directory)
        except FileNotFoundError as error:
            raise Refused("NoJournal", f"there is no folder {directory}") from error
        try:
            owner = Owner(cluster_id, slot, incarnation or read_incarnation(disk, directory))
            recovered = recover(disk, directory, owner, min(ALLOCATE_BYTES, limits.journal_segment_bytes), skim=skim)
            return cls(disk, directory, owner, limits, recovered, lock)
        except OSError as error:
            disk.close(lock)
            raise JournalFailed(error.errno, f"journal {directory} could not be opened: {error}") from error
        except BaseException:
            disk.close(lock)
            raise

    @classmethod
    def open_read_only(cls, directory: Path, *, cluster_id: str, slot: int, limits: Limits) -> Self:
        """Skim what the drive has, without the lock; the journal must not be changed. Raises as `open`; OSError."""
        disk = ReadingDisk()
        for newest in sequences(disk, directory)[-1:]:
            with suppress(OSError):
                sync_and_uncache(segment_path(directory, newest))
        owner = Owner(cluster_id, slot, read_incarnation(disk, directory))
        found = replay_all(disk, directory, owner, skim=True)
        return cls(disk, directory, owner, limits, found, disk.open(directory))

    def __init__(
        self, disk: Disk, directory: Path, owner: Owner, limits: Limits, recovered: Recovered, lock: int
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._owner = owner
        self._limits = limits
        self._piece_bytes = min(ALLOCATE_BYTES, limits.journal_segment_bytes)
        self._lock = lock
        self._state = threading.Lock()
        self._io = threading.Lock()
        self._failed: OSError | None = None
        self._term = recovered.term
        self._voted_for = recovered.voted_for
        self._index = recovered.index
        self._cache = EntryCache(memory_budget.journal_cache_bytes(limits))
        self._segments = {segment.header.sequence: segment for segment in recovered.segments}
        self._active = recovered.segments[-1]
        self._tail = self._active.end  # position of the next record in the active segment
        self._synced = self._tail  # start of the pending batch; all below is synced when it is written
        self._pending: list[Data] = []
        self._changes = self._durable_changes = 0
        self._durable_index = self._taken_index = self._index.next_index - 1
        self._cache.set_durable(self._durable_index)
        self._marked = True  # nothing was written since the last mark
        self._reader = SegmentReader(disk, self._index, self._segments)
        self.pads = False
        """Whether zeros are written ahead of the records. A sync of blocks that were written before changes no metadata
        of the file system, and takes half as long (measured on ext4). Not for one that is copy-on-write."""

    # Reading

    @property
    def incarnation(self) -> str:
        """Incarnation of the member, set when the journal was created."""
        return self._owner.incarnation

    @property
    def term(self) -> int:
        """The current term, possibly not durable yet."""
        return self._term

    @property
    def voted_for(self) -> int | None:
        """The slot that this member voted for in the current term."""
        return self._voted_for

    @property
    def first_index(self) -> int:
        """Index of the oldest entry; the log is never empty."""
        return self._index.first_index

    @property
    def last_index(self) -> int:
        """Index of the newest entry."""
        return self._index.next_index - 1

    @property
    def last_term(self) -> int:
        """Term of the newest entry."""
        return self._index.last_term

    @property
    def preallocated(self) -> Preallocation:
        """Preallocated space after the last record. Unreliable during a sync that begins a segment."""
        return Preallocation(self._active.allocated - self._tail, self._piece_bytes)

    @property
    def dirty(self) -> bool:
        """Whether changes are not known to be durable; a running sync does not count yet."""
        return self._changes != self._durable_changes

    @property
    def bytes(self) -> int:
        """Size of all segments, including void records."""
        with self._state:
            return self._end_offset - self._segments[self._sequences[0]].offset

    def bytes_from(self, index: int) -> int:
        """The size that the journal would have after a `cut` below `index`."""
        with self._state:
            return self._end_offset - self._segments[self._sequence_of(index)].offset

    def bytes_after(self, index: int) -> int:
        """An estimate of the size of the entries after `index`, which takes the entries of a run to be equally long."""
        with self._state:
            if (first := max(index + 1, self.first_index)) > self.last_index:
                return 0
            run, stop = self._index.locate(first)
            end = self._offset_of(self._index.locate(stop)[0]) if stop <= self.last_index else self._end_offset
            return self._end_offset - end + (end - self._offset_of(run)) * (stop - first) // (stop - run.first)

    def tail_from(self, bytes_min: int) -> int:
        """The index to `cut` below to keep the newest whole segments with `bytes_min` in total."""
        with self._state:
            kept = self._sequences
            count = bisect_right(kept, self._end_offset - bytes_min, key=lambda one: self._segments[one].offset)
            return self._index.first_from(kept[max(0, count - 1)])

    def verify_from(self, index: int) -> None:
        """Read the sealed segments that have entries from `index` on. Blocking. Raises Corrupt (JournalRot),
        JournalFailed."""
        with self._io, self._state:
            try:
                for sequence in range(self._sequence_of(index), self._index.sequence):
                    verify_sealed(self._disk, self._segments[sequence])
            except OSError as error:
                self._fail(error)

    @property
    def _sequences(self) -> range:
        return range(self._index.sequence + 1 - len(self._segments), self._index.sequence + 1)

    @property
    def _end_offset(self) -> int:
        return self._active.offset + self._tail

    def _offset_of(self, run: Run) -> int:
        return self._segments[run.sequence].offset + run.position

    def _sequence_of(self, index: int) -> int:
        """The segment that has this entry, or else the nearest entry of the log."""
        return self._index.locate(max(self.first_index, min(index, self.last_index)))[0].sequence

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None if it is not in the log."""
        with self._state:
            return self._index.term_at(index)

    def membership_changes(self, start: int) -> list[Entry]:
        """The entries from `start` on that change the membership. Reads no others. Raises as `entries`."""
        with self._state:
            indexes = [index for index in self._index.membership_changes if index >= start]
        return [self.entry(index) for index in indexes]

    def entry(self, index: int) -> Entry:
        """One entry. IndexError if it is not in the log; Corrupt (JournalRot), JournalFailed for one read from disk."""
        return self.entries(index, index + 1, 0)[0]

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        """Entries from `start` to `stop - 1` or the last one, with at most `bytes_max` of memory, but at least one.

        IndexError if `start` is not in the log; Corrupt (JournalRot), JournalFailed for entries read from disk.
        """
        found: list[Entry] = []
        with self._state:
            self._check()
            stop = min(stop, self._index.next_index)
            if not self._index.first_index <= start < stop:
                raise IndexError(f"entries {start} to {stop - 1}: the log is {self.first_index} to {self.last_index}")
            budget, index = bytes_max, start
            while index < stop:
                entry = self._cache.get(index)
                for next_entry in (entry,) if entry is not None else self._read_older(index, stop, budget):
                    budget -= len(next_entry.data) + EntryCache.OVERHEAD_BYTES
                    if budget < 0 and found:
                        return found
                    found.append(next_entry)
                index = start + len(found)
        return found

    def _read_older(self, index: int, stop: int, budget: int) -> list[Entry]:
        try:
            return self._reader.read(index, stop, budget)
        except OSError as error:
            self._fail(error)

    # Changes in memory

    def add(self, index: int, term: int, data: Data) -> None:
        """Append the next entry. AssertionError if it does not follow the last one."""
        assert len(data) <= DATA_BYTES_MAX
        with self._state:
            assert index == self._index.next_index, f"entry {index} does not follow {self._index.next_index - 1}"
            assert term >= self._index.last_term, f"entry {index}: term {term} follows {self._index.last_term}"
            self._index.append(index, term, self._record(RecordKind.ENTRY, index, term, data), data)
            self._cache.append(Entry(index, term, data))

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on; AssertionError for the first entry of the log."""
        with self._state:
            assert self._index.first_index < index, f"entry {index} or one before it is committed and cannot be removed"
            if index >= self._index.next_index:
                return
            self._record(RecordKind.TRUNCATE, index, 0)
            self._index.truncate_from(index)
            self._cache.truncate_from(index)
            self._durable_index = min(self._durable_index, index - 1)
            self._taken_index = min(self._taken_index, index - 1)

    def reset(self, index: int, term: int) -> None:
        """Remove all entries and restart the log with entry `index`, whose data is empty and which, like every first
        entry, counts as committed. Term and vote stay.

        For a database that contains all entries up to `index`. Raises Refused (NotBeyondLog) unless `index` is beyond
        the last entry: a member never forgets what it has acknowledged.
        """
        with self._state:
            if index < self._index.next_index:
                raise Refused(
                    "NotBeyondLog", f"the log ends with entry {self.last_index} and cannot restart at {index}"
                )
            position = self._record(RecordKind.RESET, index, term)
            self._index.reset(index, term, position)
            self._cache.reset(Entry(index, term, b""))

    def set_term(self, term: int, voted_for: int | None) -> None:
        """Set term and vote. AssertionError if the term decreases, or the vote of a term changes."""
        with self._state:
            if (term, voted_for) == (self._term, self._voted_for):
                return
            assert term > self._term or (term == self._term and self._voted_for is None), (
                f"term {term}, vote {voted_for} cannot follow term {self._term}, vote {self._voted_for}"
            )
            self._record(RecordKind.VOTE, vote_field(voted_for), term)
            self._term, self._voted_for = term, voted_for

    def _record(self, kind: RecordKind, index: int, term: int, data: Data = b"") -> int:
        """Add a record to the pending batch; returns its position."""
        self._check()
        position = self._tail
        assert position - self._synced < _PENDING_BYTES_MAX, "too many bytes were added without a sync"
        self._pending.append(self._active.codec.encode(kind, position, self._synced, index, term, data))
        if data:
            self._pending.append(data)
        self._tail = position + RECORD_BYTES + len(data)
        if kind != RecordKind.MARK:
            self._changes += 1
        return position

    # Writing to disk

    def sync(self) -> None:
        """Make all changes before the call durable. Blocking. Raises JournalFailed."""
        with self._io:
            ends_segment = bool(self._pending) and self._can_begin_successor(self._tail)
            with self._state:
                self._check()
                batch = self._take_batch(ends_segment=ends_segment)
            if batch is not None:
                self._complete(batch)

    def mark_idle(self) -> None:
        """Write and sync a mark, which proves that the last batch was durable, unless there are new changes. Blocking.

        Without it, corruption in the last batch cannot be distinguished from a torn tail. Raises JournalFailed.
        """
        with self._io:
            is_due = not (self._pending or self._marked)
            ends_segment = is_due and self._can_begin_successor(self._tail + RECORD_BYTES)
            with self._state:
                self._check()
                if self._pending or self._marked:
                    return
                self._record(RecordKind.MARK, 0, 0)
                batch = self._take_batch(ends_segment=ends_segment)
                self._marked = True
            if batch is not None:
                self._complete(batch)

    def preallocate(self, bytes_min: int = 0) -> bool:
        """Preallocate space (see `preallocated`), at least `bytes_min`; returns whether that much is available.
        Blocking.

        Raises JournalFailed, but not for a full disk, since nothing is written."""
        with self._io:
            with self._state:
                self._check()
                segment, room = self._active, self.preallocated
            lacking = bytes_min - room.left
            if lacking <= 0 and not room.wanted:
                return True
            try:
                return preallocate(self._disk, segment, max(lacking, room.piece)) or lacking <= 0
            except OSError as error:
                self._fail(error)

    def cut(self, below_index: int, segments_max: int | None = None) -> bool:
        """Delete the oldest segments that only have entries below `below_index`, at most `segments_max`; returns
        whether more can be deleted. The last entry always stays. Blocking.

        An interruption anywhere loses nothing of term, vote and truncations. Raises JournalFailed.
        """
        with self._io:
            with self._state:
                self._check()
                if self._durable_index < self.first_index:  # a reset is not synced yet
                    return False
                droppable = range(self._sequences[0], self._sequence_of(min(below_index, self._durable_index)))
                dropped = [self._segments.pop(sequence) for sequence in droppable[:segments_max]]
                self._index.drop_below(self._sequences[0])
                self._cache.truncate_below(self._index.first_index)
                self._reader.close_dropped()
            try:
                for segment in dropped:  # in order: a gap would look like a lost segment
                    self._disk.unlink(segment.path)
                    self._disk.sync_directory(self._directory)
            except OSError as error:
                self._fail(error)
        return len(dropped) < len(droppable)

    def close(self) -> None:
        """Close the journal. Pending changes are lost, as in a crash; later calls raise JournalFailed."""
        with self._io, self._state:
            if self._lock < 0:
                return
            self._failed = self._failed or OSError(errno.EBADF, "it is closed")
            self._reader.close()
            for segment in self._segments.values():
                if segment.fd is not None:
                    self._disk.close(segment.fd)
            self._disk.close(self._lock)
            self._lock = -1

    def _complete(self, batch: _Batch) -> None:
        try:
            self._write(batch)
        except OSError as error:
            self._fail(error)
        with self._state:
            self._durable_changes = batch.changes
            self._durable_index = self._taken_index
            self._cache.set_durable(self._durable_index)

    def _take_batch(self, *, ends_segment: bool) -> _Batch | None:
        """Take the pending batch. If it ends the segment, later changes go to a new one."""
        if not self._pending:
            return None
        segment, position, pieces = self._active, self._synced, self._pending
        self._pending, self._synced, self._taken_index = [], self._tail, self._index.next_index - 1
        self._marked = False
        successor = None
        if ends_segment:
            successor = self._begin_successor()
            self._marked = True  # the successor proves that all of the old segment was synced
        else:
            segment.end = self._tail
        return _Batch(segment, position, pieces, self._changes, successor)

    def _can_begin_successor(self, end: int) -> bool:
        """On a full disk the segment grows beyond its size, into preallocated space: failing to create a successor
        would end the member, while this way it only refuses growing commands until there is space again."""
        if end < self._limits.journal_segment_bytes or self._failed is not None:
            return False
        try:
            return can_create(self._disk, self._directory, self._piece_bytes)
        except OSError as error:
            self._fail(error)

    def _begin_successor(self) -> tuple[Segment, Data]:
        self._active.end = self._tail
        segment, data = begin_segment(
            self._disk,
            self._directory,
            self._owner,
            self._index,
            previous_end=self._tail,
            head=lambda codec: head_vote(codec, self._term, self._voted_for),
        )
        sequence, segment.offset = segment.header.sequence, self._end_offset
        self._index.begin_segment(sequence)
        self._segments[sequence] = self._active = segment
        self._tail = self._synced = segment.end
        return segment, data

    def _write(self, batch: _Batch) -> None:
        """Write and sync the batch, and then the successor and the seal if the segment is full."""
        disk, segment, fd = self._disk, batch.segment, batch.segment.fd
        assert fd is not None
        data = b"".join(batch.pieces)
        end = batch.position + len(data)
        if end > segment.allocated:
            size = end - segment.allocated + self._piece_bytes
            disk.allocate(fd, segment.allocated, size)
            segment.allocated += size
        if self.pads and end > segment.padded and batch.successor is None and len(data) < _PADDED_BYTES // 2:
            segment.padded = min(end + _PADDED_BYTES, segment.allocated)
            data = data.ljust(segment.padded - batch.position, b"\0")
        write_all(disk, fd, data, batch.position)
        disk.fdatasync(fd)
        if batch.successor is None:
            return
        successor, head = batch.successor
        successor.fd, _, successor.allocated = write_segment(disk, successor.path, iter((head,)), self._piece_bytes)
        seal(disk, segment, fd)
        with self._state:  # not while an entry is read through it
            segment.fd = None
        disk.close(fd)

    def _check(self) -> None:
        if self._failed is not None:
            raise JournalFailed(self._failed.errno, f"journal {self._directory} has failed: {self._failed}")

    def _fail(self, error: OSError) -> NoReturn:
        self._failed = self._failed or error
        raise JournalFailed(error.errno, f"journal {self._directory} has failed for good: {error}") from error


def _take_lock(disk: Disk, directory: Path) -> int:
    try:
        return disk.lock(directory / _LOCK_NAME)
    except BlockingIOError as error:
        raise Refused("JournalInUse", f"another process uses {directory}") from error
