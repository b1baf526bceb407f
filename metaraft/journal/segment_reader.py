"""Reads entries that are no longer cached from their segments, and verifies their checksums.

One file of the older segments is open at a time: the one read last. The caller holds the journal's lock. Read errors
are raised as OSError, wrong content as Corrupt (JournalRot).
"""

from collections.abc import Mapping
from functools import partial

from cluster.disk import Disk
from cluster.limits import KIB
from metaraft.journal.index import LogIndex
from metaraft.journal.records import DATA_BYTES_MAX, RECORD_BYTES, RecordKind
from metaraft.journal.segments import Segment, corruption
from metaraft.raft.log import Entry

_ENTRY_KINDS = (RecordKind.ENTRY, RecordKind.RESET)
_READ_BYTES_MIN, _READ_BYTES_MAX = 4 * KIB, 256 * KIB


class SegmentReader:
    """Reads entries of a log. `index` and `segments` (by sequence) are those of the journal, which changes them."""

    def __init__(self, disk: Disk, index: LogIndex, segments: Mapping[int, Segment]) -> None:
        self._disk = disk
        self._index = index
        self._segments = segments
        self._open: tuple[int, int] | None = None  # (sequence, descriptor)

    def read(self, index: int, stop: int, budget: int) -> list[Entry]:
        """Entries from `index` on, with one read from one segment: at least one, at most what the read returned."""
        sequence, positions = self._index.locate(index, stop)
        segment, first = self._segments[sequence], positions[0]
        read = partial(self._disk.read, self._descriptor(sequence, segment))
        wanted = max(_READ_BYTES_MIN, min(_READ_BYTES_MAX, budget + RECORD_BYTES))
        window = segment.codec.read_window(read, first, wanted, first + RECORD_BYTES + DATA_BYTES_MAX)
        found: list[Entry] = []
        following = iter(positions)
        position = next(following)
        for record in segment.codec.decode_all(window, 0, first):
            if record.position != position:
                continue  # a vote, a mark, or a void entry
            if record.index != index or record.kind not in _ENTRY_KINDS:
                break
            found.append(Entry(index, record.term, record.data))
            index, position = index + 1, next(following, 0)
            if not position:
                break
        if not found:  # a later entry that is corrupt is the first of the next read
            raise corruption(segment.path, first, f"entry {index} is gone")
        return found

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
