"""Fetches data fragments before a read reaches them, for its present stripe and the next ones.

Rules:
* The fragments are fetched together, so a read does not wait for the network and for a disk once per fragment.
* Fragments in the page cache of this host are not fetched ahead, which saves a copy.
* A stripe is fetched only while memory is plentiful, and only if it needs no decoding.
* A stripe with a congested holder is not fetched. More gets gain nothing on a full link, and starve other reads.
* The memory is given back when the client pauses, and when another task waits for memory.
* No read depends on this. `api.core.data.stripe_reader` reads whatever is missing here.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from math import inf

import trio

from api.core.data.buffers import PIECE_BYTES, Buffer, BufferPool
from api.core.data.replica_reader import LINGER_S, Sink
from api.core.data.segments import Segment
from api.core.data.stripe_sources import Sources
from chunkd.protocol.chunk_format import cover
from cluster.errors import Corrupt
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.queries.stripes import ListedStripe

STRIPES_MAX = 3
"""How many stripes a read may hold, including the stripe that it sends. A new read holds a stripe less."""

type Ranges = dict[int, tuple[int, int]]
"""The start and the stop of whole blocks in data fragments, by index."""


class Prefetch:
    """Ranges of one stripe, which a background task reads into a buffer. The owner calls `close`."""

    def __init__(self, nursery: trio.Nursery, sources: Sources, ranges: Ranges, buffer: Buffer) -> None:
        self.sources = sources
        self.ranges = ranges
        self._buffer = buffer
        self._verified = dict.fromkeys(ranges, memoryview(b""))
        self._error: Exception | None = None
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        nursery.start_soon(self._run, buffer.keep())

    async def bytes_from(self, index: int, at: int) -> memoryview:
        """The verified bytes of a range from an offset on, valid until `close`. They end early after a fault."""
        if not self._ended.is_set():
            await self._ended.wait()
        if self._error is not None:
            raise self._error
        return self._verified[index][at - self.ranges[index][0] :]

    def close(self) -> None:
        """Stop fetching. The buffer returns to the pool once the task has ended."""
        self._scope.cancel()
        self._buffer.release()

    async def _run(self, buffer: Buffer) -> None:
        try:
            with self._scope:
                await buffer.prepare()
                await self._read_all(buffer.view)
        except Exception as error:  # noqa: BLE001 - carried to the task of the read, which raises it
            self._error = error
        finally:
            self._ended.set()
            buffer.release()

    async def _read_all(self, free: memoryview) -> None:
        async with trio.open_nursery() as nursery:
            for index, (start, stop) in self.ranges.items():
                nursery.start_soon(self._read, index, free[: stop - start])
                free = free[stop - start :]
            with suppress(Corrupt):  # the read repeats a check that has failed
                for index in self.ranges:
                    await self.sources.check_id(index)

    async def _read(self, index: int, into: memoryview) -> None:
        start, stop = self.ranges[index]
        length = min(stop, self.sources.shape.payload_bytes(index)) - start
        self._verified[index] = into[: await self.sources.read(index, start, length, into, patient=False)]


class StripesAhead:
    """The prefetches of one read, by segment. The owner calls `drop` at the end."""

    def __init__(self, nursery: trio.Nursery, pool: BufferPool, sources_of: Callable[[ListedStripe], Sources]) -> None:
        self._nursery = nursery
        self._pool = pool
        self._sources_of = sources_of
        self._prefetches: dict[Segment, Prefetch] = {}
        self._stripes_max = STRIPES_MAX - 1

    def expect(self, segments: Iterable[tuple[Segment, ListedStripe]]) -> None:
        """Name the segment that is read now and the following ones. The prefetches of all others are closed."""
        expected = dict(islice(segments, self._stripes_max))
        self._stripes_max = min(STRIPES_MAX, self._stripes_max + 1)
        for segment in self._prefetches.keys() - expected.keys():
            self._prefetches.pop(segment).close()
        for number, (segment, stripe) in enumerate(expected.items()):
            if segment in self._prefetches:
                continue
            sources = self._sources_of(stripe)
            ranges = _ranges(segment, sources.shape.slice_bytes)
            if not all(map(sources.is_promising, ranges)) or any(map(sources.seems_congested, ranges)):
                return
            if number == 0:
                del ranges[min(ranges)]  # the read streams this fragment, so its first byte waits for no other
            ranges = {index: one for index, one in ranges.items() if not sources.seems_cached(index, one[0])}
            if size := sum(stop - start for start, stop in ranges.values()):
                buffer = self._pool.maybe_acquire_spare(PIECE_BYTES if size <= PIECE_BYTES else CHUNK_BYTES)
                if buffer is None:
                    return
                self._prefetches[segment] = Prefetch(self._nursery, sources, ranges, buffer)

    def of(self, segment: Segment) -> Prefetch | None:
        """The prefetch of a segment, valid until `expect`, `drop` or `pause` is called."""
        return self._prefetches.get(segment)

    def drop(self) -> None:
        """Close all prefetches."""
        while self._prefetches:
            self._prefetches.popitem()[1].close()

    def pause(self) -> None:
        """Close all prefetches, and start none until the client has read a whole segment without a pause."""
        self._stripes_max = 0
        self.drop()


class PauseWatch:
    """A `Sink` in front of another. It calls `on_pause` when a wait for that sink lasts `LINGER_S`."""

    def __init__(self, sink: Sink, on_pause: Callable[[], None]) -> None:
        self._sink = sink
        self._on_pause = on_pause

    async def ready(self, linger_s: float = inf) -> bool:
        """See `Sink`."""
        if await self._sink.ready(min(linger_s, LINGER_S)):
            return True
        if linger_s >= LINGER_S:
            self._on_pause()
        return linger_s > LINGER_S and await self._sink.ready(linger_s - LINGER_S)

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        """See `Sink`."""
        return await self.ready(linger_s) and await self._sink.take(piece)


def _ranges(segment: Segment, step: int) -> Ranges:
    start, stop = cover(segment.offset, segment.length, CHUNK_BYTES)
    indexes = range(start // step, (stop - 1) // step + 1)
    return {index: (max(0, start - index * step), min(step, stop - index * step)) for index in indexes}
