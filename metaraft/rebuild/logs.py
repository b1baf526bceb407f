"""Finds the valid entries in journals and mirrors that may have gaps, and joins them into one log. Changes no files.

An index and a term identify one entry, and with it all entries before it (Raft, 5.3). So a log is joined from its end
backwards, and each entry may come from any file that has it. The functions that read files block.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import KIB
from metaraft.journal.records import HEADER_BYTES, RECORD_BYTES, Read, Record, RecordKind, SegmentHeader, decode_header
from metaraft.journal.segments import list_segment_sequences, segment_path
from metaraft.raft.history import Landmark, fingerprint_log_entry, histories_conflict
from metaraft.raft.log import Entry

_BLOCK_BYTES = 4 * KIB
_ENTRIES_PER_OFFSET = 1024


class LogPosition(NamedTuple):
    """The term and the index of a log entry, which compare in that order.

    The log that ends at the highest position has all committed entries of the other logs (Raft, 5.4.1). Comparing
    revisions instead would be wrong, because a deposed leader may have many entries that were never committed.
    """

    term: int = 0
    entry: int = 0


class SegmentFile(NamedTuple):
    """The location of a journal segment: a file, and the `offset` in it at which the segment begins."""

    path: Path
    offset: int = 0


@dataclass(slots=True)
class EntrySpan:
    """A range of valid log entries, `first` to `last`, that have the same term and are in the same segment.

    `positions` has the file offset of every 1,024th entry. `source` describes the log for the operator. `previous` is
    the term of the entry before `first`, if the log shows it.
    """

    source: str
    file: SegmentFile
    header: SegmentHeader
    positions: list[int]
    term: int
    first: int
    last: int
    previous: int | None

    @property
    def end(self) -> LogPosition:
        return LogPosition(self.term, self.last)

    def contains(self, position: LogPosition) -> bool:
        return self.term == position.term and self.first <= position.entry <= self.last

    def entries(self, first: int, last: int) -> Iterator[Entry]:
        """Yield the entries from index `first` to `last`.

        Raises Corrupt (JournalRot) if the file has changed since it was scanned, and OSError if it cannot be opened.
        """
        with _open_segment_tolerantly(self.file) as (read, size):
            for record in self.header.codec.iter_records(
                read, self.positions[(first - self.first) // _ENTRIES_PER_OFFSET], size
            ):
                if record.kind == RecordKind.ENTRY and record.index >= first:
                    yield Entry(record.index, record.term, record.data)
                    if record.index == last:
                        return
        raise Corrupt("JournalRot", f"log entry {last} has disappeared from {self.file.path}")


class EntrySpanPart(NamedTuple):
    """A part of an `EntrySpan`: its entries from index `first` to `last`."""

    span: EntrySpan
    first: int
    last: int


@dataclass(slots=True)
class ScannedLog:
    """The valid entries that were found in one journal or mirror, which may be damaged.

    `term` is the highest term in any record. `last_index` is the last entry that the log is known to have had.
    `has_end` means that nothing suggests that it had more. If `cluster_id` is empty, it is set from the first valid
    header.
    """

    source: str
    cluster_id: str
    spans: list[EntrySpan] = field(default_factory=list)
    incarnation: str = ""
    term: int = 0
    last_index: int = 0
    has_end: bool = False

    def scan_journal(self, folder: Path) -> None:
        """Scan all segments in a journal's folder, and add their valid entries. Raises OSError if a file cannot be
        opened."""
        with suppress(FileNotFoundError):
            for sequence in list_segment_sequences(Disk(), folder):
                self.scan_segment(SegmentFile(segment_path(folder, sequence)))

    def scan_segment(self, file: SegmentFile) -> None:
        """Scan the next segment, and add its valid entries. Raises OSError if the file cannot be opened."""
        self.has_end = False
        with suppress(FileNotFoundError), _open_segment_tolerantly(file) as (read, size):
            header = decode_header(read(HEADER_BYTES, 0))
            if isinstance(header, SegmentHeader) and self.cluster_id in ("", header.cluster_id):
                self.cluster_id, self.incarnation = header.cluster_id, header.incarnation
                self.last_index = header.first_index - 1
                self._scan_records(file, header, read, size)

    def _scan_records(self, file: SegmentFile, header: SegmentHeader, read: Read, size: int) -> None:
        end, span, has_end = HEADER_BYTES, None, True
        previous = header.previous_runs[-1].term if header.previous_runs else None
        for record in _iter_valid_records(header, read, size):
            if record.position != end:
                span, previous, has_end = None, None, False
            end, self.term = record.end, max(self.term, record.term)
            if record.kind == RecordKind.ENTRY:
                if span is None or span.end != (record.term, record.index - 1):
                    span = EntrySpan(self.source, file, header, [], record.term, record.index, 0, previous)
                    self.spans.append(span)
                if (record.index - span.first) % _ENTRIES_PER_OFFSET == 0:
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
        """Drop the entries from `index` on, and return the term of the entry before them, if it is known."""
        self.spans = [one for one in self.spans if one.first < index]
        self.last_index = index - 1
        for one in self.spans:
            one.last = min(one.last, index - 1)
        return next((one.term for one in self.spans[-1:] if (one.file, one.last) == (file, index - 1)), None)

    def entries(self, since: LogPosition) -> Iterator[Entry]:
        """Yield all valid entries after the position `since`. There may be gaps between them.

        Raises Corrupt if a file has changed since it was scanned, and OSError if it cannot be opened.
        """
        for one in self.spans:
            if one.end > since:
                yield from one.entries(
                    max(one.first, since.entry + 1) if one.term == since.term else one.first, one.last
                )

    def landmarks(self, committed: LogPosition | None = None) -> list[Landmark]:
        """Return fingerprints (landmarks) of the entries at the start and the end of each term, up to the entry
        `committed` or else the last entry.

        Entries before a gap or a snapshot are left out, because they may never have been committed. Raises the same
        errors as `EntrySpan.entries`.
        """
        at = committed or max((one.end for one in self.spans), default=LogPosition())
        found, starts = list[Landmark](), dict[int, EntrySpanPart]()
        for one in reversed(self.spans):
            if one.contains(at):
                found.append(Landmark(at.entry, at.term))
                # Takes two entries, because the first entry of a term is the leader's no-op and has no data.
                starts[at.term] = EntrySpanPart(one, one.first, min(one.first + 1, at.entry))
                at = LogPosition(-1 if one.previous is None else one.previous, one.first - 1)
        return found + [fingerprint_log_entry(entry) for one, *ends in starts.values() for entry in one.entries(*ends)]

    def conflicts_with(self, other: ScannedLog) -> bool:
        """Return whether this log has different data than `other` for the last shared entry of any term.

        That happens if a member was reset to an older state and continued from there, reusing indexes and terms. Raises
        the same errors as `EntrySpan.entries`.
        """
        last_of_terms = {one.term: one for one in other.spans}.values()
        pairs = ((own, its) for its in last_of_terms for own in self.spans if own.term == its.term)
        return any(
            [*own.entries(last, last)] != [*its.entries(last, last)]
            for own, its in pairs
            if (last := min(own.last, its.last)) >= max(own.first, its.first)
        )


class RaftHistoryEvidence(NamedTuple):
    """What is known about the Raft history of a member, a mirror or a backup: fingerprints of some committed entries,
    and its log."""

    committed: Sequence[Landmark]
    log: ScannedLog

    def conflicts_with(self, other: RaftHistoryEvidence) -> bool:
        """Return whether the two log histories conflict, which means that one is from a fork (a copy of the cluster
        that has run on its own). Raises the errors of `EntrySpan.entries`."""
        if histories_conflict(self.committed, other.committed) or self.log.conflicts_with(other.log):
            return True
        return self._has_conflicting_data(other) or other._has_conflicting_data(self)

    def _has_conflicting_data(self, other: RaftHistoryEvidence) -> bool:
        """Return whether this log has an entry with the same index and term as one of `other`'s committed entries, but
        with different data."""
        for one in sorted((one for one in other.committed if one.digest), reverse=True):
            for span in (each for each in self.log.spans if each.contains(LogPosition(one.term, one.entry))):
                return histories_conflict([one, *map(fingerprint_log_entry, span.entries(one.entry, one.entry))])
        return False


def join_spans_into_continuous_log(
    spans: Sequence[EntrySpan], start: LogPosition, end: LogPosition
) -> list[EntrySpanPart] | None:
    """Return the pieces of `spans` that form a continuous log from `start` to `end`, or None if entries are missing.

    Does no I/O.
    """
    pieces, at = [], end
    while at.entry > start.entry:
        having = (one for one in spans if one.contains(at))
        if (span := min(having, key=lambda one: (one.first, one.previous is None), default=None)) is None:
            return None
        first = max(span.first, start.entry + 1)
        term = span.term if first > span.first else _term_before_span(span, spans, start)
        if term is None:
            return None
        pieces.append(EntrySpanPart(span, first, at.entry))
        at = LogPosition(term, first - 1)
    # Term 0 matches any term, because databases of the first release did not store it.
    return pieces[::-1] if start in (at, (0, at.entry)) else None


def _term_before_span(span: EntrySpan, spans: Sequence[EntrySpan], start: LogPosition) -> int | None:
    if span.previous is not None:
        return span.previous
    if (index := span.first - 1) == start.entry:
        return start.term if start.term <= span.term else None
    terms = {one.term for one in spans if one.first <= index <= one.last and one.term <= span.term}
    return max(terms) if span.term in terms or len(terms) == 1 else None


def _iter_valid_records(header: SegmentHeader, read: Read, size: int) -> Iterator[Record]:
    codec, position = header.codec, HEADER_BYTES
    while (found := next(codec.search_records(read, position, size, 16 * _BLOCK_BYTES), None)) is not None:
        yield found
        position = found.end
        for record in codec.iter_records(read, position, size):
            yield record
            position = record.end


@contextmanager
def _open_segment_tolerantly(file: SegmentFile) -> Iterator[tuple[Read, int]]:
    """Open a segment, and yield a function that reads from it, and its size. Unreadable blocks are returned as 0xFF
    bytes."""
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
