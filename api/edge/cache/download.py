"""Streams a body from the cache to one client: verified bytes, in order and exactly once. The client may pause at any
time.

Blocks that are in the page cache and have fingerprints are read and verified inline. For all other blocks, a thread
reads and verifies the next piece while the previous one is sent. The bytes that are sent must be the same buffer that
was verified, so `sendfile` is not used. A compressed chunk is fetched and cached in its stored form, and decompressed
for each client.

A damaged block is fetched again. If the disk cannot store a block, or returns it damaged a second time, the block goes
from the origin to the client without touching the disk.
"""

from bisect import bisect_right
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from itertools import accumulate
from typing import NamedTuple

import trio

from api.core.data.frames import FrameReader
from api.edge.cache.files import BlockReadResult, block_range_mask, count_consecutive_blocks, read_blocks, read_nowait
from api.edge.cache.fills import SLICE_BLOCKS, BlockFetcher, CacheCounters, aligned_fetch_end
from api.edge.cache.store import CachedChunk, CacheStore
from api.edge.upstream.hosts import Upstream
from api.protocols.origin.protocol import GetReferences, References, decode, encode
from api.runtime.http.ranges import Span
from chunkd.protocol.chunk_format import block_count
from chunkd.protocol.fingerprints import Fingerprints
from cluster.errors import Refused, Unavailable, suppress_unavailable
from cluster.limits import BLOCK_BYTES, MIB
from cluster.log import get_logger
from metaraft.protocol.compression import Frames

PIECE_BYTES = MIB
"""The size of the pieces in which a body is sent. Pieces are smaller if many downloads share the memory budget."""

AHEAD_BYTES_MAX = 8 * MIB
"""The maximum read-ahead from the origin for one client's download, enough for 80 MB/s at a round trip of 100 ms.
Read-ahead starts at 1 MiB."""

_RETRY_TIMEOUT_S = 30.0
"""How long a download keeps retrying after it has sent its first bytes, because a client cannot retry half a
response."""

_RETRY_INTERVAL_S = 1.0
_DISK_READ_ATTEMPTS_MAX = 2
"""The number of attempts to read a damaged block from the edge's cache disk before the download bypasses the cache."""

_REFERENCE_BYTES = 400
"""The estimated memory use of one chunk reference."""

_log = get_logger("edge")


@dataclass(slots=True)
class DownloadResources:
    """The resources that all downloads share. `memory_bytes_max` is the approximate limit for all their buffers
    together."""

    store: CacheStore
    fills: BlockFetcher
    fingerprints: Fingerprints
    upstream: Upstream
    threads: ThreadPoolExecutor
    counters: CacheCounters
    memory_bytes_max: int
    downloads: dict[Download, None] = field(default_factory=dict)


class _ChunkRange(NamedTuple):
    """The part of one chunk that a download still has to read.

    It covers the stored bytes [offset, end), which are in the blocks [first, stop). `content` is the same range in the
    decompressed content. `cached` is the set of blocks that were cached when the download reached the chunk.
    """

    chunk: CachedChunk
    ticket: bytes
    offset: int
    end: int
    first: int
    stop: int
    cached: int
    content: Span


