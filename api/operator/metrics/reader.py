"""Collects the metrics of this process from its components."""

from collections.abc import Callable, Mapping

from api.core.data.buffers import BufferPool
from api.core.data.nodes import Nodes
from api.operator.history import History
from api.operator.metrics.process import BufferMetrics, PortMetrics, ProcessMetrics, RequestMetrics
from api.runtime.admission.rates import RateLimiter
from api.runtime.http.counters import RequestCounters
from api.runtime.server.connection_limits import Connections
from api.runtime.server.port import ObjectPort
from trilith import __version__


def metrics_reader(
    name: str,
    counters: RequestCounters,
    ports: Mapping[str, tuple[ObjectPort, Connections]],
    buffers: BufferPool,
    nodes: Nodes,
    events: History,
    rates: RateLimiter,
) -> Callable[[], ProcessMetrics]:
    """Return a function that reads the current metrics. `ports` is keyed by name, and the caller may add ports
    later."""
    version = __version__

    def read() -> ProcessMetrics:
        return ProcessMetrics(
            name=name,
            version=version,
            requests=RequestMetrics.from_counters(counters),
            ports={port: _port_metrics(*parts) for port, parts in ports.items()},
            buffers=BufferMetrics(buffers.lent_bytes, buffers.bytes_max, buffers.total_waiting_tasks),
            latencies_s={node.name: node.latency_s for node in nodes.status()},
            events=dict(events.counts),
            limited=[(*key, count) for key, count in rates.refused.items()],
            delayed_s=[(*key, seconds) for key, seconds in rates.delayed_s.items()],
        )

    return read


def _port_metrics(app: ObjectPort, connections: Connections) -> PortMetrics:
    return PortMetrics(
        requests=app.in_flight,
        requests_max=app.request_slots.slots.most(),
        connections=len(connections.open),
        connections_max=connections.connections_max,
        stalled=len(connections.stalls),
        refused=dict(connections.refused),
        waiting=app.request_slots.slots.waiting.length,
    )
