"""Sends an edge's counters to the origin, for `trilith edge list`, and learns the hosts of the origin."""

from contextlib import suppress

import trio
from msgspec.structs import replace

from api.edge.cache.cache import Cache
from api.edge.cache.forwarder import Forwarder
from api.edge.public.reads import PublicReads
from api.edge.upstream.hosts import Upstream
from api.origin.calls import REPORT
from api.origin.protocol import decode, encode
from api.origin.registry import IDLE_REPORT_S, REPORT_S
from cluster.errors import TrilithError
from metaraft.protocol.commands.edges import EdgeReport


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
