"""The Prometheus metrics of an edge. The HTTP metrics have the same names as at the origin.

`report_counters_to_origin` sends the edge's counters to the origin for `trilith edge list`, and receives the origin's
hosts in return.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

import trio
from msgspec.structs import replace
from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, Metric

from api.edge.cache.cache import Cache
from api.edge.cache.forwarder import Forwarder
from api.edge.public.reads import PublicReads
from api.edge.upstream.hosts import OriginHost, Upstream
from api.operator.metrics.families import metric_families, request_metric_families
from api.operator.metrics.process import RequestMetrics
from api.protocols.origin.calls import REPORT
from api.protocols.origin.protocol import decode, encode
from api.protocols.origin.registry import IDLE_REPORT_S, REPORT_S
from api.runtime.http.counters import MetricDefinition, RequestCounters
from api.runtime.server.connection_limits import Connections
from cluster.errors import TrilithError
from metaraft.protocol.commands.edges import EdgeReport

_CACHE_METRICS: tuple[MetricDefinition[Cache], ...] = (
    (
        "trilith_edge_hit_bytes_total",
        "Bytes sent to clients that were already cached.",
        lambda cache: cache.counters.hit_bytes,
    ),
    (
        "trilith_edge_miss_bytes_total",
        "Bytes sent to clients that had to be fetched from the origin.",
        lambda cache: cache.counters.miss_bytes,
    ),
    (
        "trilith_edge_fetched_bytes_total",
        "Bytes fetched from the origin.",
        lambda cache: cache.counters.fetched_bytes,
    ),
    (
        "trilith_edge_damaged_blocks_total",
        "Cached blocks that were found to be damaged.",
        lambda cache: cache.counters.damaged_blocks,
    ),
    (
        "trilith_edge_evicted_chunks_total",
        "Chunks evicted from the cache to free space.",
        lambda cache: cache.store.evicted_chunks,
    ),
    ("trilith_edge_failed_writes_total", "Failed writes to the cache's disk.", lambda cache: cache.store.failed_writes),
    (
        "trilith_edge_cached_chunks",
        "Chunks in the cache, including partly cached chunks.",
        lambda cache: len(cache.store),
    ),
    ("trilith_edge_cached_bytes", "Disk space used by the cached chunks.", lambda cache: cache.store.used_bytes),
    (
        "trilith_edge_cached_bytes_max",
        "The configured maximum size of the cache.",
        lambda cache: cache.store.size_bytes,
    ),
)
_ORIGIN_UP_METRIC: MetricDefinition[OriginHost] = (
    "trilith_edge_origin_up",
    "Whether a host of the origin serves reads.",
    lambda host: not host.failure,
)
_CONNECTIONS_METRIC: MetricDefinition[int] = ("trilith_edge_connections", "Open client connections.", float)


@dataclass(frozen=True)
class Metrics:
    """A Prometheus collector that reads the metrics from the components of an edge."""

    name: str
    requests: RequestCounters
    connections: Connections
    upstream: Upstream
    cache: Cache
    forwarder: Forwarder

    def text(self) -> bytes:
        """Return all metrics in the Prometheus text format."""
        return generate_latest(self)

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families of the edge."""
        edge = (self.name,)
        yield from request_metric_families({self.name: RequestMetrics.from_counters(self.requests)})
        yield from metric_families(("edge",), _CACHE_METRICS, [(edge, self.cache)])
        yield from metric_families(("edge",), (_CONNECTIONS_METRIC,), [(edge, len(self.connections.open))])
        yield from metric_families(
            ("edge", "origin"), (_ORIGIN_UP_METRIC,), [((self.name, host.url), host) for host in self.upstream.hosts]
        )
        text = "Responses, by how much of their bodies was cached."
        responses = CounterMetricFamily("trilith_edge_responses", text, labels=("edge", "cache"))
        for outcome in ("hit", "partial", "miss", "bypass"):
            responses.add_metric((self.name, outcome), self.forwarder.outcomes[outcome])
        yield responses


async def report_counters_to_origin(upstream: Upstream, forwarder: Forwarder, cache: Cache, reads: PublicReads) -> None:
    """Send the edge's counters to the origin until cancelled.

    The first report is sent immediately. Later reports follow every `REPORT_S` if a counter has changed, and every
    `IDLE_REPORT_S` otherwise.
    """
    began, sent, sent_at = trio.current_time(), None, 0.0
    while True:
        outcomes, counters, now = forwarder.outcomes, cache.counters, trio.current_time()
        report = EdgeReport(
            hits=outcomes["hit"],
            misses=outcomes["miss"] + outcomes["partial"],
            local=reads.local,
            served_bytes=counters.hit_bytes + counters.miss_bytes,
            fetched_bytes=counters.fetched_bytes,
            cached_bytes=cache.store.used_bytes,
            size_bytes=cache.store.size_bytes,
        )
        if report != sent or now - sent_at >= IDLE_REPORT_S:
            with suppress(TrilithError):  # `Upstream` already logs the failure
                hosts = await upstream.call(REPORT, encode(replace(report, up_s=int(now - began))), wait_s=REPORT_S)
                upstream.update_hosts(decode(hosts, list[str]))
                sent, sent_at = report, now
        await trio.sleep(REPORT_S)
