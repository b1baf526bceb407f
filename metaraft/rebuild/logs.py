"""Finds the valid entries in journals and mirrors that may have holes, and joins them to one log. Changes nothing.

An index and a term name one entry, and with it all entries before it (Raft, 5.3). So a log is joined from its end
backwards, and each entry may come from any file that has it. Functions that read block.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import KIB
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, Header, Read, Record, RecordKind, decode_header
from metaraft.journal.segments import segment_path, sequences
from metaraft.raft.history import Landmark, contradict, landmark_of
from metaraft.raft.log import Entry

_BLOCK_BYTES = 4 * KIB
_MARKED_ENTRIES = 1024


class LogPosition(NamedTuple):
    """A log entry. The log that ends at the highest position has all committed entries of the others (Raft, 5.4.1).
    The highest revision would not do: a deposed leader may have many entries that were never committed."""

    term: int = 0
    entry: int = 0


class SegmentFile(NamedTuple):
    """A segment that begins at `offset` of a file."""

    path: Path
    offset: int = 0


@dataclass(slots=True)
class EntrySpan:
    """The valid entries `first` to `last` of one term in one segment. `positions` has the place of every 1,024th entry.
    `source` names the log for the operator. `previous` is the term of the entry before them, if the log shows it."""

    source: str
    file: SegmentFile
    header: Header
    positions: list[int]
    term: int
    first: int
    last: int
    previous: int | None

    @property
    def end(self) -> LogPosition:
        return LogPosition(self.term, self.last)

    def has(self, position: LogPosition) -> bool:
        return self.term == position.term and self.first <= position.entry <= self.last

    def entries(self, first: int, last: int) -> Iterator[Entry]:
        """Raises Corrupt (JournalRot) if the file has changed; OSError."""
        with _reading(self.file) as (read, size):
            for record in self.header.codec.walk(read, self.positions[(first - self.first) // _MARKED_ENTRIES], size):
                if record.kind == RecordKind.ENTRY and record.index >= first:
                    yield Entry(record.index, record.term, record.data)
                    if record.index == last:
                        return
        raise Corrupt("JournalRot", f"entry {last} is gone from {self.file.path}")


class Piece(NamedTuple):
    """The entries `first` to `last` of a span."""

    span: EntrySpan
    first: int
    last: int


@dataclass(slots=True)
class Log:
    """What is valid in one journal or mirror. `term` is the highest that it names. It once had the entry `last_index`.
    `has_end`: nothing shows that it had more. Without a `cluster_id`, the first valid header gives it."""

    source: str
    cluster_id: str
    spans: list[EntrySpan] = field(default_factory=list)
    incarnation: str = ""
    term: int = 0
    last_index: int = 0
    has_end: bool = False

    def read_journal(self, folder: Path) -> None:
        """Raises OSError."""
        with suppress(FileNotFoundError):
            for sequence in sequences(Disk(), folder):
                self.read(SegmentFile(segment_path(folder, sequence)))

    def read(self, file: SegmentFile) -> None:
        """Add the next segment. Raises OSError."""
        self.has_end = False
        with suppress(FileNotFoundError), _reading(file) as (read, size):
            header = decode_header(read(HEADER_BYTES, 0))
            if isinstance(header, Header) and self.cluster_id in ("", header.cluster_id):
                self.cluster_id, self.incarnation = header.cluster_id, header.incarnation
                self.last_index = header.first_index - 1
                self._read_records(file, header, read, size)

    def _read_records(self, file: SegmentFile, header: Header, read: Read, size: int) -> None:
        end, span, has_end = HEADER_BYTES, None, True
        previous = header.previous_runs[-1].term if header.previous_runs else None
        for record in _valid_records(header, read, size):
            if record.position != end:
                span, previous, has_end = None, None, False
            end, self.term = record.end, max(self.term, record.term)
            if record.kind == RecordKind.ENTRY:
                if span is None or span.end != (record.term, record.index - 1):
                    span = EntrySpan(self.source, file, header, [], record.term, record.index, 0, previous)
                    self.spans.append(span)
                if (record.index - span.first) % _MARKED_ENTRIES == 0:
                    span.positions.append(record.position)
                span.last = self.last_index = record.index
                previous, has_end = record.term, True
            elif record.kind == RecordKind.RESET:
                span, previous, self.last_index = None, record.term, record.index
            elif record.kind == RecordKind.TRUNCATE:
                span, previous = None, self._truncate(file, record.index)
            elif record.kind == RecordKind.SEAL:
                has_end = False
        self.has_end = has_end and end > HEADER_BYTES and read(RECORD_BYTES, end) == bytes(RECORD_BYTES)

    def _truncate(self, file: SegmentFile, index: int) -> int | None:
        """Forget the entries from `index` on, and return the term of the one before them."""
        self.spans = [one for one in self.spans if one.first < index]
        self.last_index = index - 1
        for one in self.spans:
            one.last = min(one.last, index - 1)
        return next((one.term for one in self.spans[-1:] if (one.file, one.last) == (file, index - 1)), None)

    def entries(self, since: LogPosition) -> Iterator[Entry]:
        """All valid entries after a position, with any holes between them. Raises as `EntrySpan.entries`."""
        for one in self.spans:
            if one.end > since:
                yield from one.entries(
                    max(one.first, since.entry + 1) if one.term == since.term else one.first, one.last
                )

    def landmarks(self, committed: LogPosition | None = None) -> list[Landmark]:
        """Where each term begins and ends, up to a committed entry; by default up to the last entry. Entries before a
        hole or a snapshot are left out, because they may never have been committed. Raises as `EntrySpan.entries`."""
        at = committed or max((one.end for one in self.spans), default=LogPosition())
        found, starts = list[Landmark](), dict[int, Piece]()
        for one in reversed(self.spans):
            if one.has(at):
                found.append(Landmark(at.entry, at.term))
                starts[at.term] = Piece(one, one.first, min(one.first + 1, at.entry))  # a term starts without data
                at = LogPosition(-1 if one.previous is None else one.previous, one.first - 1)
        return found + [landmark_of(entry) for one, *ends in starts.values() for entry in one.entries(*ends)]

    def contradicts(self, other: "Log") -> bool:
        """Whether it has other content for the last entries of another log. A member that was set back, and has gone on
        from there, uses indexes and terms a second time. Raises as `EntrySpan.entries`."""
        last_of_terms = {one.term: one for one in other.spans}.values()
        pairs = ((own, its) for its in last_of_terms for own in self.spans if own.term == its.term)
        return any(
            [*own.entries(last, last)] != [*its.entries(last, last)]
            for own, its in pairs
            if (last := min(own.last, its.last)) >= max(own.first, its.first)
        )


class Trace(NamedTuple):
    """What shows the history of a member, a mirror or a backup: some entries that it has committed, and its log."""

    committed: Sequence[Landmark]
    log: Log

    def differs(self, other: "Trace") -> bool:
        """Whether one of both is from a fork of the other. Raises as `EntrySpan.entries`."""
        if contradict(self.committed, other.committed) or self.log.contradicts(other.log):
            return True
        return self._has_other_data(other) or other._has_other_data(self)

    def _has_other_data(self, other: "Trace") -> bool:
        """Whether this log has the index and the term of another's landmark, with other data."""
        for one in sorted((one for one in other.committed if one.digest), reverse=True):
            for span in (each for each in self.log.spans if each.has(LogPosition(one.term, one.entry))):
                return contradict([one, *map(landmark_of, span.entries(one.entry, one.entry))])
        return False


