"""The chunk cache of an edge: resolves chunk references to verified bytes, from the local disk or from the origin."""

from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from typing import Literal

import trio

from api.edge.cache.download import Download, DownloadResources
from api.edge.cache.files import block_range_mask
from api.edge.cache.fills import BlockFetcher, CacheCounters
from api.edge.cache.store import CacheStore
from api.edge.upstream.hosts import Upstream
from api.protocols.origin.downloads import DOWNLOADS, DOWNLOADS_REPORT_S
from api.protocols.origin.protocol import MESSAGE_BYTES_MAX, References
from api.runtime.http.ranges import Span
from chunkd.protocol.chunk_format import block_count
from chunkd.protocol.fingerprints import Fingerprints
from cluster.errors import TrilithError
from cluster.limits import BLOCK_BYTES, Limits
from cluster.machine import available_cores_rounded_up
from cluster.memory import memory_budget
from metaraft.protocol.commands.chunks import interleave_prefixes

type CacheCoverage = Literal["hit", "partial", "collapsed", "miss"]
"""How much of a body is cached. `collapsed` means that the first block is already being fetched for another request."""


class Cache:
    """An edge's chunk cache. Fetches from the origin run in `nursery`. Call `close` to stop the cache's threads."""

    def __init__(self, nursery: trio.Nursery, store: CacheStore, upstream: Upstream, limits: Limits) -> None:
        self.store = store
        self.counters = CacheCounters()
        fingerprints = Fingerprints()
        self._fills = BlockFetcher(nursery, store, upstream, self.counters, fingerprints)
        # More threads than cores, because they wait for the disk.
        threads = ThreadPoolExecutor(max(8, 2 * available_cores_rounded_up()), "cache")
        memory_bytes = memory_budget.transfer_memory_bytes_max(limits)
        self._sources = DownloadResources(
            store, self._fills, fingerprints, upstream, threads, self.counters, memory_bytes
        )

    async def report_downloads(self) -> None:
        """Report the chunks of the running downloads to the origin, so that it keeps them. Runs until cancelled."""
        reported = b""
        while True:
            await trio.sleep(DOWNLOADS_REPORT_S)
            prefixes = b"".join(interleave_prefixes(one.chunk_ids() for one in self._sources.downloads))
            if prefixes or reported:
                reported = prefixes
                with suppress(TrilithError):
                    await self._sources.upstream.call(DOWNLOADS, prefixes[:MESSAGE_BYTES_MAX])

    def close(self) -> None:
        """Stop the reader threads, after waiting for the reads in progress."""
        self._sources.threads.shutdown(cancel_futures=True)

    def cached_coverage_of_body(self, references: References, span: Span | None = None) -> CacheCoverage:
        """Return how much of a body, or of a byte range in it, is cached. Only the given references are considered."""
        start, stop = span or (0, references.size)
        at, has_some, lacks_some = references.start, False, False
        for one in references.chunks:
            first, last = max(start, at) - at + one.offset, min(stop - at, one.length) + one.offset
            at += one.length
            if first >= last:
                continue
            first, last = one.stored_range(first, last)
            if not (has_some or lacks_some) and self._fills.blocks_in_flight(one.chunk_id) >> first // BLOCK_BYTES & 1:
                return "collapsed"
            needed, cached = (
                block_range_mask(first // BLOCK_BYTES, block_count(last)),
                self.store.cached_blocks_of_chunk(one.chunk_id),
            )
            has_some |= bool(needed & cached)
            lacks_some |= bool(needed & ~cached)
        return "miss" if not has_some else "partial" if lacks_some else "hit"

    @asynccontextmanager
    async def open(self, references: References, span: Span | None = None) -> AsyncIterator[Download]:
        """Yield a Download that iterates over a body, or over a byte range in it."""
        download = Download(self._sources, references, span or Span(0, references.size))
        self._sources.downloads[download] = None
        try:
            yield download
        finally:
            del self._sources.downloads[download]
            download.release()
