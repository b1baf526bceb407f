"""Prefetches the data fragments of a read's current stripe and of the following stripes.

Rules:

* The fragments are fetched concurrently, so a read does not wait for the network and a disk once per fragment.
* Fragments in this host's page cache are not prefetched, which saves a copy.
* A stripe is prefetched only while memory is plentiful, and only if it needs no decoding.
* A stripe with a congested disk is not prefetched. More requests gain nothing on a saturated link, and starve other
  reads.
* The memory is released when the client pauses, and when another task waits for memory.
* Prefetching is optional. `api.core.data.stripe_reader` reads whatever was not prefetched.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from math import inf

import trio

from api.core.data.buffers import PIECE_BYTES, Buffer, BufferPool
from api.core.data.replica_reader import LINGER_S, Sink
from api.core.data.segments import Segment
from api.core.data.stripe_sources import StripeFragmentReader
from chunkd.protocol.chunk_format import covering_block_range
from cluster.errors import Corrupt
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.queries.stripes import ListedStripe

STRIPES_MAX = 3
"""The maximum number of stripes that a read may hold in memory, including the stripe being sent. A new read starts with
one stripe less."""

type FragmentRanges = dict[int, tuple[int, int]]
"""The block-aligned byte range (start, stop) to fetch from each data fragment, keyed by fragment index."""


class Prefetch:
    """The prefetch of one stripe: a background task that reads ranges of its fragments into a buffer. The owner must
    call `close`."""

    def __init__(
        self, nursery: trio.Nursery, sources: StripeFragmentReader, ranges: FragmentRanges, buffer: Buffer
    ) -> None:
        self.sources = sources
        self.ranges = ranges
        self._buffer = buffer
        self._verified = dict.fromkeys(ranges, memoryview(b""))
        self._error: Exception | None = None
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        nursery.start_soon(self._run, buffer.retain())

    async def wait_for_fragment_bytes(self, index: int, at: int) -> memoryview:
        """Wait for the prefetch, and return the verified bytes of a fragment's range from offset `at` on.

        The bytes are valid until `close`. They are incomplete if the fetch failed partway.
        """
        if not self._ended.is_set():
            await self._ended.wait()
        if self._error is not None:
            raise self._error
        return self._verified[index][at - self.ranges[index][0] :]

    def close(self) -> None:
        """Stop fetching. The buffer returns to the pool once the background task has finished."""
        self._scope.cancel()
        self._buffer.release()

    async def _run(self, buffer: Buffer) -> None:
        try:
            with self._scope:
                await buffer.allocate_huge_pages()
                await self._read_all_fragments(buffer.view)
        except Exception as error:  # noqa: BLE001 - passed to the reading task, which raises it
            self._error = error
        finally:
            self._ended.set()
            buffer.release()

    async def _read_all_fragments(self, free: memoryview) -> None:
        async with trio.open_nursery() as nursery:
            for index, (start, stop) in self.ranges.items():
                nursery.start_soon(self._read_fragment, index, free[: stop - start])
                free = free[stop - start :]
            # If the check of a fragment's id fails here, the stripe reader repeats the check later and raises the error
            # itself.
            with suppress(Corrupt):
                for index in self.ranges:
                    await self.sources.check_fragment_id(index)

    async def _read_fragment(self, index: int, into: memoryview) -> None:
        start, stop = self.ranges[index]
        length = min(stop, self.sources.shape.payload_bytes(index)) - start
        self._verified[index] = into[: await self.sources.read(index, start, length, into, without_timeout=False)]


class StripePrefetcher:
    """Manages the stripe prefetches of one read, keyed by chunk segment. The owner must call `close_all_prefetches`
    when the read finishes."""

    def __init__(
        self, nursery: trio.Nursery, pool: BufferPool, sources_of: Callable[[ListedStripe], StripeFragmentReader]
    ) -> None:
        self._nursery = nursery
        self._pool = pool
        self._sources_of = sources_of
        self._prefetches: dict[Segment, Prefetch] = {}
        self._stripes_max = STRIPES_MAX - 1

    def prefetch_upcoming_stripes(self, segments: Iterable[tuple[Segment, ListedStripe]]) -> None:
        """Start prefetching for the segment being read and the following segments, and close the prefetches of all
        other segments."""
        expected = dict(islice(segments, self._stripes_max))
        self._stripes_max = min(STRIPES_MAX, self._stripes_max + 1)
        for segment in self._prefetches.keys() - expected.keys():
            self._prefetches.pop(segment).close()
        for number, (segment, stripe) in enumerate(expected.items()):
            if segment in self._prefetches:
                continue
            sources = self._sources_of(stripe)
            ranges = _fragment_ranges(segment, sources.shape.slice_bytes)
            if not all(map(sources.is_fragment_likely_readable, ranges)) or any(
                map(sources.fragment_disk_seems_congested, ranges)
            ):
                return
            if number == 0:
                # The stripe reader streams the first fragment itself, so that the first byte does not wait for the
                # other fragments.
                del ranges[min(ranges)]
            ranges = {
                index: one for index, one in ranges.items() if not sources.fragment_seems_in_page_cache(index, one[0])
            }
            if size := sum(stop - start for start, stop in ranges.values()):
                buffer = self._pool.acquire_if_memory_plentiful(PIECE_BYTES if size <= PIECE_BYTES else CHUNK_BYTES)
                if buffer is None:
                    return
                self._prefetches[segment] = Prefetch(self._nursery, sources, ranges, buffer)

    def get_prefetch_for_segment(self, segment: Segment) -> Prefetch | None:
        """Return the prefetch (the background fetch and its buffer) of a chunk segment, or None. The prefetch is valid
        until `prefetch_upcoming_stripes`, `close_all_prefetches` or `pause` is called."""
        return self._prefetches.get(segment)

    def close_all_prefetches(self) -> None:
        """Close all prefetches."""
        while self._prefetches:
            self._prefetches.popitem()[1].close()

    def pause(self) -> None:
        """Close all prefetches, and start no new ones until the client has read an entire chunk segment without
        pausing."""
        self._stripes_max = 0
        self.close_all_prefetches()


class PauseDetectingSink:
    """Wraps a `Sink`, and calls `on_pause` whenever a wait for that sink lasts `LINGER_S` or longer."""

    def __init__(self, sink: Sink, on_pause: Callable[[], None]) -> None:
        self._sink = sink
        self._on_pause = on_pause

    async def ready(self, linger_s: float = inf) -> bool:
        """Wait until the wrapped sink is ready for another piece. Return False if that takes longer than `linger_s`."""
        if await self._sink.ready(min(linger_s, LINGER_S)):
            return True
        if linger_s >= LINGER_S:
            self._on_pause()
        return linger_s > LINGER_S and await self._sink.ready(linger_s - LINGER_S)

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        """Pass a piece to the wrapped sink. Return False if the sink does not become ready within `linger_s`."""
        return await self.ready(linger_s) and await self._sink.take(piece)


def _fragment_ranges(segment: Segment, step: int) -> FragmentRanges:
    start, stop = covering_block_range(segment.offset, segment.length, CHUNK_BYTES)
    indexes = range(start // step, (stop - 1) // step + 1)
    return {index: (max(0, start - index * step), min(step, stop - index * step)) for index in indexes}