def join(spans: Sequence[EntrySpan], start: LogPosition, end: LogPosition) -> list[Piece] | None:
    """The entries that lead from one position to another; None if some are missing. Pure."""
    pieces, at = [], end
    while at.entry > start.entry:
        having = (one for one in spans if one.has(at))
        if (span := min(having, key=lambda one: (one.first, one.previous is None), default=None)) is None:
            return None
        first = max(span.first, start.entry + 1)
        term = span.term if first > span.first else _term_before(span, spans, start)
        if term is None:
            return None
        pieces.append(Piece(span, first, at.entry))
        at = LogPosition(term, first - 1)
    return pieces[::-1] if start in (at, (0, at.entry)) else None  # databases of the first release have no term


def _term_before(span: EntrySpan, spans: Sequence[EntrySpan], start: LogPosition) -> int | None:
    if span.previous is not None:
        return span.previous
    if (index := span.first - 1) == start.entry:
        return start.term if start.term <= span.term else None
    terms = {one.term for one in spans if one.first <= index <= one.last and one.term <= span.term}
    return max(terms) if span.term in terms or len(terms) == 1 else None


def _valid_records(header: Header, read: Read, size: int) -> Iterator[Record]:
    codec, position = header.codec, HEADER_BYTES
    while (found := next(codec.search(read, position, size, 16 * _BLOCK_BYTES), None)) is not None:
        yield found
        position = found.end
        for record in codec.walk(read, position, size):
            yield record
            position = record.end


@contextmanager
def _reading(file: SegmentFile) -> Iterator[tuple[Read, int]]:
    """A function that reads the segment, and its size. A block that the drive cannot read has invalid bytes."""
    disk = Disk()

    def read(length: int, at: int) -> bytes:
        try:
            return disk.read(descriptor, length, file.offset + at)
        except OSError:
            half = length // 2
            return b"\xff" * length if length <= _BLOCK_BYTES else read(half, at) + read(length - half, at + half)

    descriptor = disk.open_readonly(file.path)
    try:
        yield read, disk.size(descriptor) - file.offset
    finally:
        disk.close(descriptor)