class Download:
    """An async iterator over a byte range of a body. Each piece is valid only until the next one is requested.

    Iterating can raise Unavailable or Corrupt. The bytes returned before the error are still correct.
    """

    def __init__(self, sources: DownloadResources, references: References, span: Span) -> None:
        self._sources = sources
        self._at, self._stop = span
        self._start = self._resumed_at = self._counted_to = span.start
        self._held: dict[int, tuple[CachedChunk, int]] = {}  # cached chunks in use, by index of the chunk reference
        self._next: Future[BlockReadResult] | None = None
        self._piece: memoryview | None = None
        self._frames: FrameReader | None = None  # decompressor for the chunk that is currently being read
        self._buffer = bytearray()
        self._needs_disk = False  # whether the last non-blocking read found that its blocks were not in the page cache
        self._set_references(references)

    def _set_references(self, references: References) -> None:
        self.release()
        self._references = references
        self._starts = list(accumulate((one.length for one in references.chunks), initial=references.start))

    def chunk_ids(self) -> list[bytes]:
        """Return the ids of the chunks that are still to be sent, as far as their references are known."""
        return [one.chunk_id for one in self._references.chunks[max(0, bisect_right(self._starts, self._at) - 1) :]]

    def release(self) -> None:
        """Release the chunks that this download holds, and free its buffers."""
        self._next, self._frames, self._buffer = None, None, bytearray()
        while self._held:
            self._sources.store.release(self._held.popitem()[1][0])

    def undo_progress(self, unsent: int) -> int:
        """Pause the download: rewind by `unsent` bytes, free the buffers, and return the memory that remains in use.

        See `api.runtime.http.messages.RewindableBody`.
        """
        if self._piece is not None:
            self._piece.release()
        self._at = self._resumed_at = self._at - unsent
        self.release()
        return _REFERENCE_BYTES * len(self._references.chunks)

    def __aiter__(self) -> Download:
        return self

    async def __anext__(self) -> memoryview:
        if self._at == self._stop:
            raise StopAsyncIteration
        until = trio.current_time() + (_RETRY_TIMEOUT_S if self._at > self._start else 0)
        while True:
            try:
                self._piece = await self._read_piece_with_ticket_renewal()
            except Unavailable as error:
                if error.code in ("ObjectGone", "EdgeRefused") or trio.current_time() >= until:
                    raise
                await trio.sleep(_RETRY_INTERVAL_S)
            else:
                return self._piece

    async def _read_piece_with_ticket_renewal(self) -> memoryview:
        if self._starts[0] <= self._at < self._starts[-1]:
            # A refusal means that the edge's ticket (its temporary permission to read the chunk from the origin) has
            # expired. ObjectGone may mean that a background rewrite has replaced the object's chunks. In both cases,
            # new chunk references are requested.
            with suppress_unavailable("ObjectGone"), suppress(Refused):
                return await self._read_next_piece()
        try:
            call = encode(GetReferences(self._references.ticket, self._at))
            self._set_references(decode(await self._sources.upstream.call("references", call), References))
            return await self._read_next_piece()
        except Refused as error:
            raise Unavailable("ObjectGone", f"the edge cannot continue the download: {error.message}") from error

    async def _read_next_piece(self) -> memoryview:
        number = bisect_right(self._starts, self._at) - 1
        for passed in [one for one in self._held if one < number]:
            self._sources.store.release(self._held.pop(passed)[0])
        chunk_range = self._chunk_range_at(self._at)
        frames = self._references.chunks[number].frames
        piece = await (
            self._read_stored_bytes(chunk_range)
            if frames is None
            else self._read_decompressed(frames, chunk_range.content)
        )
        self._at += len(piece)
        new, counters = max(0, self._at - self._counted_to), self._sources.counters
        self._counted_to += new
        # Count these bytes as a cache hit if block `first` was cached. The index is clamped, because `first` can equal
        # `stop` if the last compressed frames are already in memory.
        if chunk_range.cached >> min(chunk_range.first, chunk_range.stop - 1) & 1:
            counters.hit_bytes += new
        else:
            counters.miss_bytes += new
        if self._at < min(self._stop, self._starts[-1]) and not (self._frames and self._frames.has_content_to_read):
            following = self._chunk_range_at(self._at)
            if self._needs_disk or not self._known_fingerprints(following):
                self._next = self._start_block_read_in_thread(following)
        return piece

    async def _read_stored_bytes(self, chunk_range: _ChunkRange) -> memoryview:
        """Return the next stored bytes of a chunk range."""
        return (await self._read_blocks(chunk_range))[chunk_range.offset % BLOCK_BYTES :][
            : chunk_range.end - chunk_range.offset
        ]

    async def _read_decompressed(self, frames: Frames, content: Span) -> memoryview:
        """Return the next decompressed bytes of a range in the current chunk's content."""
        reader = self._frames = self._frames or FrameReader(frames, *content)
        while not reader.has_content_to_read:
            reader.feed(await self._read_stored_bytes(self._chunk_range_at(self._at)))
        piece = await reader.read(self._blocks_per_piece() * BLOCK_BYTES)
        if content.start + len(piece) == content.stop:
            self._frames = None
        return piece

    def _chunk_range_at(self, at: int) -> _ChunkRange:
        """Return the part of a chunk that the body uses from byte `at` of the body onwards, and keep that chunk's cache
        file from being deleted."""
        number, store = bisect_right(self._starts, at) - 1, self._sources.store
        reference, start = self._references.chunks[number], self._starts[number]
        content = Span(reference.offset + at - start, reference.offset + min(reference.length, self._stop - start))
        offset, end = reference.stored_range(*content)
        if at == self._at and self._frames is not None:
            offset = self._frames.offset
        first, stop = offset // BLOCK_BYTES, block_count(end)
        if number not in self._held:
            chunk = store.hold(reference.chunk_id, reference.chunk_bytes)
            self._held[number] = chunk, chunk.blocks
            if at >= self._counted_to and not block_range_mask(first, stop) & ~chunk.blocks:
                store.count_hit(chunk)
        chunk, cached = self._held[number]
        return _ChunkRange(chunk, reference.ticket, offset, end, first, stop, cached, content)

    async def _read_blocks(self, chunk_range: _ChunkRange) -> memoryview:
        """Return one or more verified blocks from the start of a chunk range, and fetch them if they are not cached."""
        chunk, fills = chunk_range.chunk, self._sources.fills
        reading, self._next = self._next, None
        if not chunk.blocks >> chunk_range.first & 1:
            # Start fetching the blocks that are needed now before any read-ahead.
            fills.find_or_start_block_fetch(chunk, chunk_range.ticket, chunk_range.first, chunk_range.stop)
        self._read_ahead()
        for _ in range(_DISK_READ_ATTEMPTS_MAX):
            if reading is None and await fills.wait_for_block(
                chunk, chunk_range.ticket, chunk_range.first, chunk_range.stop
            ):
                if data := self._try_read_from_page_cache(chunk_range):
                    await trio.lowlevel.checkpoint()
                    return data
                reading = self._start_block_read_in_thread(chunk_range)
            if reading is None:
                break
            read, reading = await _await_future(reading), None
            chunk.hashes = read.hashes
            if damaged := read.damaged & chunk.blocks:
                _log.warning("cached_blocks_damaged", chunk=chunk.chunk_id.hex(), blocks=damaged.bit_count())
                self._sources.counters.damaged_blocks += damaged.bit_count()
                self._sources.store.set_cached_blocks(chunk, chunk.blocks & ~damaged)
            if read.data:
                self._sources.fingerprints.add(chunk.chunk_id, chunk.length, chunk_range.first, read.fingerprints)
                return read.data
        stop = aligned_fetch_end(chunk_range.first, min(chunk_range.stop, chunk_range.first + self._blocks_per_piece()))
        async with aclosing(fills.fetch_verified_blocks(chunk, chunk_range.ticket, chunk_range.first, stop)) as batches:
            return memoryview(b"".join([data async for _, data in batches]))

    def _read_ahead(self) -> None:
        """Start fetching the upcoming bytes. The read-ahead window grows while the client keeps reading."""
        at, window = self._at, min(AHEAD_BYTES_MAX, SLICE_BLOCKS * BLOCK_BYTES + 2 * (self._at - self._resumed_at))
        until = min(at + window, self._stop, self._starts[-1])
        while at < until:
            chunk_range = self._chunk_range_at(at)
            stop = aligned_fetch_end((chunk_range.offset + until - at - 1) // BLOCK_BYTES, chunk_range.stop)
            self._sources.fills.read_ahead(chunk_range.chunk, chunk_range.ticket, chunk_range.first, stop)
            at += chunk_range.content.stop - chunk_range.content.start

    def _try_read_from_page_cache(self, chunk_range: _ChunkRange) -> memoryview | None:
        """Return the cached blocks at the start of a range if they are in the page cache and can be verified by their
        fingerprints (fast in-memory checksums), otherwise None."""
        chunk, fingerprints = chunk_range.chunk, self._known_fingerprints(chunk_range)
        if not fingerprints:
            return None
        size = min(self._cached_block_count(chunk_range) * BLOCK_BYTES, chunk.length - chunk_range.first * BLOCK_BYTES)
        if not size <= len(self._buffer) <= self._blocks_per_piece() * BLOCK_BYTES:
            self._buffer = bytearray(size)
        data = memoryview(self._buffer)[:size]
        self._needs_disk = not read_nowait(chunk.path, chunk_range.first, data, fingerprints)
        return None if self._needs_disk else data

    def _start_block_read_in_thread(self, chunk_range: _ChunkRange) -> Future[BlockReadResult] | None:
        """Start reading the cached blocks at the start of a range in a thread. Returns None if there are no such
        blocks."""
        chunk, count = chunk_range.chunk, self._cached_block_count(chunk_range)
        if not count:
            return None
        arguments = chunk.path, chunk.chunk_id, chunk.length, chunk.hashes, chunk_range.first, chunk_range.first + count
        return self._sources.threads.submit(read_blocks, *arguments, self._known_fingerprints(chunk_range))

    def _known_fingerprints(self, chunk_range: _ChunkRange) -> bytes:
        stop = chunk_range.first + self._cached_block_count(chunk_range)
        return self._sources.fingerprints.get(chunk_range.chunk.chunk_id, chunk_range.first, stop)

    def _cached_block_count(self, chunk_range: _ChunkRange) -> int:
        """Return how many cached blocks from the start of a range fit into the next piece."""
        return min(
            count_consecutive_blocks(chunk_range.chunk.blocks, chunk_range.first),
            chunk_range.stop - chunk_range.first,
            self._blocks_per_piece(),
        )

    def _blocks_per_piece(self) -> int:
        share = self._sources.memory_bytes_max // (2 * max(1, len(self._sources.downloads)))
        return max(1, min(share, PIECE_BYTES) // BLOCK_BYTES)


async def _await_future[T](future: Future[T]) -> T:
    """Wait for a thread pool future, and return its result.

    A thread pool is used because its work starts immediately, unlike a trio thread, and so runs while this task sends.
    """
    if future.done():
        await trio.lowlevel.checkpoint()
        return future.result()
    done, token = trio.Event(), trio.lowlevel.current_trio_token()
    future.add_done_callback(lambda _: token.run_sync_soon(done.set))
    await done.wait()
    return future.result()
