"""In-memory index from log entries to file positions, eight bytes per entry. Pure.

Segments hold records in the order they were written, including void entries; the index holds only valid ones. The
running journal and the replay at startup make the same calls, so both have the same log.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from metaraft.raft.membership import CHANGE


class Span:
    """The valid entries of one segment; entry `first + n` is at `positions[n]`."""

    __slots__ = ("first", "positions", "sequence")

    def __init__(self, sequence: int, first: int) -> None:
        self.sequence = sequence
        self.first = first
        self.positions = array("Q")

    @property
    def stop(self) -> int:
        """Index after the segment's last valid entry."""
        return self.first + len(self.positions)


class LogIndex:
    """Positions and terms of the entries `first_index` to `next_index - 1`, by segment."""

    def __init__(self, sequence: int, next_index: int) -> None:
        self.first_index = next_index
        self.next_index = next_index
        self.spans = [Span(sequence, next_index)]
        self.last_term = 0
        """Term of the last entry; 0 in an empty log."""
        self.membership_changes: list[int] = []
        """The indexes of the entries that change the membership."""
        self._term_starts: list[int] = []  # first entry of each term: few, even in a log of millions
        self._terms: list[int] = []

    def begin_segment(self, sequence: int) -> None:
        """Later entries are in this segment."""
        self.spans.append(Span(sequence, self.next_index))

    def append(self, index: int, term: int, position: int, data: bytes) -> None:
        """Add the next entry, at `position` of the newest segment."""
        assert index == self.next_index, f"entry {index} does not follow {self.next_index - 1}"
        assert term >= self.last_term, f"entry {index} of term {term} follows one of term {self.last_term}"
        if term != self.last_term or not self._terms:
            self._term_starts.append(index)
            self._terms.append(term)
            self.last_term = term
        if data[:1] == CHANGE:
            self.membership_changes.append(index)
        self.spans[-1].positions.append(position)
        self.next_index = index + 1

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on. If none is left, the next entry has this index."""
        assert index <= self.next_index
        for span in reversed(self.spans):
            if span.first < index:
                del span.positions[index - span.first :]
                break
            del span.positions[:]
            span.first = index
        self.next_index = index
        self.first_index = min(self.first_index, index)
        while self._term_starts and self._term_starts[-1] >= index:
            self._term_starts.pop()
            self._terms.pop()
        self.last_term = self._terms[-1] if self._terms else 0
        del self.membership_changes[bisect_left(self.membership_changes, index) :]

    def reset(self, index: int, term: int, position: int) -> None:
        """Replace all entries by one with a higher index, at `position` of the newest segment."""
        assert index >= self.next_index, f"entry {index} is not beyond {self.next_index - 1}"
        for span in self.spans:
            span.first = index
            del span.positions[:]
        self.first_index = self.next_index = index
        self._term_starts, self._terms, self.last_term, self.membership_changes = [], [], 0, []
        self.append(index, term, position, b"")

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None if it is not in the log."""
        if not self.first_index <= index < self.next_index:
            return None
        return self._terms[bisect_right(self._term_starts, index) - 1]

    def locate(self, index: int, stop: int) -> tuple[int, Sequence[int]]:
        """The sequence of the segment that holds entry `index`, and the positions of its entries from there to
        `stop - 1`."""
        for span in reversed(self.spans):
            if span.first <= index < span.stop:
                return span.sequence, span.positions[index - span.first : stop - span.first]
        raise IndexError(f"entry {index} is not in the log, which is {self.first_index} to {self.next_index - 1}")

    def droppable(self, below_index: int, durable_index: int) -> int:
        """Number of oldest segments that hold no entry from `below_index` on, and are followed by an entry that is
        durable (at or below `durable_index`)."""
        count = 0
        following = [self.next_index]
        for span in reversed(self.spans[1:]):
            following.append(span.first if span.positions else following[-1])
        following.reverse()  # following[k]: first valid index after span k
        for span, first_after in zip(self.spans[:-1], following, strict=False):
            if (span.positions and span.stop > below_index) or first_after > durable_index:
                break
            count += 1
        return count

    def drop_oldest(self, count: int) -> list[int]:
        """Remove the oldest `count` segments; returns their sequences."""
        dropped = [span.sequence for span in self.spans[:count]]
        del self.spans[:count]
        self.first_index = next((span.first for span in self.spans if span.positions), self.next_index)
        keep = max(0, bisect_right(self._term_starts, self.first_index) - 1)
        del self._term_starts[:keep], self._terms[:keep]
        del self.membership_changes[: bisect_left(self.membership_changes, self.first_index)]
        return dropped
