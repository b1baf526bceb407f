"""Measures the lag of a standby on the standby's own monotonic clock.

The response to a poll names the end of the primary's log, which covers all writes that were acknowledged before the
poll was sent. Once the database has that entry, it is complete up to the moment of the poll. Until that has happened
once since the start, the lag is unknown.
"""

import time
from collections import deque
from typing import NamedTuple

from metaraft.protocol.standbys import StandbyLag

_POLLS_MAX = 1000


def monotonic_s() -> float:
    """Return the time of a monotonic clock that also advances while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class AnsweredPoll(NamedTuple):
    """A poll that was sent at the monotonic time `sent_s`, when the primary's log ended at or before the entry `head`.
    `date_ms` is the primary's wall clock."""

    head: int
    sent_s: float
    date_ms: int


class LagMeter:
    """Tracks how recent the current database is.

    `complete_ms` is the date of that state for messages, or 0 if there is no state.
    """

    def __init__(self) -> None:
        self.complete_ms = 0
        self._started_s = monotonic_s()
        self._reached: AnsweredPoll | None = None
        self._pending = deque[AnsweredPoll]()

    def read(self) -> StandbyLag:
        since_s = self._started_s if self._reached is None else self._reached.sent_s
        return StandbyLag(monotonic_s() - since_s, is_known=self._reached is not None)

    def has_changes_before(self, moment_s: float) -> bool:
        """Return whether the database has all writes that were acknowledged before a time of `monotonic_s`."""
        return self._reached is not None and self._reached.sent_s >= moment_s

    def record_poll(self, poll: AnsweredPoll) -> None:
        if len(self._pending) >= _POLLS_MAX:  # a long lag is measured in larger steps
            self._pending = deque([*self._pending][::2])
        self._pending.append(poll)

    def record_entry(self, index: int, date_ms: int) -> None:
        """Record the last entry that the current database has applied."""
        if self._reached is None or self._reached.head < index:
            self.complete_ms = date_ms
        self.record_complete_index(index)

    def record_complete_index(self, index: int) -> None:
        """Record that the current database has all changes up to an entry."""
        while self._pending and self._pending[0].head <= index:
            self._reached = self._pending.popleft()
            self.complete_ms = self._reached.date_ms
