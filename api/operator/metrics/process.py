"""The metrics of one API process, in a form that can be sent to the other API processes on its port."""

from typing import Self

import msgspec

from api.runtime.http.counters import Histogram, RequestCounters


class DurationHistogram(msgspec.Struct):
    """A serializable histogram of durations. See `api.runtime.http.counters`."""

    counts: list[int]
    seconds: float

    @classmethod
    def from_histogram(cls, histogram: Histogram) -> Self:
        """Return a snapshot of a live histogram."""
        return cls(histogram.counts[:], histogram.seconds)


class RequestMetrics(msgspec.Struct):
    """The finished requests of a process: their number by operation, status and error code, and their durations."""

    ended: list[tuple[str, int, str, int]]
    durations: dict[str, DurationHistogram]
    first_bytes: dict[str, DurationHistogram]
    received_bytes: int
    sent_bytes: int

    @classmethod
    def from_counters(cls, counters: RequestCounters) -> Self:
        """Return a snapshot of the live request counters."""
        return cls(
            [(*key, count) for key, count in counters.requests.items()],
            {operation: DurationHistogram.from_histogram(one) for operation, one in counters.durations.items()},
            {operation: DurationHistogram.from_histogram(one) for operation, one in counters.first_bytes.items()},
            counters.received_bytes,
            counters.sent_bytes,
        )


class PortMetrics(msgspec.Struct):
    """The current load and the limits of a port. `refused` counts the requests that reached no handler, by error
    code."""

    requests: int
    requests_max: int
    connections: int
    connections_max: int
    stalled: int
    refused: dict[str, int]
    waiting: int = 0


class BufferMetrics(msgspec.Struct):
    """The usage of the transfer buffers. `waiting` is the number of tasks that wait for a buffer."""

    lent_bytes: int
    bytes_max: int
    waiting: int


class ProcessMetrics(msgspec.Struct):
    """The metrics of one API process.

    `latencies_s` is the average time to the first byte of its recent reads, by disk. `events` counts the cluster events
    that it has observed, by kind.
    """

    name: str
    version: str
    requests: RequestMetrics
    ports: dict[str, PortMetrics]
    buffers: BufferMetrics
    latencies_s: dict[str, float]
    events: dict[str, int] = {}
    limited: list[tuple[str, str, str, int]] = []
    """The number of requests that a rate limit has refused, as tuples of the kind and name of the bucket or user, the
    limit, and the count."""
    delayed_s: list[tuple[str, str, float]] = []
    """The time that transfers have waited for a rate limit, as tuples of the kind and name of the bucket or user, and
    the seconds."""
    extra_pids: list[int] = []
    """The pids of the process's extra processes (`api.operator.extras`). All other fields include these processes."""
    extra_cpu_s: float = 0.0
    """The total CPU time of the process's current and previous extra processes."""
