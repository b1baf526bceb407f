"""Reads one range of one stripe. It delivers verified bytes in order, each exactly once.

Rules:

* Normally the bytes come from their data fragments, each of which is read like a replicated chunk, and nothing is
  decoded. `api.core.data.stripes_ahead` may have prefetched the fragments.
* If a fragment is missing, corrupt or slow, the read continues at the exact offset from a *window*: the blocks at the
  same offsets in k other fragments. The window spans only the blocks that the range needs. It also serves the following
  data fragments, so a read of an entire stripe transfers each fragment only once.
* Decoded blocks are verified against the chunk's id, using the block hashes in a fragment's trailer.
* If fewer than k fragments can be read, their disks are looked up again, and the read waits for the slow
  disks. After that, the read fails as described in `api.core.data.replica_reader`.
* A window is released when the client pauses, because it holds a lot of memory.

For a short range, a window transfers k times as many bytes as the client has requested.
"""

from collections.abc import Awaitable, Callable

from api.core.data.buffers import PIECE_BYTES, BufferPool
from api.core.data.coding.fragments import stripe_buffer_bytes
from api.core.data.coding.reed_solomon import compute_fragments
from api.core.data.replica_reader import LINGER_S, ReadContext, ReplicaReader, Sink
from api.core.data.segments import Segment
from api.core.data.stripe_sources import DecodingWindow, StripeFragmentReader
from api.core.data.stripes_ahead import StripePrefetcher
from chunkd.protocol.chunk_format import covering_block_range, first_corrupt_block
from cluster.limits import BLOCK_BYTES


