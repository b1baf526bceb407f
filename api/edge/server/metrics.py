"""The metrics of an edge, in the format of Prometheus. The HTTP metrics have the same names as at the origin.

`send_reports` sends an edge's counters to the origin, for `trilith edge list`, and learns the hosts of the origin.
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
from api.edge.upstream.hosts import Host, Upstream
from api.operator.metrics.families import gauges, of_requests
from api.operator.metrics.process import Requests
from api.protocols.origin.calls import REPORT
from api.protocols.origin.protocol import decode, encode
from api.protocols.origin.registry import IDLE_REPORT_S, REPORT_S
from api.runtime.http.counters import RequestCounters, Row
from api.runtime.server.connection_limits import Connections
from cluster.errors import TrilithError
from metaraft.protocol.commands.edges import EdgeReport

_CACHE: tuple[Row[Cache], ...] = (
    ("trilith_edge_hit_bytes_total", "Bytes sent that were cached.", lambda cache: cache.counters.hit_bytes),
    ("trilith_edge_miss_bytes_total", "Bytes sent that were not cached.", lambda cache: cache.counters.miss_bytes),
    (
        "trilith_edge_fetched_bytes_total",
        "Bytes of blocks from the origin.",
        lambda cache: cache.counters.fetched_bytes,
    ),
    ("trilith_edge_damaged_blocks_total", "Cached blocks found damaged.", lambda cache: cache.counters.damaged_blocks),
    ("trilith_edge_evicted_chunks_total", "Chunks evicted for room.", lambda cache: cache.store.evicted_chunks),
    ("trilith_edge_failed_writes_total", "Writes that the disk refused.", lambda cache: cache.store.failed_writes),
    ("trilith_edge_cached_chunks", "Chunks in the cache, whole or not.", lambda cache: len(cache.store)),
    ("trilith_edge_cached_bytes", "What the cached chunks count for.", lambda cache: cache.store.used_bytes),
    ("trilith_edge_cached_bytes_max", "The size of the cache.", lambda cache: cache.store.size_bytes),
)
_UP: Row[Host] = ("trilith_edge_origin_up", "Whether a host of the origin serves reads.", lambda host: not host.failure)
_OPEN: Row[int] = ("trilith_edge_connections", "Open connections of clients.", float)


@dataclass(frozen=True)
class Metrics:
    """Reads the metrics from the parts of an edge."""

    name: str
    requests: RequestCounters
    connections: Connections
    upstream: Upstream
    cache: Cache
    forwarder: Forwarder

    def text(self) -> bytes:
        """The response to a scrape."""
        return generate_latest(self)

    def collect(self) -> Iterator[Metric]:
        """All families."""
        edge = (self.name,)
        yield from of_requests({self.name: Requests.of(self.requests)})
        yield from gauges(("edge",), _CACHE, [(edge, self.cache)])
        yield from gauges(("edge",), (_OPEN,), [(edge, len(self.connections.open))])
        yield from gauges(("edge", "origin"), (_UP,), [((self.name, host.url), host) for host in self.upstream.hosts])
        text = "Responses, by how much of their bodies was cached."
        responses = CounterMetricFamily("trilith_edge_responses", text, labels=("edge", "cache"))
        for outcome in ("hit", "partial", "miss", "bypass"):
            responses.add_metric((self.name, outcome), self.forwarder.outcomes[outcome])
        yield responses


async def send_reports(upstream: Upstream, forwarder: Forwarder, cache: Cache, reads: PublicReads) -> None:
    """Report until cancelled: at once, then every `REPORT_S` if a counter has changed."""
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
            with suppress(TrilithError):  # `Upstream` logs why
                hosts = await upstream.call(REPORT, encode(replace(report, up_s=int(now - began))), wait_s=REPORT_S)
                upstream.learn(decode(hosts, list[str]))
                sent, sent_at = report, now
        await trio.sleep(REPORT_S)
