"""Reads the entries that are not cached from their segment files, and verifies their checksums.

The index does not store the positions of single entries. A read finds its first entry by bisecting the file, unless it
continues a recent read.

Only one of the older segment files is open at a time: the one that was read last. The caller must hold the journal's
lock. A read error raises OSError, and invalid content raises Corrupt (JournalRot).
"""

from array import array
from collections import deque
from collections.abc import Mapping
from functools import partial

from cluster.disk import Disk
from cluster.limits import KIB
from metaraft.journal.index import LogIndex
from metaraft.journal.records import RECORD_BYTES, EntryRun, Read, RecordKind
from metaraft.journal.segments import Segment, journal_corruption_error
from metaraft.raft.log import Entry

_ENTRY_KINDS = (RecordKind.ENTRY, RecordKind.RESET)
_READ_BYTES_MIN, _READ_BYTES_MAX = 4 * KIB, 256 * KIB
# The number of recent reads whose file offsets are remembered: several for each follower, the apply loop and the
# metadata mirror.
_RECENT_READS = 32


class SegmentReader:
    """Reads log entries from segment files. It shares `index` and `segments` with the journal, which modifies them."""

    def __init__(self, disk: Disk, index: LogIndex, segments: Mapping[int, Segment]) -> None:
        self._disk = disk
        self._index = index
        self._segments = segments
        self._open: tuple[int, int] | None = None  # (segment sequence number, file descriptor)
        # Recent reads, each as (its `EntryRun`, index of its first entry, file offsets of its entries).
        self._recent: deque[tuple[EntryRun, int, array[int]]] = deque(maxlen=_RECENT_READS)

    def read(self, index: int, stop: int, budget: int) -> list[Entry]:
        """Return entries from `index` on: at least one, and at most as many as a single read from one segment
        yields."""
        run, run_stop = self._index.find_entry_run(index)
        segment, count = self._segments[run.sequence], min(stop, run_stop) - index
        read = partial(self._disk.read, self._get_segment_fd(run.sequence, segment))
        wanted = max(_READ_BYTES_MIN, min(_READ_BYTES_MAX, budget + RECORD_BYTES))
        position = self._find_cached_entry_offset(run, index) or _find_entry_offset(segment, read, run, index)
        found: list[Entry] = []
        positions = array("Q", [position])
        while not found:
            start, window = position, segment.codec.read_window(read, position, wanted, segment.end)
            for record in segment.codec.decode_records(window, 0, start):
                if record.kind in _ENTRY_KINDS:
                    if len(found) == count or record.index != index + len(found):
                        break
                    found.append(Entry(record.index, record.term, record.data))
                    positions.append(record.end)
                position = record.end
            # Nothing was decoded, so the first requested entry is corrupt. A later corrupt entry fails the next read
            # instead.
            if position == start:
                raise journal_corruption_error(segment.path, position, f"entry {index} is lost: invalid record")
        self._recent.appendleft((run, index, positions))
        return found

    def _find_cached_entry_offset(self, run: EntryRun, index: int) -> int | None:
        """Return a known file offset from which the entry at `index` is the next entry, or None if there is no such
        offset."""
        for recent_run, first, positions in self._recent:
            if recent_run is run and 0 <= index - first < len(positions):
                return positions[index - first]
        return run.position if index == run.first else None

    def close_file_if_segment_deleted(self) -> None:
        """Close the open file if its segment has been deleted from the journal."""
        if self._open is not None and self._open[0] not in self._segments:
            self.close()

    def close(self) -> None:
        """Close the open file, if any."""
        if self._open is not None:
            self._disk.close(self._open[1])
            self._open = None

    def _get_segment_fd(self, sequence: int, segment: Segment) -> int:
        if segment.fd is not None:
            return segment.fd
        if self._open is None or self._open[0] != sequence:
            self.close()
            self._open = (sequence, self._disk.open(segment.path))
        return self._open[1]


def _find_entry_offset(segment: Segment, read: Read, run: EntryRun, index: int) -> int:
    """Find the file offset of a log entry by binary search. `run` is the range of entries with one segment and term
    that contains it.

    If the entry is corrupt, return the end of the last valid entry before it. Truncated entries after the run cannot
    mislead the search: a later entry with this index or a lower one would have truncated the wanted entry too.
    """
    low, high = run.position, segment.end
    while low < high:
        middle = (low + high) // 2
        records = segment.codec.search_records(read, middle, high, _READ_BYTES_MIN)
        record = next((record for record in records if record.kind in _ENTRY_KINDS), None)
        if record is None or record.index > index:
            high = middle
        elif record.index < index:
            low = record.end
        else:
            return record.position
    return low
