"""In-memory index of the log: which segment has an entry, and the entry's term. Pure.

The index has one `Run` for each segment and term, and nothing for single entries, so a long log needs hardly any
memory. Segments hold records in the order they were written, including void entries; the index holds only valid ones.
The running journal and the replay at startup make the same calls, so both have the same log.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from operator import attrgetter

from metaraft.journal.records import Run
from metaraft.raft.membership import CHANGE

_FIRST, _SEQUENCE = attrgetter("first"), attrgetter("sequence")


class LogIndex:
    """The runs of the entries `first_index` to `next_index - 1`."""

    def __init__(self, sequence: int, next_index: int) -> None:
        self.first_index = next_index
        self.next_index = next_index
        self.sequence = sequence
        """The newest segment."""
        self.last_term = 0
        """Term of the last entry; 0 in an empty log."""
        self.membership_changes: list[int] = []
        """The indexes of the entries that change the membership."""
        self._runs: list[Run] = []
        self._is_run_open = False  # the next entry may continue the last run
        self._is_plain = True  # the newest segment has no reset and no change of the membership

    def begin_segment(self, sequence: int) -> None:
        """Later entries are in this segment."""
        self.sequence, self._is_run_open, self._is_plain = sequence, False, True

    def append(self, index: int, term: int, position: int, data: bytes) -> None:
        """Add the next entry, at `position` of the newest segment."""
        assert index == self.next_index, f"entry {index} does not follow {self.next_index - 1}"
        assert term >= self.last_term, f"entry {index} of term {term} follows one of term {self.last_term}"
        if term != self.last_term or not self._is_run_open:
            self._runs.append(Run(self.sequence, index, term, position))
            self.last_term, self._is_run_open = term, True
        if data[:1] == CHANGE:
            self.membership_changes.append(index)
            self._is_plain = False
        self.next_index = index + 1

    def summary(self) -> tuple[Run, ...]:
        """The runs of the newest segment, or none if they cannot stand for its records in a replay."""
        return tuple(self._runs[bisect_left(self._runs, self.sequence, key=_SEQUENCE) :]) if self._is_plain else ()

    def append_summary(self, runs: Sequence[Run], next_index: int) -> None:
        """Replay the newest segment from its `summary`. The runs may replace entries of earlier segments."""
        self.truncate_from(runs[0].first)
        self._runs += runs
        self.next_index, self.last_term = next_index, runs[-1].term

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on. If none is left, the next entry has this index."""
        assert index <= self.next_index
        del self._runs[bisect_left(self._runs, index, key=_FIRST) :]
        self.next_index, self._is_run_open = index, False
        self.first_index = min(self.first_index, index)
        self.last_term = self._runs[-1].term if self._runs else 0
        del self.membership_changes[bisect_left(self.membership_changes, index) :]

    def reset(self, index: int, term: int, position: int) -> None:
        """Replace all entries by one with a higher index, at `position` of the newest segment."""
        assert index >= self.next_index, f"entry {index} is not beyond {self.next_index - 1}"
        self.truncate_from(self.first_index)
        self.first_index = self.next_index = index
        self.append(index, term, position, b"")
        self._is_plain = False

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None if it is not in the log."""
        if not self.first_index <= index < self.next_index:
            return None
        return self.last_term if index >= self._runs[-1].first else self.locate(index)[0].term

    def locate(self, index: int) -> tuple[Run, int]:
        """The run that has an entry, and the index after the last entry of that run."""
        if not self.first_index <= index < self.next_index:
            raise IndexError(f"entry {index} is not in the log, which is {self.first_index} to {self.next_index - 1}")
        following = bisect_right(self._runs, index, key=_FIRST)
        return self._runs[following - 1], self._first_of(following)

    def first_from(self, sequence: int) -> int:
        """The first entry in this segment or a later one; `next_index` if they have none."""
        return self._first_of(bisect_left(self._runs, sequence, key=_SEQUENCE))

    def drop_below(self, sequence: int) -> None:
        """Remove the entries of the segments before this one."""
        del self._runs[: bisect_left(self._runs, sequence, key=_SEQUENCE)]
        self.first_index = self._first_of(0)
        del self.membership_changes[: bisect_left(self.membership_changes, self.first_index)]

    def _first_of(self, number: int) -> int:
        return self._runs[number].first if number < len(self._runs) else self.next_index
