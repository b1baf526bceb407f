"""Throttles database copies while they make commits slower than usual, as measured by the leader."""

import msgspec
import trio

from cluster.errors import TrilithError
from metaraft.server.proposals import Reply

SLOWDOWN_FACTOR_MAX = 8
"""The largest factor by which a database copy is slowed down.

A copy must keep some speed, because commits may be slow for another reason, and the cluster may lack a member until the
copy is done.
"""

LATENCY_MARGIN_S = 0.02
"""The margin used to detect slow commits: a commit is slow if it takes more than twice the usual commit time plus this
margin."""

_SAMPLE_S = 0.02  # minimum interval between two commits whose latency is measured
_USUAL_ROUNDS = 16


class _TimedReply(msgspec.Struct, frozen=True):
    reply: Reply
    began: float
    durations: list[float]

    def ok(self, body: bytes) -> None:
        self.durations.append(trio.current_time() - self.began)
        self.reply.ok(body)

    def error(self, error: TrilithError) -> None:
        self.reply.error(error)


class DatabaseCopyThrottle:
    """The throttle for database copies, which are made to take `factor` times as long as they would at full speed.

    The leader computes the factor from commit latency. A follower gets it from the leader's `LeaderUpdate`.
    """

    def __init__(self) -> None:
        self.factor = 1
        self._usual_s = 0.0
        self._durations: list[float] = []
        self._sample_at = 0.0

    def maybe_measure_reply_latency(self, reply: Reply, now: float) -> Reply:
        """Return the reply to use for a new command, wrapped to measure the commit latency if the last measurement is
        old enough."""
        if now < self._sample_at:
            return reply
        self._sample_at = now + _SAMPLE_S
        return _TimedReply(reply, now, self._durations)

    def adjust_slowdown_factor(self, *, is_sending: bool) -> None:
        """Adjust the slowdown factor for database copies to the latency of the commits since the last call.

        `is_sending` is whether any member's database is being copied.
        """
        mean_s = sum(self._durations) / len(self._durations) if self._durations else self._usual_s
        self._durations.clear()
        if not is_sending:
            self._usual_s += (mean_s - self._usual_s) / (_USUAL_ROUNDS if self._usual_s else 1)
        is_slow = is_sending and mean_s > 2 * self._usual_s + LATENCY_MARGIN_S
        self.factor = min(2 * self.factor, SLOWDOWN_FACTOR_MAX) if is_slow else max(1, self.factor // 2)
