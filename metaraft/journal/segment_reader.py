"""Reads entries that are no longer cached from their segments, and verifies their checksums.

The index has no positions of single entries. A read finds its first entry by bisecting the file, unless it continues a
recent read.

One file of the older segments is open at a time: the one read last. The caller holds the journal's lock. Read errors
are raised as OSError, wrong content as Corrupt (JournalRot).
"""

from array import array
from collections import deque
from collections.abc import Mapping
from functools import partial

from cluster.disk import Disk
from cluster.limits import KIB
from metaraft.journal.index import LogIndex
from metaraft.journal.records import RECORD_BYTES, Read, RecordKind, Run
from metaraft.journal.segments import Segment, corruption
from metaraft.raft.log import Entry

_ENTRY_KINDS = (RecordKind.ENTRY, RecordKind.RESET)
_READ_BYTES_MIN, _READ_BYTES_MAX = 4 * KIB, 256 * KIB
_RECENT_READS = 32  # several for each follower, the applier and the mirror


class SegmentReader:
    """Reads entries of a log. `index` and `segments` (by sequence) are those of the journal, which changes them."""

    def __init__(self, disk: Disk, index: LogIndex, segments: Mapping[int, Segment]) -> None:
        self._disk = disk
        self._index = index
        self._segments = segments
        self._open: tuple[int, int] | None = None  # (sequence, descriptor)
        self._recent: deque[tuple[Run, int, array[int]]] = deque(maxlen=_RECENT_READS)  # (run, index, positions)

    def read(self, index: int, stop: int, budget: int) -> list[Entry]:
        """Entries from `index` on, with one read from one segment: at least one, at most what the read returned."""
        run, run_stop = self._index.locate(index)
        segment, count = self._segments[run.sequence], min(stop, run_stop) - index
        read = partial(self._disk.read, self._descriptor(run.sequence, segment))
        wanted = max(_READ_BYTES_MIN, min(_READ_BYTES_MAX, budget + RECORD_BYTES))
        position = self._known_position(run, index) or _bisect(segment, read, run, index)
        found: list[Entry] = []
        positions = array("Q", [position])
        while not found:
            start, window = position, segment.codec.read_window(read, position, wanted, segment.end)
            for record in segment.codec.decode_all(window, 0, start):
                if record.kind in _ENTRY_KINDS:
                    if len(found) == count or record.index != index + len(found):
                        break
                    found.append(Entry(record.index, record.term, record.data))
                    positions.append(record.end)
                position = record.end
            if position == start:  # a later entry that is corrupt is the first of the next read
                raise corruption(segment.path, position, f"entry {index} is gone: invalid record")
        self._recent.appendleft((run, index, positions))
        return found

    def _known_position(self, run: Run, index: int) -> int | None:
        """A position from which only votes and marks precede the entry."""
        for recent_run, first, positions in self._recent:
            if recent_run is run and 0 <= index - first < len(positions):
                return positions[index - first]
        return run.position if index == run.first else None

    def close_dropped(self) -> None:
        """Close the open file if its segment was dropped."""
        if self._open is not None and self._open[0] not in self._segments:
            self.close()

    def close(self) -> None:
        """Close the open file, if any."""
        if self._open is not None:
            self._disk.close(self._open[1])
            self._open = None

    def _descriptor(self, sequence: int, segment: Segment) -> int:
        if segment.fd is not None:
            return segment.fd
        if self._open is None or self._open[0] != sequence:
            self.close()
            self._open = (sequence, self._disk.open(segment.path))
        return self._open[1]


def _bisect(segment: Segment, read: Read, run: Run, index: int) -> int:
    """The position of an entry of a run; if the entry is corrupt, the end of the last valid entry before it.

    Void entries after the run do not mislead the search: one with this index or a lower one would have made the entry
    void too.
    """
    low, high = run.position, segment.end
    while low < high:
        middle = (low + high) // 2
        records = segment.codec.search(read, middle, high, _READ_BYTES_MIN)
        record = next((record for record in records if record.kind in _ENTRY_KINDS), None)
        if record is None or record.index > index:
            high = middle
        elif record.index < index:
            low = record.end
        else:
            return record.position
    return low
