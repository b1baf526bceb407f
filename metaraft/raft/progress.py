"""A leader's view of one follower: what it has, what is in flight, and what to send next. Pure.

Rules:
* Probing: it is not known where the logs match, so one append with entries is sent at a time. Replicating: appends are
  pipelined, up to a limit. There is no retransmission timer: each heartbeat follows the last entry sent, so its
  response either confirms all earlier appends (responses were lost) or is a conflict (appends were lost), which starts
  the retransmission.
* A response counts only if it has the number of an open append. The first conflict closes all open ones, so conflicts
  of the appends pipelined after it have no effect.
* `match` only rises, and never above the last index of the append responded to.
"""

import math
from collections import deque

import msgspec

from metaraft.raft.log import Log, last_index_with
from metaraft.raft.messages import AppendResponse

APPENDS_MAX = 32
"""Appends with entries in flight to one follower (32 batches hide any loopback or rack latency)."""

BYTES_MAX = 8 << 20
"""Bytes of entries in flight to one follower: two appends of the largest size."""

OPEN_MAX = 4 * APPENDS_MAX
"""Appends awaiting a response, heartbeats included; beyond it the oldest are dropped."""


class Sent(msgspec.Struct, frozen=True, gc=False):
    """An append awaiting its response: it has the entries after `prev` up to `last`."""

    sequence: int
    prev: int
    last: int
    size: int
    at: float


class Peer:
    """Progress of one follower in this term."""

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.incarnation = ""
        self.connected = False
        self.is_paused = False
        """Whether it gets only heartbeats, because it has no room for entries."""
        self.match = 0
        self.next = 0
        self.probing = True
        self.send_now = True
        """Whether to send it something in this step, if only a heartbeat."""
        self.sent_commit = 0
        """The commit index in the last append."""
        self.confirmed = 0
        """Highest number of an append that it responded to in this term."""
        self.responded_at = -math.inf
        """When it last responded in this term."""
        self.round_trip_s = math.inf
        """How long its last response took."""
        self.lost_entries = False
        """Whether its last response rejected entries that it had accepted in this term."""
        self._open: deque[Sent] = deque()
        self._with_entries = 0
        self._bytes = 0

    def reset(self, last_index: int) -> None:
        """A term of leadership started, or the slot has another incarnation."""
        self.match = 0
        self.confirmed = 0
        self.responded_at = -math.inf
        self._probe(last_index + 1)

    def reconnected(self, last_index: int) -> None:
        """There is a new connection: appends in flight are lost."""
        self._probe(self.match + 1 if self.match else last_index + 1)

    @property
    def is_idle(self) -> bool:
        """Whether it is connected and has responded to all appends."""
        return self.connected and not self._open

    def can_send(self) -> bool:
        if self.is_paused:
            return False
        if self.probing:
            return self._with_entries == 0
        return self._with_entries < APPENDS_MAX and self._bytes < BYTES_MAX

    def needs_snapshot(self, log: Log) -> bool:
        """Whether the next entries it needs were cut from the log."""
        return self.next - 1 < log.first_index

    def sent(self, sequence: int, prev: int, last: int, size: int, now: float) -> None:
        self.send_now = False
        self._open.append(Sent(sequence, prev, last, size, now))
        if last > prev:
            self._with_entries += 1
            self._bytes += size
            if not self.probing:
                self.next = last + 1
        if len(self._open) > OPEN_MAX:
            self._close()

    def answered(self, answer: AppendResponse, log: Log, now: float) -> bool:
        """Process a response of this term. False: it matches no open append, and changed nothing."""
        for sent in self._open:
            if sent.sequence == answer.sequence:
                break
        else:
            return False
        if answer.accepted and answer.index != sent.last:
            return False
        while self._open and self._open[0].sequence <= answer.sequence:
            self._close()
        self.responded_at, self.round_trip_s = now, max(0.0, now - sent.at)
        self.confirmed = max(self.confirmed, answer.sequence)
        self.lost_entries = not answer.accepted and (sent.prev <= self.match or answer.index < self.match)
        if answer.accepted:
            self.match = max(self.match, answer.index)
            self.next = max(self.next, self.match + 1)
            self.probing = False
        elif sent.prev > self.match:
            self._probe(self._probe_index(sent, answer, log) + 1)
            self.send_now = not self.needs_snapshot(log)  # without a snapshot there is nothing to send
        return True

    def _probe_index(self, sent: Sent, answer: AppendResponse, log: Log) -> int:
        """The highest index where the logs may match: below the rejected append's `prev`, not below the known match."""
        found = last_index_with(log, min(answer.index, sent.prev), answer.hint_term)
        if found is None:  # cut off, or nothing in common: below all kept entries
            found = min(answer.index, log.first_index - 1)
        return max(self.match, min(found, sent.prev - 1))

    def _probe(self, next_index: int) -> None:
        self.next = next_index
        self.probing = True
        self.send_now = True
        self._open.clear()
        self._with_entries = 0
        self._bytes = 0

    def _close(self) -> None:
        sent = self._open.popleft()
        if sent.last > sent.prev:
            self._with_entries -= 1
            self._bytes -= sent.size
