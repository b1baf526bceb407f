"""The journal's segment files: creating them, sealing them, and recovering them at startup.

* A segment is written and synced under a temporary name, then renamed, and the folder is synced before anything relies
  on the segment. So a file `N.segment` with an invalid header is corrupt, because no crash can leave such a file.
* Segment N + 1 is created only when all of N is synced. Then N gets a seal, which records that N + 1 exists, and only
  then is N + 1 used. So a missing segment is detected, and a sealed segment must be valid to its last byte.
* In the newest segment, an invalid record is a torn write, unless a valid record after it proves that it was synced.
  The valid part is copied to a new file and synced before it is used. This is needed because bytes that an earlier
  process left in the page cache may never have reached the disk, and no other process gets the error of its failed
  fsync. On a full disk, the part that no record proves to be synced is rewritten in place instead, which needs no
  space.
* To **skim** a sealed segment is to read only its header, its seal and its summary, which is in the next header. A
  segment without a summary is read in full.
"""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster.disk import DISK_FULL_ERRNOS, Disk, write_all
from cluster.errors import Corrupt, Refused
from cluster.limits import MIB
from metaraft.journal.index import LogIndex
from metaraft.journal.preallocation import can_preallocate
from metaraft.journal.records import (
    FORMAT,
    HEADER_BYTES,
    RECORD_BYTES,
    Read,
    Record,
    RecordCodec,
    RecordKind,
    SegmentHeader,
    decode_header,
)

SUFFIX = ".segment"
TEMPORARY_SUFFIX = ".new"

ALLOCATE_BYTES = 8 * MIB
"""How much space the journal preallocates at a time.

Measured on ext4: an fdatasync takes 2 to 28 % less time if the file's size is unchanged. Filling files with zeros in
advance halves the time for a 64 KiB write, but such files take 160 ms to create.
"""

_COPY_BYTES = MIB


type EncodeFirstRecords = Callable[[RecordCodec], bytes]
"""A function that encodes the first records of a segment, beginning with a VOTE record."""


class JournalOwner(NamedTuple):
    """The member that owns a journal."""

    cluster_id: str
    slot: int
    incarnation: str


@dataclass(slots=True)
class Segment:
    """A segment file of the journal.

    * `end`: the offset where the records end. The seal, a marker that confirms the preceding records, follows there.
    * `fd`: the file descriptor if this is the active segment, otherwise None.
    * `padded`: the offset up to which zeros were written.
    * `offset`: the total length of the earlier segments, counted from the oldest one that this process has seen.
    * `proven`: the offset below which the replayed records prove that all bytes were synced.
    """

    path: Path
    header: SegmentHeader
    codec: RecordCodec
    end: int
    allocated: int
    fd: int | None = None
    padded: int = 0
    offset: int = 0
    proven: int = 0


@dataclass(slots=True)
class RecoveredJournal:
    """The state of a journal after recovery, all of which is durable. The last of `segments` is the active segment."""

    index: LogIndex
    segments: list[Segment]
    term: int
    voted_for: int | None


def segment_path(directory: Path, sequence: int) -> Path:
    """Return the path of a segment file. The file names sort by sequence number."""
    return directory / f"{sequence:016d}{SUFFIX}"


def list_segment_sequences(disk: Disk, directory: Path) -> list[int]:
    """Return the sequence numbers of the segments in a directory, in ascending order."""
    names = (name.removesuffix(SUFFIX) for name in disk.list_directory(directory) if name.endswith(SUFFIX))
    return sorted(int(name) for name in names if name.isascii() and name.isdigit())


def write_segment(disk: Disk, path: Path, pieces: Iterator[bytes], spare: int) -> tuple[int, int, int]:
    """Create a segment file from `pieces`, atomically and durably, and preallocate `spare` bytes after its end.

    Return the file descriptor, the length of the content, and the allocated size.
    """
    new = path.with_name(path.name + TEMPORARY_SUFFIX)
    fd = disk.create(new)
    try:
        end = 0
        for piece in pieces:
            write_all(disk, fd, piece, end)
            end += len(piece)
        if spare:
            disk.allocate(fd, end, spare)
        disk.fsync(fd)
        disk.rename(new, path)
        disk.sync_directory(path.parent)
    except BaseException:
        disk.close(fd)
        raise
    return fd, end, end + spare


def preallocate(disk: Disk, segment: Segment, size: int) -> bool:
    """Preallocate `size` more bytes for the active segment. Return False if the disk is too full."""
    assert segment.fd is not None
    if not can_preallocate(disk.available_bytes(segment.path.parent), size):
        return False
    try:
        disk.allocate(segment.fd, segment.allocated, size)
    except OSError as error:
        if error.errno in DISK_FULL_ERRNOS:
            return False
        raise
    segment.allocated += size
    return True


