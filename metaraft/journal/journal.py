"""A member's journal: Raft's log, term and vote, made durable before any message that depends on them is sent.

`add`, `truncate_from` and `set_term` only change memory. `sync` makes all pending changes durable with one write and
one fdatasync. It blocks, so call it in a worker thread. Changes made during a sync are written by the next sync. A
failed disk operation is never retried: the journal has then failed permanently, and every later call raises
`JournalFailed`.

The journal keeps in memory a description of each segment, the newest entries up to `limits.journal_cache_bytes`, and
the changes that are not synced yet. Older entries are read from their segments (`segment_reader`). The module `records`
defines the format, and `segments` manages the files.

All methods are thread-safe. The lock `_state` guards the memory. It is never held during a write or a sync, but it is
held while older entries are read from their segments. The lock `_io` is held by the one call that writes.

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

from cluster.disk import Disk, ReadOnlyDisk, sync_file_and_drop_cache, write_all
from cluster.errors import Refused
from cluster.limits import GIB, KIB, Limits
from cluster.memory import memory_budget
from metaraft.journal.entry_cache import EntryCache
from metaraft.journal.index import LogIndex
from metaraft.journal.preallocation import Preallocation
from metaraft.journal.records import DATA_BYTES_MAX, RECORD_BYTES, EntryRun, RecordKind
from metaraft.journal.segment_reader import SegmentReader
from metaraft.journal.segments import (
    ALLOCATE_BYTES,
    JournalOwner,
    RecoveredJournal,
    Segment,
    encode_initial_vote,
    encode_new_journal_records,
    encode_vote_field,
    has_space_for_file,
    list_segment_sequences,
    preallocate,
    prepare_next_segment,
    read_incarnation,
    recover,
    replay_segments,
    seal_segment,
    segment_path,
    verify_sealed_segment,
    write_segment,
)
from metaraft.raft.log import Entry

__all__ = ["Entry", "Journal", "JournalFailed"]

type Data = bytes
"""An alias of `bytes`, needed because the property `Journal.bytes` shadows the built-in type inside the class."""

_LOCK_NAME = "lock"
# How many zero bytes are written ahead of the journal's records. Writing them takes about as long as a few syncs of a
# small batch.
_ZERO_PADDING_BYTES = 256 * KIB
_PENDING_BYTES_MAX = 2 * GIB  # a record stores its distance from the start of its batch in 32 bits


class JournalFailed(OSError):
    """Raised after a disk operation has failed. Pending changes may or may not be durable, and no more can be
    written."""


class _WriteBatch(msgspec.Struct, frozen=True):
    """The data that one sync writes: `pieces` at offset `position` of `segment`, then the next segment if this one is
    full."""

    segment: Segment
    position: int
    pieces: list[bytes]
    changes: int
    successor: tuple[Segment, bytes] | None


class Journal:
    """A member's write-ahead log. `create` creates it once, and `open` locks it for this process until `close`."""

    @classmethod
    def create(cls, directory: Path, *, cluster_id: str, slot: int, incarnation: str, disk: Disk | None = None) -> None:
        """Durably create the journal of a new member, with entry 1 of term 0 and no vote.

        Blocks; call it in a thread. It may be repeated after an interruption. Raises Refused if the directory already
        has a journal (JournalExists) or another process has locked it (JournalInUse), and OSError if the drive fails.
        """
        disk = disk or Disk()
        disk.make_directory(directory)
        lock = _lock_directory(disk, directory)
        try:
            if list_segment_sequences(disk, directory):
                raise Refused(
                    "JournalExists",
                    f"{directory} already has a journal; replacing it would lose the member's Raft votes",
                )
            owner = JournalOwner(cluster_id, slot, incarnation)
            segment, data = prepare_next_segment(
                disk, directory, owner, LogIndex(0, 1), previous_end=0, head=encode_new_journal_records
            )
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
        """Open and recover the journal. Afterwards all of its content is durable. Blocks; call it in a thread.

        `incarnation` is the expected incarnation, if known. With `skim`, the records of sealed segments are not read,
        and the caller checks the ones it needs with `verify_segments_from_index`.

        Raises Refused if the journal is missing (NoJournal), belongs to another member (ForeignJournal), has an unknown
        format (JournalFormat) or is locked (JournalInUse). Raises Corrupt (JournalRot) if synced records are lost, in
        which case the member must not start. Raises JournalFailed if the drive fails.
        """
        disk = disk or Disk()
        try:
            lock = _lock_directory(disk, directory)
        except FileNotFoundError as error:
            raise Refused("NoJournal", f"the journal directory {directory} does not exist") from error
        try:
            owner = JournalOwner(cluster_id, slot, incarnation or read_incarnation(disk, directory))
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
        """Open the journal for reading only, as it is stored on the drive, without locking or recovering it.

        The records of sealed (completed) segments are not read. The caller must not change the journal. Raises the same
        errors as `open`, and OSError if the drive fails.
        """
        disk = ReadOnlyDisk()
        for newest in list_segment_sequences(disk, directory)[-1:]:
            with suppress(OSError):
                sync_file_and_drop_cache(segment_path(directory, newest))
        owner = JournalOwner(cluster_id, slot, read_incarnation(disk, directory))
        found = replay_segments(disk, directory, owner, skim=True)
        return cls(disk, directory, owner, limits, found, disk.open(directory))

    def __init__(
        self, disk: Disk, directory: Path, owner: JournalOwner, limits: Limits, recovered: RecoveredJournal, lock: int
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
        # Offset where the pending batch starts; earlier bytes are synced before it is written.
        self._synced = self._tail
        self._pending: list[Data] = []
        self._changes = self._durable_changes = 0
        self.last_index = self._index.next_index - 1
        """The index of the newest entry. It is no property, because each Raft step reads it many times."""
        self._durable_index = self._taken_index = self.last_index
        self._cache.mark_entries_durable_up_to(self._durable_index)
        # True if nothing was written since the last MARK record, which proves that earlier bytes were synced.
        self._marked = True
        self._reader = SegmentReader(disk, self._index, self._segments)
        self.pads_with_zeros = False
        """Whether the journal writes zeros ahead of its records.

        A sync of blocks that were written before changes no file system metadata, and takes half as long (measured on
        ext4). This does not help on a copy-on-write file system.
        """

    # Reading

    @property
    def incarnation(self) -> str:
        """The member's incarnation: the id of this copy of its data, which was set when the journal was created."""
        return self._owner.incarnation

    @property
    def term(self) -> int:
        """The current term, possibly not durable yet."""
        return self._term

    @property
    def voted_for(self) -> int | None:
        """The slot of the candidate that this member has voted for in the current term, or None."""
        return self._voted_for

    @property
    def first_index(self) -> int:
        """Index of the oldest entry; the log is never empty."""
        return self._index.first_index

    @property
    def last_term(self) -> int:
        """Term of the newest entry."""
        return self._index.last_term

    @property
    def preallocated(self) -> Preallocation:
        """The preallocated space after the last record. The value is unreliable during a sync that starts a new
        segment."""
        return Preallocation(self._active.allocated - self._tail, self._piece_bytes)

    @property
    def dirty(self) -> bool:
        """Whether the journal has changes that are not known to be durable, including those of a sync in progress."""
        return self._changes != self._durable_changes

    @property
    def bytes(self) -> int:
        """The total size of all segments, including the records of truncated entries."""
        with self._state:
            return self._end_offset - self._segments[self._segment_sequences[0]].offset

    def bytes_after_compaction(self, index: int) -> int:
        """Return the size that the journal would have after `compact` has deleted the segments below `index`."""
        with self._state:
            return self._end_offset - self._segments[self._segment_sequence_of_entry(index)].offset

    def estimate_bytes_after_index(self, index: int) -> int:
        """Estimate the total size of the entries after `index`, assuming that consecutive entries of one segment and
        term all have the same length."""
        with self._state:
            if (first := max(index + 1, self.first_index)) > self.last_index:
                return 0
            run, stop = self._index.find_entry_run(first)
            end = (
                self._offset_of_entry_run(self._index.find_entry_run(stop)[0])
                if stop <= self.last_index
                else self._end_offset
            )
            return (
                self._end_offset - end + (end - self._offset_of_entry_run(run)) * (stop - first) // (stop - run.first)
            )

    def compaction_index_keeping_bytes(self, bytes_min: int) -> int:
        """Return the index to pass to `compact` in order to keep the newest segments, with at least `bytes_min` bytes
        in total."""
        with self._state:
            kept = self._segment_sequences
            count = bisect_right(kept, self._end_offset - bytes_min, key=lambda one: self._segments[one].offset)
            return self._index.first_index_from_segment(kept[max(0, count - 1)])

    def verify_segments_from_index(self, index: int) -> None:
        """Verify the checksums of the sealed (completed) segments that have entries from `index` on. Blocks; call it in
        a thread.

        Raises Corrupt (JournalRot) if a record is invalid, and JournalFailed if the drive fails.
        """
        with self._io, self._state:
            try:
                for sequence in range(self._segment_sequence_of_entry(index), self._index.sequence):
                    verify_sealed_segment(self._disk, self._segments[sequence])
            except OSError as error:
                self._fail_permanently(error)

    @property
    def _segment_sequences(self) -> range:
        return range(self._index.sequence + 1 - len(self._segments), self._index.sequence + 1)

    @property
    def _end_offset(self) -> int:
        return self._active.offset + self._tail

    def _offset_of_entry_run(self, run: EntryRun) -> int:
        return self._segments[run.sequence].offset + run.position

    def _segment_sequence_of_entry(self, index: int) -> int:
        """Return the sequence number of the segment that has the entry at `index`, or the nearest entry if that is
        missing."""
        return self._index.find_entry_run(max(self.first_index, min(index, self.last_index)))[0].sequence

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is not in the log."""
        with self._state:
            return self._index.term_at(index)

    def membership_changes(self, start: int) -> list[Entry]:
        """Return the membership changes from index `start` on, without reading other entries. Raises the errors of
        `entries`."""
        with self._state:
            indexes = [index for index in self._index.membership_changes if index >= start]
        return [self.entry(index) for index in indexes]

    def entry(self, index: int) -> Entry:
        """Return the entry at `index`. Raises the same errors as `entries`."""
        return self.entries(index, index + 1, 0)[0]

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        """Return the entries from `start` up to but excluding `stop`: as many as fit in `bytes_max` of memory, but at
        least one.

        Raises IndexError if `start` is not in the log. For entries that are read from disk, raises Corrupt (JournalRot)
        if a record is invalid, and JournalFailed if the drive fails.
        """
        found: list[Entry] = []
        with self._state:
            self._raise_if_failed()
            stop = min(stop, self._index.next_index)
            if not self._index.first_index <= start < stop:
                raise IndexError(
                    f"cannot read entries {start} to {stop - 1}: the log has entries {self.first_index} to "
                    f"{self.last_index}"
                )
            budget, index = bytes_max, start
            while index < stop:
                entry = self._cache.get(index)
                for next_entry in (entry,) if entry is not None else self._read_from_segments(index, stop, budget):
                    budget -= len(next_entry.data) + EntryCache.OVERHEAD_BYTES
                    if budget < 0 and found:
                        return found
                    found.append(next_entry)
                index = start + len(found)
        return found

    def _read_from_segments(self, index: int, stop: int, budget: int) -> list[Entry]:
        try:
            return self._reader.read(index, stop, budget)
        except OSError as error:
            self._fail_permanently(error)

    # Changes in memory

    def add(self, index: int, term: int, data: Data) -> None:
        """Append the next entry in memory. Raises AssertionError if it does not follow the last entry."""
        assert len(data) <= DATA_BYTES_MAX
        with self._state:
            assert index == self._index.next_index, f"entry {index} does not follow {self._index.next_index - 1}"
            assert term >= self._index.last_term, (
                f"entry {index} has term {term}, which is lower than the previous entry's term {self._index.last_term}"
            )
            self._index.append(index, term, self._add_record(RecordKind.ENTRY, index, term, data), data)
            self.last_index = index
            self._cache.append(Entry(index, term, data))

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on. Raises AssertionError if that would remove the first entry of the log."""
        with self._state:
            assert self._index.first_index < index, (
                f"cannot truncate the log from entry {index}: that would remove its first entry, which is committed"
            )
            if index >= self._index.next_index:
                return
            self._add_record(RecordKind.TRUNCATE, index, 0)
            self._index.truncate_from(index)
            self.last_index = index - 1
            self._cache.truncate_from(index)
            self._durable_index = min(self._durable_index, index - 1)
            self._taken_index = min(self._taken_index, index - 1)

    def reset(self, index: int, term: int) -> None:
        """Remove all entries and restart the log with an empty entry at `index`. The current term and the vote are
        kept.

        Use this when the database already contains all entries up to `index`. Like every first entry, the new entry
        counts as committed. Raises Refused (NotBeyondLog) unless `index` is after the last entry, because a member must
        never forget an entry that it has acknowledged.
        """
        with self._state:
            if index < self._index.next_index:
                raise Refused(
                    "NotBeyondLog",
                    f"cannot restart the log at entry {index}, because it already extends to entry {self.last_index}",
                )
            position = self._add_record(RecordKind.RESET, index, term)
            self._index.reset(index, term, position)
            self.last_index = index
            self._cache.reset(Entry(index, term, b""))

    def set_term(self, term: int, voted_for: int | None) -> None:
        """Set the current term and the vote. Raises AssertionError if the term decreases, or the vote changes within a
        term."""
        with self._state:
            if (term, voted_for) == (self._term, self._voted_for):
                return
            assert term > self._term or (term == self._term and self._voted_for is None), (
                f"cannot change from term {self._term} with vote {self._voted_for} to term {term} with vote {voted_for}"
            )
            self._add_record(RecordKind.VOTE, encode_vote_field(voted_for), term)
            self._term, self._voted_for = term, voted_for

    def _add_record(self, kind: RecordKind, index: int, term: int, data: Data = b"") -> int:
        """Add a record to the pending batch, and return its offset in the segment."""
        self._raise_if_failed()
        position = self._tail
        assert position - self._synced < _PENDING_BYTES_MAX, "too many bytes were added to the journal without a sync"
        self._pending.append(self._active.codec.encode(kind, position, self._synced, index, term, data))
        if data:
            self._pending.append(data)
        self._tail = position + RECORD_BYTES + len(data)
        if kind != RecordKind.MARK:
            self._changes += 1
        return position

    # Writing to disk

    def sync(self) -> None:
        """Make all changes made before this call durable. Blocks; call it in a thread. Raises JournalFailed if the
        drive fails."""
        with self._io:
            ends_segment = bool(self._pending) and self._should_start_next_segment(self._tail)
            with self._state:
                self._raise_if_failed()
                batch = self._take_pending_batch(ends_segment=ends_segment)
            if batch is not None:
                self._write_batch_and_mark_durable(batch)

    def write_sync_proof_record(self) -> None:
        """Write and sync a MARK record, which proves that the last batch was durable. Do nothing if there are new
        changes.

        Without the mark, corruption in the last batch cannot be distinguished from a torn write. Blocks; call it in a
        thread. Raises JournalFailed if the drive fails.
        """
        with self._io:
            is_due = not (self._pending or self._marked)
            ends_segment = is_due and self._should_start_next_segment(self._tail + RECORD_BYTES)
            with self._state:
                self._raise_if_failed()
                if self._pending or self._marked:
                    return
                self._add_record(RecordKind.MARK, 0, 0)
                batch = self._take_pending_batch(ends_segment=ends_segment)
                self._marked = True
            if batch is not None:
                self._write_batch_and_mark_durable(batch)

    def preallocate(self, bytes_min: int = 0) -> bool:
        """Preallocate disk space for the journal if it is running low, and return whether at least `bytes_min` is
        available.

        Blocks; call it in a thread. Raises JournalFailed if the drive fails. A full disk is not a failure here, because
        nothing is written.
        """
        with self._io:
            with self._state:
                self._raise_if_failed()
                segment, preallocated = self._active, self.preallocated
            lacking = bytes_min - preallocated.left
            if lacking <= 0 and not preallocated.needs_next_piece:
                return True
            try:
                return preallocate(self._disk, segment, max(lacking, preallocated.piece)) or lacking <= 0
            except OSError as error:
                self._fail_permanently(error)

    def compact(self, below_index: int, segments_max: int | None = None) -> bool:
        """Compact the log by deleting the oldest segments that only have entries below `below_index`.

        Deletes at most `segments_max` segments, and returns whether more can be deleted. The last entry is always kept.
        An interruption at any point loses no term, vote or truncation. Blocks; call it in a thread. Raises
        JournalFailed if the drive fails.
        """
        with self._io:
            with self._state:
                self._raise_if_failed()
                if self._durable_index < self.first_index:  # a reset of the log is not synced yet
                    return False
                droppable = range(
                    self._segment_sequences[0], self._segment_sequence_of_entry(min(below_index, self._durable_index))
                )
                dropped = [self._segments.pop(sequence) for sequence in droppable[:segments_max]]
                self._index.drop_segments_below(self._segment_sequences[0])
                self._cache.truncate_below(self._index.first_index)
                self._reader.close_file_if_segment_deleted()
            try:
                for segment in dropped:  # oldest first, because a gap after a crash would look like a lost segment
                    self._disk.unlink(segment.path)
                    self._disk.sync_directory(self._directory)
            except OSError as error:
                self._fail_permanently(error)
        return len(dropped) < len(droppable)

    def close(self) -> None:
        """Close the journal. Pending changes are lost, as in a crash; later calls raise JournalFailed."""
        with self._io, self._state:
            if self._lock < 0:
                return
            self._failed = self._failed or OSError(errno.EBADF, "the journal is closed")
            self._reader.close()
            for segment in self._segments.values():
                if segment.fd is not None:
                    self._disk.close(segment.fd)
            self._disk.close(self._lock)
            self._lock = -1

    def _write_batch_and_mark_durable(self, batch: _WriteBatch) -> None:
        try:
            self._write_batch(batch)
        except OSError as error:
            self._fail_permanently(error)
        with self._state:
            self._durable_changes = batch.changes
            self._durable_index = self._taken_index
            self._cache.mark_entries_durable_up_to(self._durable_index)

    def _take_pending_batch(self, *, ends_segment: bool) -> _WriteBatch | None:
        """Remove and return the pending batch, or None if it is empty. With `ends_segment`, later changes go to a new
        segment."""
        if not self._pending:
            return None
        segment, position, pieces = self._active, self._synced, self._pending
        self._pending, self._synced, self._taken_index = [], self._tail, self._index.next_index - 1
        self._marked = False
        successor = None
        if ends_segment:
            successor = self._start_next_segment()
            # No MARK record is needed to prove that the old segment was synced: the existence of the new segment proves
            # it.
            self._marked = True
        else:
            segment.end = self._tail
        return _WriteBatch(segment, position, pieces, self._changes, successor)

    def _should_start_next_segment(self, end: int) -> bool:
        """Return whether the active segment is full at offset `end` and a new segment can be created.

        On a full disk, the segment grows beyond its normal size, into preallocated space. A failure to create the next
        segment would stop the member. This way the member only refuses commands that add data, until there is free
        space again.
        """
        if end < self._limits.journal_segment_bytes or self._failed is not None:
            return False
        try:
            return has_space_for_file(self._disk, self._directory, self._piece_bytes)
        except OSError as error:
            self._fail_permanently(error)

    def _start_next_segment(self) -> tuple[Segment, Data]:
        self._active.end = self._tail
        segment, data = prepare_next_segment(
            self._disk,
            self._directory,
            self._owner,
            self._index,
            previous_end=self._tail,
            head=lambda codec: encode_initial_vote(codec, self._term, self._voted_for),
        )
        sequence, segment.offset = segment.header.sequence, self._end_offset
        self._index.begin_segment(sequence)
        self._segments[sequence] = self._active = segment
        self._tail = self._synced = segment.end
        return segment, data

    def _write_batch(self, batch: _WriteBatch) -> None:
        """Write and sync the batch. If the journal segment is full, also create the next segment, and mark the full one
        as complete with a SEAL record."""
        disk, segment, fd = self._disk, batch.segment, batch.segment.fd
        assert fd is not None
        data = b"".join(batch.pieces)
        end = batch.position + len(data)
        if end > segment.allocated:
            size = end - segment.allocated + self._piece_bytes
            disk.allocate(fd, segment.allocated, size)
            segment.allocated += size
        if (
            self.pads_with_zeros
            and end > segment.padded
            and batch.successor is None
            and len(data) < _ZERO_PADDING_BYTES // 2
        ):
            segment.padded = min(end + _ZERO_PADDING_BYTES, segment.allocated)
            data = data.ljust(segment.padded - batch.position, b"\0")
        write_all(disk, fd, data, batch.position)
        disk.fdatasync(fd)
        if batch.successor is None:
            return
        successor, head = batch.successor
        successor.fd, _, successor.allocated = write_segment(disk, successor.path, iter((head,)), self._piece_bytes)
        seal_segment(disk, segment, fd)
        with self._state:  # waits for any read that is still using this file descriptor
            segment.fd = None
        disk.close(fd)

    def _raise_if_failed(self) -> None:
        if self._failed is not None:
            raise JournalFailed(
                self._failed.errno, f"journal {self._directory} is unusable after an earlier error: {self._failed}"
            )

    def _fail_permanently(self, error: OSError) -> NoReturn:
        self._failed = self._failed or error
        raise JournalFailed(error.errno, f"journal {self._directory} has failed permanently: {error}") from error


def _lock_directory(disk: Disk, directory: Path) -> int:
    try:
        return disk.lock(directory / _LOCK_NAME)
    except BlockingIOError as error:
        raise Refused("JournalInUse", f"the journal in {directory} is in use by another process") from error
