"""A leader's view of one follower: what the follower has, what is in flight, and what to send next. Does no I/O.

Rules:
* While probing, the leader does not know where the logs match, so it sends one append with entries at a time. While
  replicating, it pipelines appends up to a limit.
* There is no retransmission timer. Each heartbeat refers to the last entry sent. So its response either confirms all
  earlier appends (if responses were lost), or is a conflict (if appends were lost), which starts the retransmission.
* A response counts only if it has the number of an open append. The first conflict closes all open appends, so the
  conflicts of the appends that were pipelined after it have no effect.
* `match` never decreases, and never exceeds the last index of the append that the response is for.
"""

import math
from collections import deque

import msgspec

from metaraft.raft.log import Log, find_conflict_by_term
from metaraft.raft.messages import AppendResponse

INFLIGHT_APPENDS_MAX = 32
"""The maximum number of appends with entries in flight to one follower. 32 batches hide any loopback or rack
latency."""

INFLIGHT_BYTES_MAX = 8 << 20
"""The maximum number of entry bytes in flight to one follower. This is two appends of the largest size."""

OPEN_APPENDS_MAX = 4 * INFLIGHT_APPENDS_MAX
"""The maximum number of appends, including heartbeats, that await a response. Beyond it, the oldest are forgotten."""


class InflightAppend(msgspec.Struct, frozen=True, gc=False):
    """An AppendEntries request that awaits its response. It carries the entries after index `prev`, up to `last`."""

    sequence: int
    prev: int
    last: int
    size: int
    at: float


class FollowerProgress:
    """The leader's record of one follower's replication progress in the current term."""

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.incarnation = ""
        self.connected = False
        self.is_paused = False
        """Whether the follower gets only heartbeats, because its drive has no free space for entries."""
        self.match = 0
        self.next = 0
        self.probing = True
        self.send_now = True
        """Whether the follower must get an AppendEntries message in the current Raft step, even if it is only a
        heartbeat."""
        self.sent_commit = 0
        """The commit index in the last append that was sent to the follower."""
        self.confirmed = 0
        """The highest sequence number of an append that the follower has responded to in this term."""
        self.responded_at = -math.inf
        """The time of the follower's last response in this term."""
        self.round_trip_s = math.inf
        """The round-trip time of the follower's last response."""
        self.lost_entries = False
        """Whether the follower's last response rejected entries that it had already accepted in this term."""
        self._inflight: deque[InflightAppend] = deque()
        self._inflight_with_entries = 0
        self._inflight_bytes = 0

    def reset(self, last_index: int) -> None:
        """Reset the follower's progress, because a new term of leadership has started or the follower was replaced."""
        self.match = 0
        self.confirmed = 0
        self.responded_at = -math.inf
        self._start_probing_for_log_match(last_index + 1)

    def handle_reconnect(self, last_index: int) -> None:
        """Start probing the follower again after a reconnect, because the appends that were in flight are lost."""
        self._start_probing_for_log_match(self.match + 1 if self.match else last_index + 1)

    @property
    def is_idle(self) -> bool:
        """Whether the follower is connected and has responded to all appends."""
        return self.connected and not self._inflight

    def can_send_entries(self) -> bool:
        if self.is_paused:
            return False
        if self.probing:
            return self._inflight_with_entries == 0
        return self._inflight_with_entries < INFLIGHT_APPENDS_MAX and self._inflight_bytes < INFLIGHT_BYTES_MAX

    def needs_snapshot(self, log: Log) -> bool:
        """Return whether the next entries that the follower needs have been compacted out of the log."""
        return self.next - 1 < log.first_index

    def record_sent_append(self, sequence: int, prev: int, last: int, size: int, now: float) -> None:
        self.send_now = False
        self._inflight.append(InflightAppend(sequence, prev, last, size, now))
        if last > prev:
            self._inflight_with_entries += 1
            self._inflight_bytes += size
            if not self.probing:
                self.next = last + 1
        if len(self._inflight) > OPEN_APPENDS_MAX:
            self._drop_oldest_inflight_append()

    def handle_response(self, answer: AppendResponse, log: Log, now: float) -> bool:
        """Update the follower's progress from its response in this term. Return False, changing nothing, if the
        response matches no AppendEntries that awaits one."""
        for sent in self._inflight:
            if sent.sequence == answer.sequence:
                break
        else:
            return False
        if answer.accepted and answer.index != sent.last:
            return False
        while self._inflight and self._inflight[0].sequence <= answer.sequence:
            self._drop_oldest_inflight_append()
        self.responded_at, self.round_trip_s = now, max(0.0, now - sent.at)
        self.confirmed = max(self.confirmed, answer.sequence)
        self.lost_entries = not answer.accepted and (sent.prev <= self.match or answer.index < self.match)
        if answer.accepted:
            self.match = max(self.match, answer.index)
            self.next = max(self.next, self.match + 1)
            self.probing = False
        elif sent.prev > self.match:
            self._start_probing_for_log_match(self._find_probe_index(sent, answer, log) + 1)
            self.send_now = not self.needs_snapshot(log)  # a follower that needs a snapshot cannot be sent any entries
        return True

    def _find_probe_index(self, sent: InflightAppend, answer: AppendResponse, log: Log) -> int:
        """Return the highest index at which the logs may match, after the follower has rejected an append.

        The result is below the rejected append's `prev`, but not below the known `match`.
        """
        found = find_conflict_by_term(log, min(answer.index, sent.prev), answer.hint_term)
        if found is None:  # the entry was compacted, or the logs share none: probe below the first retained entry
            found = min(answer.index, log.first_index - 1)
        return max(self.match, min(found, sent.prev - 1))

    def _start_probing_for_log_match(self, next_index: int) -> None:
        self.next = next_index
        self.probing = True
        self.send_now = True
        self._inflight.clear()
        self._inflight_with_entries = 0
        self._inflight_bytes = 0

    def _drop_oldest_inflight_append(self) -> None:
        sent = self._inflight.popleft()
        if sent.last > sent.prev:
            self._inflight_with_entries -= 1
            self._inflight_bytes -= sent.size