def has_space_for_file(disk: Disk, directory: Path, size: int) -> bool:
    """Return whether there is space for a new file of `size` bytes.

    This creates a trial file, because the free space does not reflect a user's quota. Raises OSError if the trial fails
    for a reason other than space.
    """
    if not can_preallocate(disk.available_bytes(directory), size):
        return False
    trial = directory / f"room{SUFFIX}{TEMPORARY_SUFFIX}"
    try:
        fd = disk.create(trial)
        try:
            disk.allocate(fd, 0, size)
        finally:
            disk.close(fd)
            disk.unlink(trial)
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise
        return False
    return True


def prepare_next_segment(
    disk: Disk, directory: Path, owner: JournalOwner, log: LogIndex, *, previous_end: int, head: EncodeFirstRecords
) -> tuple[Segment, bytes]:
    """Return the log's next segment and its first bytes, which are the header and the records of `head`. Creates no
    file."""
    sequence = log.sequence + 1
    header = SegmentHeader(
        *owner, sequence, log.next_index, previous_end, disk.random_bytes(8), log.summarize_newest_segment()
    )
    codec = header.codec
    data = header.encode() + head(codec)
    return Segment(segment_path(directory, sequence), header, codec, len(data), len(data)), data


def encode_vote_field(voted_for: int | None) -> int:
    """Encode a Raft vote as the `index` field of a VOTE record: the candidate's slot (member number) plus one, or 0 for
    no vote."""
    return 0 if voted_for is None else voted_for + 1


def encode_initial_vote(codec: RecordCodec, term: int, voted_for: int | None) -> bytes:
    """Encode the VOTE record that starts a segment.

    Each segment repeats the term and the vote, because the older segments that hold them may be deleted.
    """
    return codec.encode(RecordKind.VOTE, HEADER_BYTES, HEADER_BYTES, encode_vote_field(voted_for), term)


def encode_new_journal_records(codec: RecordCodec) -> bytes:
    """Encode the first records of a new journal: term 0 without a vote, and the empty entry 1 of term 0."""
    vote = encode_initial_vote(codec, 0, None)
    return vote + codec.encode(RecordKind.ENTRY, HEADER_BYTES + len(vote), HEADER_BYTES, 1, 0)


def seal_segment(disk: Disk, segment: Segment, fd: int) -> None:
    """Durably append a SEAL record to a segment, which marks it as complete. The next segment must already exist."""
    end = segment.end
    write_all(disk, fd, segment.codec.encode(RecordKind.SEAL, end, end, segment.header.sequence + 1, 0), end)
    disk.truncate(fd, end + RECORD_BYTES)
    disk.fdatasync(fd)


def journal_corruption_error(path: Path, offset: int, what: str) -> Corrupt:
    """Build the error for a corrupt journal. A member must not start with such a journal."""
    return Corrupt(
        "JournalRot",
        f"{path}: {what} at offset {offset}; data that was already synced is corrupt or missing",
        detail={"path": str(path), "offset": str(offset)},
    )


def recover(disk: Disk, directory: Path, owner: JournalOwner, spare: int, *, skim: bool) -> RecoveredJournal:
    """Replay the journal and rewrite its newest segment durably, with `spare` bytes preallocated after its end.

    The caller must have locked the directory. Raises the same errors as `replay_segments`.
    """
    found = replay_segments(disk, directory, owner, skim=skim)
    for name in disk.list_directory(directory):
        if name.endswith(SUFFIX + TEMPORARY_SUFFIX):
            disk.unlink(directory / name)
    if _previous_segment_may_be_unsealed(found.segments):
        with _open_file(disk, found.segments[-2].path) as fd:
            seal_segment(disk, found.segments[-2], fd)
    if not _replace_segment_with_synced_copy(disk, found.segments[-1], spare):
        _rewrite_segment_in_place(disk, found.segments[-1])
    return found


def _previous_segment_may_be_unsealed(segments: list[Segment]) -> bool:
    """Return whether the previous process stopped after creating the newest segment but before using it.

    In that case, the SEAL record that ends the segment before it may be missing, or may be only in the page cache.
    """
    return len(segments) > 1 and segments[-1].end == HEADER_BYTES + RECORD_BYTES


