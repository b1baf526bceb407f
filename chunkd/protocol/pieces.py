"""The verified bytes of one range of a chunk, whichever way they come from its daemon.

The daemon sends them; or it passes its open file to a reader on the same host, which copies from the page cache itself.
What is not there is requested from the daemon again, so that only a daemon ever waits for its disk.
"""

import mmap
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Protocol

import trio

from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES, first_wrong
from cluster.disk import Disk
from cluster.errors import Corrupt, OutcomeUnknown, Unavailable
from cluster.limits import BLOCK_BYTES
from cluster.rpc.transfer import OnBytes, TransferStream


class ChunkSource(Protocol):
    """Where the unverified bytes of a chunk come from, in order."""

    async def read_into(self, view: memoryview, offset: int) -> None:
        """Fill `view` with the chunk's bytes from `offset`, which follow those of the last call."""

    def end(self, unread: int) -> None:
        """No more is read, although `unread` bytes are left."""


class SentBytes:
    """The daemon sends them."""

    def __init__(self, stream: TransferStream, on_bytes: OnBytes | None) -> None:
        self._stream = stream
        self._on_bytes = on_bytes

    async def read_into(self, view: memoryview, _offset: int) -> None:
        """See Source."""
        with idempotent():
            await self._stream.receive_raw_into(view, self._on_bytes)

    def end(self, unread: int) -> None:
        """See Source."""
        if unread > PIECE_BYTES:
            self._stream.close()  # a new connection is cheaper than reading the rest


class GivenBytes:
    """They came with the daemon's response, and begin at `start`."""

    def __init__(self, data: memoryview, start: int) -> None:
        self._data = data
        self._start = start

    async def read_into(self, view: memoryview, offset: int) -> None:
        """See Source."""
        at = offset - self._start
        view[:] = self._data[at : at + len(view)]

    def end(self, unread: int) -> None:
        """See Source."""


class PassedFile:
    """The daemon's open file. `request_rest` lets the daemon send what the page cache does not have."""

    def __init__(self, fd: int, request_rest: Callable[[int], Awaitable[ChunkSource]]) -> None:
        self._disk = Disk()
        self._fd = fd
        self._request_rest = request_rest
        self._rest: ChunkSource | None = None

    async def read_into(self, view: memoryview, offset: int) -> None:
        """See Source."""
        if self._rest is None:
            await trio.lowlevel.checkpoint_if_cancelled()  # the reader waits between pieces
            if self._copy_cached(view, offset):
                return
            self._rest = await self._request_rest(offset)
        await self._rest.read_into(view, offset)

    def _copy_cached(self, view: memoryview, offset: int) -> bool:
        try:
            return self._disk.read_nowait(self._fd, view, DATA_OFFSET + offset) == len(view)
        except OSError:  # also a fault of the disk: the daemon finds and reports it
            return False

    def end(self, unread: int) -> None:
        """See Source."""
        self._disk.close(self._fd)
        if self._rest is not None:
            self._rest.end(unread)


class Pieces:
    """The verified bytes of a range, in order, in pieces of up to `PIECE_BYTES`. The pieces follow each other in the
    buffer, and start at its beginning again when it is full.

    Raises Unavailable, Refused (NoSuchChunk), or Corrupt (ChunkCorrupt, and the daemon's errors) after all bytes before
    the corrupt block were returned. Nothing follows an error.
    """

    def __init__(
        self,
        source: ChunkSource,
        peer: str,
        chunk_id: bytes,
        hashes: bytes,
        buffer: memoryview,
        wanted: tuple[int, int],
        end: int,
    ) -> None:
        self._source = source
        self._peer = peer
        self._chunk_id = chunk_id
        self._hashes = hashes
        self._buffer = buffer
        self._from, self._until = wanted
        self._first = self._next = self._from // BLOCK_BYTES * BLOCK_BYTES
        self._end = end
        self._wrong: Corrupt | None = None

    @property
    def left(self) -> int:
        """Bytes that were not read yet."""
        return self._end - self._next

    def __aiter__(self) -> AsyncIterator[memoryview]:
        return self

    async def __anext__(self) -> memoryview:
        if self._wrong is not None:
            raise self._wrong
        if self._next >= self._end:
            raise StopAsyncIteration
        start = self._next
        view = self._buffer[(start - self._first) % len(self._buffer) :][: min(PIECE_BYTES, self._end - start)]
        await self._source.read_into(view, start)
        self._next = stop = start + len(view)
        wrong = first_wrong(view, self._hashes, start // BLOCK_BYTES)  # 0.4 ms per MiB; a thread costs more (measured)
        if wrong is not None:
            self._wrong = corrupt_block(self._chunk_id, wrong, self._peer)
            stop = wrong * BLOCK_BYTES
            if stop <= max(start, self._from):
                raise self._wrong
        return view[max(start, self._from) - start : min(stop, self._until) - start]


def corrupt_block(chunk_id: bytes, block: int, peer: str) -> Corrupt:
    """The error for a block that does not match its hash."""
    return Corrupt(
        "ChunkCorrupt",
        f"block {block} of chunk {chunk_id.hex()} from {peer} does not match its hash",
        detail={"chunk": chunk_id.hex(), "block": str(block), "node": peer},
    )


def piece_buffer(size: int = PIECE_BYTES) -> memoryview:
    """Memory for one piece, aligned for writes past the page cache."""
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE))


@contextmanager
def idempotent() -> Generator[None]:
    """Raise an unknown outcome as Unavailable: the call is idempotent."""
    try:
        yield
    except OutcomeUnknown as error:
        raise repeatable(error) from error


def repeatable(error: OutcomeUnknown) -> Unavailable:
    """The error of an idempotent call whose outcome is unknown."""
    return Unavailable(error.code, error.message, retry_after_s=error.retry_after_s, detail=error.detail)
