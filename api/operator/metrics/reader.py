"""Collects the metrics of this process from its components."""

from collections.abc import Callable, Mapping

from api.core.data.buffers import BufferPool
from api.core.data.nodes import Nodes
from api.operator.history import History
from api.operator.metrics.process import Buffers, Port, ProcessMetrics, Requests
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
    program = __version__

    def read() -> ProcessMetrics:
        return ProcessMetrics(
            name=name,
            version=program,
            requests=Requests.of(counters),
            ports={port: _port(*parts) for port, parts in ports.items()},
            buffers=Buffers(buffers.lent_bytes, buffers.bytes_max, buffers.all_waiting),
            latencies_s={node.name: node.latency_s for node in nodes.status()},
            events=dict(events.counts),
            limited=[(*key, count) for key, count in rates.refused.items()],
            delayed_s=[(*key, seconds) for key, seconds in rates.delayed_s.items()],
        )

    return read


def _port(app: ObjectPort, connections: Connections) -> Port:
    return Port(
        requests=app.in_flight,
        requests_max=app.places.slots.most(),
        connections=len(connections.open),
        connections_max=connections.most,
        stalled=len(connections.stalls),
        refused=dict(connections.refused),
        waiting=app.places.slots.waiting.length,
    )
