"""Fetches missing blocks from the origin into the cache. Each block is fetched once for all requests that need it.

A fill is a task that fetches consecutive blocks within one slice (an aligned 1 MiB range) of a chunk. It verifies and
stores the blocks as they arrive, and its readers can continue after each block. So a request never waits for more than
one slice, and a fill does not depend on the client that started it.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass, field

import trio

from api.edge.cache.files import block_range_mask, count_consecutive_blocks, write_blocks
from api.edge.cache.store import CachedChunk, CacheStore
from api.edge.upstream.hosts import Upstream
from api.protocols.origin.protocol import GetBlocks, encode
from chunkd.protocol.chunk_format import HASH_BYTES, block_count, chunk_mismatch_reason, first_corrupt_block
from chunkd.protocol.fingerprints import Fingerprints, fingerprints_of
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.limits import BLOCK_BYTES, MIB
from cluster.memory import memory_budget

SLICE_BLOCKS = MIB // BLOCK_BYTES

FETCHES_MAX = 64
"""The maximum number of concurrent fetches from the origin. Read-ahead may use only half of them."""


@dataclass(slots=True)
class CacheCounters:
    """The byte and block counters of the cache.

    `hit_bytes` counts the chunk bytes sent to clients that were cached before the request, and `miss_bytes` counts the
    others.
    """

    hit_bytes: int = 0
    miss_bytes: int = 0
    fetched_bytes: int = 0
    damaged_blocks: int = 0


@dataclass(eq=False)
class _BlockFetch:
    """A task that fetches the blocks [first, stop) of a chunk from the origin. As blocks arrive, `first` advances, and
    the event `progress` is set and replaced with a new event."""

    ticket: bytes
    first: int
    stop: int
    progress: trio.Event = field(default_factory=trio.Event)
    error: TrilithError | None = None


class BlockFetcher:
    """Manages the fills, which are the tasks that fetch blocks from the origin into the cache. They run in
    `nursery`."""

    def __init__(
        self,
        nursery: trio.Nursery,
        store: CacheStore,
        upstream: Upstream,
        counters: CacheCounters,
        fingerprints: Fingerprints,
    ) -> None:
        self._fingerprints = fingerprints
        self._nursery = nursery
        self._store = store
        self._upstream = upstream
        self._counters = counters
        self._running: dict[bytes, list[_BlockFetch]] = {}
        self._count = 0
        self._fetches_max = memory_budget.count_fitting_in_budget(8 * MIB, FETCHES_MAX, 4)
        self._fetch_limiter = trio.Semaphore(self._fetches_max)

    def blocks_in_flight(self, chunk_id: bytes) -> int:
        """Return the bitmask of a chunk's blocks that are being fetched from the origin."""
        return sum(block_range_mask(fill.first, fill.stop) for fill in self._running.get(chunk_id, ()))

    def read_ahead(self, chunk: CachedChunk, ticket: bytes, first: int, stop: int) -> None:
        """Start fetching the missing blocks in [first, stop), as far as the limit on concurrent fetches allows."""
        while missing := block_range_mask(first, stop) & ~chunk.blocks & ~self.blocks_in_flight(chunk.chunk_id):
            if self._count >= self._fetches_max // 2 or not self._store.is_writable:
                return
            self._start_block_fetch(chunk, ticket, (missing & -missing).bit_length() - 1, stop)

    def find_or_start_block_fetch(self, chunk: CachedChunk, ticket: bytes, first: int, stop: int) -> _BlockFetch | None:
        """Return the running fetch (fill) that includes the missing block `first`. If there is none, start a fetch of
        the blocks up to `stop`.

        Returns None if the cache is not writable.
        """
        for fill in self._running.get(chunk.chunk_id, ()):
            if fill.first <= first < fill.stop:
                return fill
        return self._start_block_fetch(chunk, ticket, first, stop) if self._store.is_writable else None

    async def wait_for_block(self, chunk: CachedChunk, ticket: bytes, first: int, stop: int) -> bool:
        """Wait until the block `first` is cached, and return True. Return False if the block cannot be stored.

        Raises Unavailable, Corrupt or Refused (InvalidTicket) if the fetch fails.
        """
        while not chunk.blocks >> first & 1:
            fill = self.find_or_start_block_fetch(chunk, ticket, first, stop)
            if fill is None:
                return False
            await fill.progress.wait()
            error = None if chunk.blocks >> first & 1 else fill.error
            if error is not None and (fill.ticket == ticket or error.code != "InvalidTicket"):
                # Raise a copy of the fetch's error, because each waiting task adds its own traceback.
                raise type(error)(error.code, error.message)
        return True

    async def fetch_verified_blocks(
        self, chunk: CachedChunk, ticket: bytes, first: int, stop: int
    ) -> AsyncGenerator[tuple[bytes, bytes]]:
        """Fetch the blocks [first, stop) from the origin, and yield each verified batch together with the chunk's hash
        list.

        If a host fails midway, the fetch continues at another host. Raises Unavailable, Corrupt and Refused
        (InvalidTicket).
        """
        async with self._fetch_limiter:
            for attempts_left in reversed(range(len(self._upstream.hosts) + 1)):
                has_begun = False
                try:
                    async with (
                        self._upstream.stream("blocks", encode(GetBlocks(ticket, first, stop))) as pieces,
                        aclosing(self._verify_fetched_blocks(chunk, pieces, first, stop)) as batches,
                    ):
                        has_begun = True
                        async for hashes, data in batches:
                            first += block_count(len(data))
                            yield hashes, data
                except Unavailable:
                    if not (has_begun and attempts_left):
                        raise
                else:
                    return

    async def _verify_fetched_blocks(
        self, chunk: CachedChunk, pieces: AsyncGenerator[bytes], first: int, stop: int
    ) -> AsyncGenerator[tuple[bytes, bytes]]:
        buffer, hashes, hashes_bytes = bytearray(), b"", block_count(chunk.length) * HASH_BYTES
        left = min(stop * BLOCK_BYTES, chunk.length) - first * BLOCK_BYTES
        async for piece in pieces:
            buffer += piece
            if not hashes and len(buffer) >= hashes_bytes:
                hashes = bytes(buffer[:hashes_bytes])
                del buffer[:hashes_bytes]
                if reason := chunk_mismatch_reason(chunk.chunk_id, chunk.length, hashes):
                    raise _corrupt_chunk_error(reason)
            size = left if len(buffer) >= left else len(buffer) // BLOCK_BYTES * BLOCK_BYTES
            if hashes and size:
                data = bytes(buffer[:size])
                del buffer[:size]
                if (wrong := first_corrupt_block(data, hashes, first)) is not None:
                    raise _corrupt_chunk_error(f"block {wrong} does not match its hash")
                self._counters.fetched_bytes += size
                first, left = first + block_count(size), left - size
                yield hashes, data
        if left:
            raise _corrupt_chunk_error(f"{left} bytes are missing")

    def _start_block_fetch(self, chunk: CachedChunk, ticket: bytes, first: int, stop: int) -> _BlockFetch:
        missing = (
            block_range_mask(first, aligned_fetch_end(first, stop))
            & ~chunk.blocks
            & ~self.blocks_in_flight(chunk.chunk_id)
        )
        fill = _BlockFetch(ticket, first, first + count_consecutive_blocks(missing, first))
        self._running.setdefault(chunk.chunk_id, []).append(fill)
        self._count += 1
        self._nursery.start_soon(self._run_block_fetch, self._store.hold(chunk.chunk_id, chunk.length), fill)
        return fill

    async def _run_block_fetch(self, chunk: CachedChunk, fill: _BlockFetch) -> None:
        try:
            async with aclosing(self.fetch_verified_blocks(chunk, fill.ticket, fill.first, fill.stop)) as batches:
                header = True
                async for hashes, data in batches:
                    arguments = chunk.path, chunk.length, hashes if header else None, fill.first, data
                    await trio.to_thread.run_sync(write_blocks, *arguments)
                    stored = block_range_mask(fill.first, fill.first + block_count(len(data)))
                    chunk.hashes, header = hashes, False
                    self._fingerprints.add(chunk.chunk_id, chunk.length, fill.first, fingerprints_of(data))
                    self._store.set_cached_blocks(chunk, chunk.blocks | stored)
                    fill.first += stored.bit_count()
                    fill.progress.set()
                    fill.progress = trio.Event()
        except TrilithError as error:
            fill.error = error
        except OSError as error:
            self._store.record_write_failure(error)
        except BaseException as error:  # noqa: BLE001 - `log_or_reraise_connection_error` re-raises what must propagate
            fill.error = Unavailable(
                "InternalError", "the edge failed to fetch a chunk from its origin; see the edge's log"
            )
            log_or_reraise_connection_error(error, "handler_failed", (TrilithError,))
        finally:
            self._count -= 1
            self._running[chunk.chunk_id].remove(fill)
            if not self._running[chunk.chunk_id]:
                del self._running[chunk.chunk_id]
            self._store.release(chunk)
            fill.progress.set()


def aligned_fetch_end(first: int, stop: int) -> int:
    """Return the end of the aligned 1 MiB slice that contains the block `first`, or `stop` if that is smaller."""
    return min(stop, (first // SLICE_BLOCKS + 1) * SLICE_BLOCKS)


def _corrupt_chunk_error(reason: str) -> Corrupt:
    return Corrupt("ChunkCorrupt", f"the edge received corrupt data from its origin: {reason}")