def replay_segments(disk: Disk, directory: Path, owner: JournalOwner, *, skim: bool) -> RecoveredJournal:
    """Replay all segments without changing any file. The last batch in the result may not be durable.

    Raises Refused if the journal is missing (NoJournal), belongs to another member (ForeignJournal) or has an unknown
    format (JournalFormat). Raises Corrupt (JournalRot) if synced records are lost, and OSError if the drive fails.
    """
    found = list_segment_sequences(disk, directory)
    if not found:
        raise Refused(
            "NoJournal", f"{directory} has no journal; a journal is created only when a cluster or a member is created"
        )
    for missing in sorted(set(range(found[0], found[-1] + 1)) - set(found)):
        raise journal_corruption_error(segment_path(directory, missing), 0, "missing segment")
    segments = [_load_segment_header(disk, directory, owner, sequence) for sequence in found]
    replay = _ReplayState(LogIndex(found[0], segments[0].header.first_index))
    pairs = itertools.pairwise(segments)
    sealed = [_replay_older_segment(disk, segment, successor, replay, skim=skim) for segment, successor in pairs]
    active = segments[-1]
    _replay_newest_segment(disk, active, replay)
    if _previous_segment_may_be_unsealed(segments):
        sealed[-1] = True
    for segment, is_sealed in zip(segments, sealed, strict=False):
        if not is_sealed:
            raise journal_corruption_error(segment.path, segment.end, "missing end-of-segment record")
    if replay.index.first_index == replay.index.next_index:
        raise journal_corruption_error(active.path, active.end, "the journal ends without any log entry")
    return RecoveredJournal(replay.index, segments, replay.term, replay.voted_for)


def verify_sealed_segment(disk: Disk, segment: Segment) -> None:
    """Verify the checksums of all records of a sealed (completed) journal segment.

    Raises Corrupt (JournalRot) if a record is invalid, and OSError if the drive fails.
    """
    with _open_file(disk, segment.path) as fd:
        records = segment.codec.iter_records(partial(disk.read, fd), HEADER_BYTES, segment.end)
        end = max((record.end for record in records), default=HEADER_BYTES)
    if end != segment.end:
        raise journal_corruption_error(segment.path, end, "invalid record")


def read_journal_owner(disk: Disk, directory: Path) -> JournalOwner | None:
    """Return the journal's owner from the oldest segment's header, or None if that header is missing or invalid."""
    found = list_segment_sequences(disk, directory)
    header = _read_header(disk, segment_path(directory, found[0])) if found else None
    return (
        JournalOwner(header.cluster_id, header.slot, header.incarnation) if isinstance(header, SegmentHeader) else None
    )


def read_incarnation(disk: Disk, directory: Path) -> str:
    """Return the incarnation (the id of a member's data) of the member that owns the journal, from the oldest segment's
    header.

    Return the empty string if that header is missing or invalid, which `recover` then reports.
    """
    return owner.incarnation if (owner := read_journal_owner(disk, directory)) else ""


@contextmanager
def _open_file(disk: Disk, path: Path) -> Iterator[int]:
    fd = disk.open(path)
    try:
        yield fd
    finally:
        disk.close(fd)


def _read_header(disk: Disk, path: Path) -> SegmentHeader | int | None:
    with _open_file(disk, path) as fd:
        return decode_header(disk.read(fd, HEADER_BYTES, 0))


def _load_segment_header(disk: Disk, directory: Path, owner: JournalOwner, sequence: int) -> Segment:
    path = segment_path(directory, sequence)
    header = _read_header(disk, path)
    if header is None:
        raise journal_corruption_error(path, 0, "invalid segment header")
    if isinstance(header, int):
        raise Refused(
            "JournalFormat",
            f"{path} has journal format {header}, but this version of Trilith reads only format {FORMAT}",
        )
    theirs = JournalOwner(header.cluster_id, header.slot, header.incarnation)
    if theirs != owner:
        raise Refused("ForeignJournal", f"{path} is another member's journal: it belongs to {theirs}, not to {owner}")
    if header.sequence != sequence:
        raise journal_corruption_error(path, 0, f"segment {header.sequence} has the wrong file name")
    return Segment(path, header, header.codec, HEADER_BYTES, HEADER_BYTES)


