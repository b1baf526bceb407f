"""The in-memory index of the log, which maps an entry to its segment and its term. Does no I/O.

The index has one `EntryRun` for each segment and term, and nothing for single entries, so a long log needs hardly any
memory. Segments hold records in the order they were written, including entries that were later truncated. The index
holds only the valid entries. The running journal and the replay at startup make the same calls, so both arrive at the
same log.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from operator import attrgetter

from metaraft.journal.records import EntryRun
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX

_FIRST, _SEQUENCE = attrgetter("first"), attrgetter("sequence")


class LogIndex:
    """Maps the log entries from `first_index` to `next_index - 1` to their segment files and Raft terms. It stores one
    `EntryRun` for each range of consecutive entries with the same segment and term."""

    def __init__(self, sequence: int, next_index: int) -> None:
        self.first_index = next_index
        self.next_index = next_index
        self.sequence = sequence
        """The sequence number of the newest segment."""
        self.last_term = 0
        """The Raft term of the last entry, or 0 if the log is empty."""
        self.membership_changes: list[int] = []
        """The indexes of the entries that change the membership."""
        self._runs: list[EntryRun] = []
        self._is_run_open = False  # True if the next entry may be added to the last `EntryRun`
        self._can_summarize = True  # True if the newest segment contains no log reset and no membership change

    def begin_segment(self, sequence: int) -> None:
        """Record that later entries are stored in the segment with this sequence number."""
        self.sequence, self._is_run_open, self._can_summarize = sequence, False, True

    def append(self, index: int, term: int, position: int, data: bytes) -> None:
        """Add the next entry, which is stored at offset `position` of the newest segment."""
        assert index == self.next_index, f"entry {index} does not follow {self.next_index - 1}"
        assert term >= self.last_term, (
            f"entry {index} has term {term}, which is lower than the previous entry's term {self.last_term}"
        )
        if term != self.last_term or not self._is_run_open:
            self._runs.append(EntryRun(self.sequence, index, term, position))
            self.last_term, self._is_run_open = term, True
        if data[:1] == MEMBERSHIP_CHANGE_PREFIX:
            self.membership_changes.append(index)
            self._can_summarize = False
        self.next_index = index + 1

    def summarize_newest_segment(self) -> tuple[EntryRun, ...]:
        """Return the entry ranges (`EntryRun`) of the newest segment, which a replay can use instead of reading the
        segment's records.

        The result is empty if the segment has a log reset or a membership change, because entry ranges do not describe
        those.
        """
        return tuple(self._runs[bisect_left(self._runs, self.sequence, key=_SEQUENCE) :]) if self._can_summarize else ()

    def append_segment_summary(self, runs: Sequence[EntryRun], next_index: int) -> None:
        """Add a segment's entries from its summary, without reading its records. They may replace
        entries of earlier segments."""
        self.truncate_from(runs[0].first)
        self._runs += runs
        self.next_index, self.last_term = next_index, runs[-1].term

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on. If the log becomes empty, the next entry gets this index."""
        assert index <= self.next_index
        del self._runs[bisect_left(self._runs, index, key=_FIRST) :]
        self.next_index, self._is_run_open = index, False
        self.first_index = min(self.first_index, index)
        self.last_term = self._runs[-1].term if self._runs else 0
        del self.membership_changes[bisect_left(self.membership_changes, index) :]

    def reset(self, index: int, term: int, position: int) -> None:
        """Replace all entries with a single entry of a higher index, stored at offset `position` of the newest
        segment."""
        assert index >= self.next_index, (
            f"cannot reset the log to entry {index}, which is not after its last entry {self.next_index - 1}"
        )
        self.truncate_from(self.first_index)
        self.first_index = self.next_index = index
        self.append(index, term, position, b"")
        self._can_summarize = False

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is not in the log."""
        if not self.first_index <= index < self.next_index:
            return None
        return self.last_term if index >= self._runs[-1].first else self.find_entry_run(index)[0].term

    def find_entry_run(self, index: int) -> tuple[EntryRun, int]:
        """Return the range of entries with one segment and term (`EntryRun`) that contains the entry at `index`, and
        the index that follows that range."""
        if not self.first_index <= index < self.next_index:
            raise IndexError(
                f"entry {index} is not in the log, which has entries {self.first_index} to {self.next_index - 1}"
            )
        following = bisect_right(self._runs, index, key=_FIRST)
        return self._runs[following - 1], self._first_index_of_entry_run(following)

    def first_index_from_segment(self, sequence: int) -> int:
        """Return the index of the first entry in segment `sequence` or a later segment, or `next_index` if there is
        none."""
        return self._first_index_of_entry_run(bisect_left(self._runs, sequence, key=_SEQUENCE))

    def drop_segments_below(self, sequence: int) -> None:
        """Remove the entries of all segments before segment `sequence`."""
        del self._runs[: bisect_left(self._runs, sequence, key=_SEQUENCE)]
        self.first_index = self._first_index_of_entry_run(0)
        del self.membership_changes[: bisect_left(self.membership_changes, self.first_index)]

    def _first_index_of_entry_run(self, number: int) -> int:
        return self._runs[number].first if number < len(self._runs) else self.next_index
