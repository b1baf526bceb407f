"""Transfers the metric counters of an extra API process (started under load) to the first API process, so that no
counter decreases when the extra process exits.

The counters are transferred with each periodic report. An extra process that is killed loses the counts since its last
report, because a message for each request would cost more than the extra process gains.
"""

from dataclasses import dataclass
from operator import add

from api.operator.metrics.process import ProcessMetrics
from api.runtime.admission.rates import RateLimiter
from api.runtime.http.counters import Histogram, RequestCounters
from api.runtime.server.connection_limits import Connections


@dataclass(frozen=True)
class Counts:
    """The objects of one process that hold the metric counters of the object port."""

    requests: RequestCounters
    connections: Connections
    rates: RateLimiter

    def clear(self) -> None:
        """Reset all counters to zero."""
        own = self.requests
        own.received_bytes = own.sent_bytes = 0
        for table in (own.requests, own.durations, own.first_bytes, self.rates.refused, self.rates.delayed_s):
            table.clear()
        self.connections.refused.clear()

    def add(self, other: ProcessMetrics) -> None:
        """Add the counters of another process to the counters of this process."""
        own, more = self.requests, other.requests
        own.received_bytes += more.received_bytes
        own.sent_bytes += more.sent_bytes
        for operation, status, code, count in more.ended:
            own.requests[operation, status, code] = own.requests.get((operation, status, code), 0) + count
        for histograms, added in ((own.durations, more.durations), (own.first_bytes, more.first_bytes)):
            for operation, durations in added.items():
                histogram = histograms.setdefault(operation, Histogram())
                histogram.counts = [*map(add, histogram.counts, durations.counts, strict=False)]
                histogram.seconds += durations.seconds
        self.connections.refused.update(other.ports["object"].refused)
        self.rates.refused.update({row[:3]: row[3] for row in other.limited})
        for kind, name, seconds in other.delayed_s:
            self.rates.delayed_s[kind, name] = self.rates.delayed_s.get((kind, name), 0.0) + seconds


def add_gauges(total: ProcessMetrics, other: ProcessMetrics) -> None:
    """Add the gauge metrics (current resource usage and limits) of another API process to `total`."""
    for own, more in ((total.ports["object"], other.ports["object"]), (total.buffers, other.buffers)):
        for name in own.__struct_fields__:
            if name != "refused":
                setattr(own, name, getattr(own, name) + getattr(more, name))