class _ReplayState:
    """State of the journal while its records are replayed in the order they were written."""

    def __init__(self, index: LogIndex) -> None:
        self.index = index
        self.term = 0
        self.voted_for: int | None = None

    def replay_segment_summary(self, segment: Segment, successor: SegmentHeader) -> None:
        """Replay a segment from the summary in the next segment's header, and set its `end`.

        The summary has no term and vote, but the newest segment always provides them.
        """
        self._begin_segment(segment)
        self.index.append_segment_summary(successor.previous_runs, successor.first_index)
        segment.end = successor.previous_end

    def _begin_segment(self, segment: Segment) -> None:
        if segment.header.sequence != self.index.sequence:
            if segment.header.first_index != self.index.next_index:
                raise journal_corruption_error(
                    segment.path,
                    0,
                    f"the segment begins at entry {segment.header.first_index} instead of {self.index.next_index}",
                )
            self.index.begin_segment(segment.header.sequence)

    def replay_segment_records(self, segment: Segment, read: Read, stop: int) -> None:
        """Replay a segment's valid records below the offset `stop`, and set the segment's `end`."""
        self._begin_segment(segment)
        index, entry_kind = self.index, int(RecordKind.ENTRY)
        for record in segment.codec.iter_records(read, HEADER_BYTES, stop):
            if record.position == HEADER_BYTES and record.kind != RecordKind.VOTE:
                raise journal_corruption_error(
                    segment.path, record.position, "the segment does not start with a term and vote record"
                )
            if record.kind == entry_kind and record.index == index.next_index and record.term >= index.last_term:
                index.append(record.index, record.term, record.position, record.data)
            else:
                self._apply_control_record(segment, record)
            segment.end, segment.proven = record.end, record.synced

    def _apply_control_record(self, segment: Segment, record: Record) -> None:
        """Replay a record other than the next log entry. A record that cannot occur here is corrupt, despite its
        checksum."""
        index, kind = self.index, record.kind
        if kind == RecordKind.TRUNCATE and record.index <= index.next_index:
            index.truncate_from(record.index)
        elif kind == RecordKind.VOTE and record.term >= self.term:
            self.term, self.voted_for = record.term, record.index - 1 if record.index else None
        elif kind == RecordKind.RESET and record.index >= index.next_index:
            index.reset(record.index, record.term, record.position)
        elif kind == RecordKind.SEAL:
            raise journal_corruption_error(
                segment.path, record.position, "the next segment is missing, although this segment refers to it"
            )
        elif kind != RecordKind.MARK:
            raise journal_corruption_error(segment.path, record.position, f"unexpected record of kind {kind}")


def _replay_older_segment(
    disk: Disk, segment: Segment, successor: Segment, replay: _ReplayState, *, skim: bool
) -> bool:
    """Replay a journal segment other than the newest, and return whether it ends with a seal (the marker that confirms
    its records). All its records must be valid."""
    with _open_file(disk, segment.path) as fd:
        read, end = partial(disk.read, fd), successor.header.previous_end
        if skim and successor.header.previous_runs:
            replay.replay_segment_summary(segment, successor.header)
        else:
            replay.replay_segment_records(segment, read, end)
        successor.offset = segment.offset + end
        if segment.end != end:
            raise journal_corruption_error(segment.path, segment.end, "invalid record")
        size = disk.size(fd)
        last = next(segment.codec.iter_records(read, end, size), None)
        return last is not None and last.kind == RecordKind.SEAL and last.end == size


def _replay_newest_segment(disk: Disk, segment: Segment, replay: _ReplayState) -> None:
    """Replay the newest segment, ignoring a torn write at its end."""
    with _open_file(disk, segment.path) as fd:
        read, size = partial(disk.read, fd), disk.size(fd)
        replay.replay_segment_records(segment, read, size)
        if segment.end == HEADER_BYTES or segment.codec.find_record_proving_sync(read, segment.end, size) is not None:
            raise journal_corruption_error(segment.path, segment.end, "invalid record")


def _replace_segment_with_synced_copy(disk: Disk, segment: Segment, spare: int) -> bool:
    """Replace the newest journal segment with a synced copy, so that all of it is durable. The copy ends with a MARK
    record, which proves that the earlier bytes were synced.

    Return False if the disk has too little free space for the copy.
    """
    source, end = disk.open(segment.path), segment.end

    def pieces() -> Iterator[bytes]:
        for offset in range(0, end, _COPY_BYTES):
            yield disk.read(source, min(_COPY_BYTES, end - offset), offset)
        yield segment.codec.encode(RecordKind.MARK, end, end, 0, 0)

    try:
        segment.fd, segment.end, segment.allocated = write_segment(disk, segment.path, pieces(), spare)
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise
        directory, unfinished = segment.path.parent, segment.path.name + TEMPORARY_SUFFIX
        if unfinished in disk.list_directory(directory):
            disk.unlink(directory / unfinished)
        return False
    finally:
        disk.close(source)
    return True


def _rewrite_segment_in_place(disk: Disk, segment: Segment) -> None:
    """Make the newest journal segment durable without using additional space, and end it with a MARK record.

    All bytes after its last record are overwritten with zeros, so that a leftover record of a partly written batch
    cannot become valid again when a new record is written in front of it.
    """
    fd, end = disk.open(segment.path), segment.end
    try:
        size = disk.size(fd)
        for offset in range(segment.proven, end, _COPY_BYTES):
            write_all(disk, fd, disk.read(fd, min(_COPY_BYTES, end - offset), offset), offset)
        for offset in range(end, size, _COPY_BYTES):
            write_all(disk, fd, bytes(min(_COPY_BYTES, size - offset)), offset)
        disk.fsync(fd)
        disk.sync_directory(segment.path.parent)
        write_all(disk, fd, segment.codec.encode(RecordKind.MARK, end, end, 0, 0), end)
        disk.fdatasync(fd)
    except BaseException:
        disk.close(fd)
        raise
    segment.fd, segment.end = fd, end + RECORD_BYTES
    segment.allocated = segment.padded = max(size, segment.end)
