"""Counts requests and their durations for the metrics (`api.operator.metrics`).

Counting is on the path of every request, so these are plain dictionaries and lists, converted when they are read.
"""

from bisect import bisect_left
from collections.abc import Callable

type MetricDefinition[T] = tuple[str, str, Callable[[T], float | None]]
"""The definition of a metric: its name, its help text, and a function that returns an item's value or None."""

DURATIONS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0)
"""The upper bounds of the duration histogram's buckets, excluding the final infinite bucket."""

UNKNOWN_OPERATION = "unknown"
"""The operation label for a request that was refused before its operation was identified."""


class Histogram:
    """A histogram of durations. `counts` has the count of each bucket (not cumulative), and `seconds` is the sum of all
    durations."""

    __slots__ = ("counts", "seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(DURATIONS_S) + 1)
        self.seconds = 0.0


class RequestCounters:
    """The request counters of one process.

    `requests` is keyed by operation, status and error code. The histograms are keyed by operation. Operations and error
    codes are constants in the code and never come from a client, so the number of keys is bounded.
    """

    __slots__ = ("durations", "first_bytes", "received_bytes", "requests", "sent_bytes")

    def __init__(self) -> None:
        self.requests: dict[tuple[str, int, str], int] = {}
        self.durations: dict[str, Histogram] = {}
        self.first_bytes: dict[str, Histogram] = {}
        self.received_bytes = 0
        self.sent_bytes = 0

    def record_request(
        self, operation: str, status: int, code: str, first_byte_s: float | None, seconds: float
    ) -> None:
        """Count a finished request, its total duration, and its time to first byte if a response was started.

        A `status` of 0 means that the server aborted the request without a response.
        """
        operation = operation or UNKNOWN_OPERATION
        key = (operation, status or 599, code)
        self.requests[key] = self.requests.get(key, 0) + 1
        durations = self.durations.get(operation)
        if durations is None:
            durations = self.durations[operation] = Histogram()
            self.first_bytes[operation] = Histogram()
        durations.counts[bisect_left(DURATIONS_S, seconds)] += 1
        durations.seconds += seconds
        if first_byte_s is not None:
            first_bytes = self.first_bytes[operation]
            first_bytes.counts[bisect_left(DURATIONS_S, first_byte_s)] += 1
            first_bytes.seconds += first_byte_s
