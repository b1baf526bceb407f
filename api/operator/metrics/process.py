"""What one API process counts, as a value that its siblings can read."""

from typing import Self

import msgspec

from api.runtime.http.counters import Histogram, RequestCounters


class Durations(msgspec.Struct):
    """A histogram: see `api.runtime.http.counters`."""

    counts: list[int]
    seconds: float

    @classmethod
    def of(cls, histogram: Histogram) -> Self:
        """A copy."""
        return cls(histogram.counts[:], histogram.seconds)


class Requests(msgspec.Struct):
    """Requests that have ended: their number by operation, status and error code, and histograms by operation."""

    ended: list[tuple[str, int, str, int]]
    durations: dict[str, Durations]
    first_bytes: dict[str, Durations]
    received_bytes: int
    sent_bytes: int

    @classmethod
    def of(cls, counters: RequestCounters) -> Self:
        """A copy."""
        return cls(
            [(*key, count) for key, count in counters.requests.items()],
            {operation: Durations.of(one) for operation, one in counters.durations.items()},
            {operation: Durations.of(one) for operation, one in counters.first_bytes.items()},
            counters.received_bytes,
            counters.sent_bytes,
        )


class Port(msgspec.Struct):
    """A port at this moment. `refused`: requests that reached no handler, by error code."""

    requests: int
    requests_max: int
    connections: int
    connections_max: int
    stalled: int
    refused: dict[str, int]
    waiting: int = 0


class Buffers(msgspec.Struct):
    """The memory for transfers. `waiting`: how many tasks wait for some."""

    lent_bytes: int
    bytes_max: int
    waiting: int


class ProcessMetrics(msgspec.Struct):
    """The metrics of one process. `latencies_s`: the average time to the first byte of its recent reads, by disk.
    `events`: how many events of the cluster it has observed, by kind; a sibling of an older version sends none."""

    name: str
    version: str
    requests: Requests
    ports: dict[str, Port]
    buffers: Buffers
    latencies_s: dict[str, float]
    events: dict[str, int] = {}
    limited: list[tuple[str, str, str, int]] = []
    """The requests that a rate limit has refused, by kind, name and limit."""
    delayed_s: list[tuple[str, str, float]] = []
    """The time that transfers have waited for a rate limit, by kind and name."""
    extra_pids: list[int] = []
    """Its extra processes (`api.operator.extras`), which all other fields include."""
    extra_cpu_s: float = 0.0
    """The CPU time of its present and previous extra processes."""
