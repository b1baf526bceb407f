"""The leader times its commits, and slows copies of a database down while commits take longer than they did before."""

import msgspec
import trio

from cluster.errors import TrilithError
from metaraft.server.proposals import Reply

FACTOR_MAX = 8
"""A copy keeps this fraction of its speed: commits may be slow for another reason, and the cluster may lack a member
meanwhile."""

TOLERATED_S = 0.02
"""Commits are slow if they take this much more than twice their usual time."""

_SAMPLE_S = 0.02  # between two commits that are timed
_USUAL_ROUNDS = 16


class _Timed(msgspec.Struct, frozen=True):
    reply: Reply
    began: float
    durations: list[float]

    def ok(self, body: bytes) -> None:
        self.durations.append(trio.current_time() - self.began)
        self.reply.ok(body)

    def error(self, error: TrilithError) -> None:
        self.reply.error(error)


class Slowdown:
    """Copies are to take `factor` times as long as they could. A follower sets the factor from the leader's note."""

    def __init__(self) -> None:
        self.factor = 1
        self._usual_s = 0.0
        self._durations: list[float] = []
        self._sample_at = 0.0

    def timed(self, reply: Reply, now: float) -> Reply:
        """The reply to use for a command that has just arrived."""
        if now < self._sample_at:
            return reply
        self._sample_at = now + _SAMPLE_S
        return _Timed(reply, now, self._durations)

    def adjust(self, *, is_sending: bool) -> None:
        """Judge the commits since the last call. `is_sending`: whether some member's database is being copied."""
        mean_s = sum(self._durations) / len(self._durations) if self._durations else self._usual_s
        self._durations.clear()
        if not is_sending:
            self._usual_s += (mean_s - self._usual_s) / (_USUAL_ROUNDS if self._usual_s else 1)
        is_slow = is_sending and mean_s > 2 * self._usual_s + TOLERATED_S
        self.factor = min(2 * self.factor, FACTOR_MAX) if is_slow else max(1, self.factor // 2)