class StripeReader:
    """Reads one segment of an erasure-coded chunk. Call `read` only once.

    `next_buffer` waits until a buffer is free, and returns it for the next pieces.
    """

    def __init__(
        self,
        segment: Segment,
        sources: StripeFragmentReader,
        next_buffer: Callable[[], Awaitable[memoryview]],
        context: ReadContext,
        *,
        pool: BufferPool,
        ahead: StripePrefetcher,
        is_streaming: bool,
    ) -> None:
        """Create the reader. `is_streaming` means that the client accepts large pieces of data, so entire fragments may
        be decoded in one step."""
        self.offset = segment.offset
        self._end = segment.offset + segment.length
        self._segment = segment
        self._ahead = ahead
        self._sources = sources
        self._shape = self._sources.shape
        self._next_buffer = next_buffer
        self._context = context
        self._pool = pool
        self._window_bytes = self._shape.slice_bytes if is_streaming else 4 * BLOCK_BYTES
        self._window: DecodingWindow | None = None
        self._is_awaited = False  # whether the sink is known to be waiting for a piece

    async def read(self, sink: Sink) -> None:
        """Pass all bytes of the segment to the sink, decoding them from other fragments where necessary."""
        try:
            while self.offset < self._end:
                index, at = divmod(self.offset, self._shape.slice_bytes)
                stop = min(self._shape.payload_bytes(index), at + self._end - self.offset)
                if self._window is not None and self._window.start <= at < self._window.stop:
                    await self._forward_from_decoding_window(self._window, index, at, stop, sink)
                    continue
                self._close_decoding_window()
                if fetched := await self._get_prefetched_bytes(index, at):
                    await self._forward_prefetched_bytes(fetched[: stop - at], sink)
                elif await self._should_read_fragment_directly(index, at):
                    await self._forward_from_fragment(index, at, stop, sink)
                else:
                    await self._open_decoding_window(at, stop)
        finally:
            self._close_decoding_window()

    async def _get_prefetched_bytes(self, index: int, at: int) -> memoryview | None:
        if self._pool.chunk_buffer_waiters:
            self._ahead.close_all_prefetches()
        if (prefetch := self._ahead.get_prefetch_for_segment(self._segment)) is None or index not in prefetch.ranges:
            return None
        fetched = await prefetch.wait_for_fragment_bytes(index, at)
        return fetched if fetched and await self._sources.check_fragment_id(index) else None

    async def _forward_prefetched_bytes(self, fetched: memoryview, sink: Sink) -> None:
        """Pass one piece of prefetched data to the sink. The piece is copied, because the sink may modify it and keep
        it for a long time."""
        piece = (await self._next_buffer())[: len(fetched)]
        # The prefetch of this stripe was dropped because the client paused its download meanwhile.
        if self._ahead.get_prefetch_for_segment(self._segment) is None:
            await sink.ready()  # wait for the sink, because the next piece uses the other buffer
            return
        piece[:] = fetched[: len(piece)]
        self.offset += len(piece)
        await sink.take(piece)

    async def _should_read_fragment_directly(self, index: int, at: int) -> bool:
        """Return whether to read directly from a data fragment, instead of decoding its bytes from other fragments.

        Returns False if a later data fragment must be decoded, because that decoding would read these bytes anyway.
        """
        step, last = self._shape.slice_bytes, index
        if at == 0 and self._window_bytes == step:
            is_to_end = self._end == self._shape.length
            # The index of the last data fragment that this read needs in full.
            last = max(index, (self._end - (1 if is_to_end else step)) // step)
        if not all(map(self._sources.is_fragment_likely_readable, range(index, last + 1))):
            return False
        return await self._sources.check_fragment_id(index)

    async def _forward_from_fragment(self, index: int, at: int, stop: int, sink: Sink) -> None:
        stripe = self._sources.stripe
        fragment = stripe.fragments[index]
        segment = Segment(fragment.fragment_id, at, stop - at, stripe.scheme, fragment.size)
        replicas = ReplicaReader(segment, fragment.holders, await self._next_buffer(), self._context)
        await replicas.read_until_all_disks_fail(sink)
        self.offset += replicas.offset - at
        if replicas.offset < stop:
            self._sources.suspects[index] = "slow" in replicas.faults

    async def _open_decoding_window(self, at: int, stop: int) -> None:
        # A task must release its whole-chunk buffers before it waits for another one.
        self._ahead.close_all_prefetches()
        start, stop = covering_block_range(at, stop - at, self._shape.slice_bytes)
        stop = min(stop, start + self._window_bytes)
        is_small = self._shape.scheme.k * (stop - start) <= PIECE_BYTES
        buffer = self._pool.maybe_acquire_nowait(PIECE_BYTES) if is_small else None
        buffer = buffer or await self._pool.acquire(stripe_buffer_bytes(self._shape.scheme))
        self._window = DecodingWindow(buffer, start, stop)
        await self._sources.fill_decoding_window(self._window)

    def _close_decoding_window(self) -> None:
        if self._window is not None:
            self._window.buffer.release()
            self._window = None

    async def _forward_from_decoding_window(
        self, window: DecodingWindow, index: int, at: int, stop: int, sink: Sink
    ) -> None:
        """Pass one verified piece from the decoding window to the sink.

        The piece is copied out of the window, because the sink may modify it and keep it for a long time.
        """
        is_verified = index in window.sources and not self._sources.distrust_row
        hashes = None if is_verified else await self._sources.read_block_hashes()
        if not self._is_awaited and not await sink.ready(LINGER_S):
            self._close_decoding_window()
            await sink.ready()
            self._is_awaited = True
            return
        self._is_awaited = False
        start, end = covering_block_range(at, stop - at, min(window.stop, self._shape.payload_bytes(index)))
        blocks = (await self._next_buffer())[: end - start]
        sources = {number: view[start - window.start :] for number, view in window.sources.items()}
        if index in sources:
            blocks[:] = sources[index][: len(blocks)]
        else:
            compute_fragments(self._shape.scheme.k, self._shape.scheme.m, sources, {index: blocks})
        first_block = (index * self._shape.slice_bytes + start) // BLOCK_BYTES
        if hashes is not None and (wrong := first_corrupt_block(blocks, hashes, first_block)) is not None:
            raise self._sources.fragment_mismatch_error(
                f"block {wrong}, decoded from fragments {sorted(sources)}, fails its checksum"
            )
        piece = blocks[at - start : stop - start]
        self.offset += len(piece)
        await sink.take(piece)
