"""ReadIndex at the leader: rounds of heartbeats which prove that it was still the leader after a read arrived.

Rules:
* One round is open at a time. Reads that arrive meanwhile share the next round.
* A round starts only after an entry of the leader's own term is committed, and records the commit index.
* A round is confirmed when a majority, including the leader, has responded to appends sent after its start.
* When leadership ends, unconfirmed rounds are dropped.

This module does no I/O. Source: Ongaro's dissertation, 6.4.
"""

import msgspec


class ReadRound(msgspec.Struct, frozen=True):
    """One ReadIndex round. Its reads must see all entries up to `index`, the commit index at the start of the round."""

    round: int
    index: int


class ReadRounds:
    """The ReadIndex rounds of one leader: the open round and the next one. Round numbers are never reused in a
    process."""

    def __init__(self) -> None:
        self.waiting: int | None = None
        """The number of the next round, or None if no reads are waiting for it."""
        self.open: ReadRound | None = None
        """The round that has started and awaits responses from a majority."""
        self.start_sequence = 0
        """The last append sequence number before the open round started. Responses to later appends confirm the
        round."""
        self._last_round = 0

    def join_next_round(self) -> int:
        """Return the number of the round that will confirm the reads which arrive now."""
        if self.waiting is None:
            self.waiting = self._last_round = self._last_round + 1
        return self.waiting

    def begin(self, index: int, sequence: int) -> None:
        """Start the waiting ReadIndex round at commit index `index`. `sequence` is the highest append sequence number
        used so far."""
        assert self.waiting is not None
        assert self.open is None
        self.open = ReadRound(self.waiting, index)
        self.waiting = None
        self.start_sequence = sequence

    def confirm(self) -> ReadRound:
        """Close the open round and return it. Call this once a majority has responded."""
        assert self.open is not None
        confirmed, self.open = self.open, None
        return confirmed

    def drop_unconfirmed_rounds(self) -> None:
        """Drop all unconfirmed rounds, because this member has stopped being the leader."""
        self.open = self.waiting = None
