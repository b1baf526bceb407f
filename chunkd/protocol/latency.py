"""Estimates how soon a daemon will respond to a read."""

from math import exp2

import trio

_LATENCY_MIN_S = 0.001
"""The lowest latency assumed for a daemon. It also applies to a daemon without a measurement."""

_NEW_SAMPLE_WEIGHT = 0.2
_HALF_LIFE_S = 10.0
"""Half-life of a measured latency. It decays so that a node that was slow once is tried again."""


class LatencyEstimate:
    """Load and latency of one node as seen by this process: a moving average that decays."""

    def __init__(self, connections_max: int) -> None:
        self.in_flight = 0
        self._connections_max = connections_max
        self._first_byte_s = 0.0
        self._at = 0.0

    def add(self, first_byte_s: float) -> None:
        """Add a measured time to first byte to the moving average."""
        now = trio.current_time()
        known = self.first_byte_s(now)
        self._first_byte_s = known + _NEW_SAMPLE_WEIGHT * (first_byte_s - known)
        self._at = now

    @property
    def are_most_connections_in_use(self) -> bool:
        """Whether more than three quarters of the connections to the node are in use."""
        return self.in_flight * 4 > self._connections_max * 3

    def expected_wait_s(self, now: float) -> float:
        """Return the expected time to first byte of an additional read, in seconds."""
        decayed_s = self._first_byte_s * exp2((self._at - now) / _HALF_LIFE_S)  # `first_byte_s`, inlined for speed
        return (1 + self.in_flight) * max(decayed_s, _LATENCY_MIN_S)

    def first_byte_s(self, now: float) -> float:
        """Return the average time to first byte, decayed to the time `now`."""
        return self._first_byte_s * exp2((self._at - now) / _HALF_LIFE_S)
