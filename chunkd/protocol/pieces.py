"""Reads one range of a chunk as verified pieces, however the daemon delivers the bytes.

The daemon either sends the bytes, or passes its open file to a reader on the same host, which copies them from the page
cache. Bytes that are not in the page cache are requested from the daemon again, so that only the daemon ever waits for
its disk.
"""

import mmap
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Protocol

import trio

from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES, first_corrupt_block
from cluster.disk import Disk
from cluster.errors import Corrupt, OutcomeUnknown, Unavailable
from cluster.limits import BLOCK_BYTES
from cluster.rpc.transfer import OnBytes, TransferStream


class ChunkSource(Protocol):
    """A sequential source of the unverified bytes of a chunk."""

    async def read_into(self, view: memoryview, offset: int) -> None:
        """Fill `view` with the chunk's bytes from `offset`. Each call continues where the previous call ended."""

    def release(self, unread: int) -> None:
        """Release the source of the chunk's bytes after the last read. `unread` is the number of bytes of the requested
        range that were not read."""


class StreamSource:
    """A chunk source that receives the bytes from the daemon over a transfer stream."""

    def __init__(self, stream: TransferStream, on_bytes: OnBytes | None) -> None:
        self._stream = stream
        self._on_bytes = on_bytes

    async def read_into(self, view: memoryview, _offset: int) -> None:
        """Fill `view` with the next bytes from the stream."""
        with idempotent_call():
            await self._stream.receive_raw_into(view, self._on_bytes)

    def release(self, unread: int) -> None:
        """Close the stream if many bytes remain unread."""
        if unread > PIECE_BYTES:
            self._stream.close()  # opening a new connection is cheaper than reading the rest of the range


class ResponseSource:
    """A chunk source for bytes that arrived in the daemon's response. They begin at chunk offset `start`."""

    def __init__(self, data: memoryview, start: int) -> None:
        self._data = data
        self._start = start

    async def read_into(self, view: memoryview, offset: int) -> None:
        """Fill `view` with the chunk's bytes from `offset`, copied from the response."""
        at = offset - self._start
        view[:] = self._data[at : at + len(view)]

    def release(self, unread: int) -> None:
        """Do nothing, because this source holds no resources."""


class PassedFileSource:
    """A chunk source that reads from the open file that the daemon passed to this process. If the next bytes are not in
    the page cache, it calls `request_rest` to ask the daemon to send the rest of the range."""

    def __init__(self, fd: int, request_rest: Callable[[int], Awaitable[ChunkSource]]) -> None:
        self._disk = Disk()
        self._fd = fd
        self._request_rest = request_rest
        self._rest: ChunkSource | None = None

    async def read_into(self, view: memoryview, offset: int) -> None:
        """Fill `view` from the page cache, or from the daemon after the first cache miss."""
        if self._rest is None:
            # No need to yield to the event loop: the consumer awaits between pieces.
            await trio.lowlevel.checkpoint_if_cancelled()
            if self._copy_cached(view, offset):
                return
            self._rest = await self._request_rest(offset)
        await self._rest.read_into(view, offset)

    def _copy_cached(self, view: memoryview, offset: int) -> bool:
        try:
            return self._disk.read_nowait(self._fd, view, DATA_OFFSET + offset) == len(view)
        except OSError:  # if this is a disk fault, the daemon will detect and report it
            return False

    def release(self, unread: int) -> None:
        """Close the file, and release the fallback source if there is one."""
        self._disk.close(self._fd)
        if self._rest is not None:
            self._rest.release(unread)


class VerifiedPieces:
    """An async iterator over the verified bytes of a range, in pieces of up to `PIECE_BYTES`. The pieces are stored
    consecutively in the buffer, and wrap around to its start when it is full.

    Raises Unavailable, Refused (NoSuchChunk), or Corrupt (ChunkCorrupt, and the daemon's errors). All bytes before a
    corrupt block are returned before the error is raised. No piece follows an error.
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
        find_corrupt_block: Callable[[memoryview, bytes, int], int | None] | None = None,
    ) -> None:
        """`find_corrupt_block` replaces `first_corrupt_block`."""
        self._find_corrupt_block = find_corrupt_block or first_corrupt_block
        self._source = source
        self._peer = peer
        self._chunk_id = chunk_id
        self._hashes = hashes
        self._buffer = buffer
        self._from, self._until = wanted
        self._first = self._next = self._from // BLOCK_BYTES * BLOCK_BYTES
        self._end = end
        self._corruption: Corrupt | None = None

    @property
    def bytes_left(self) -> int:
        """The number of bytes that have not been read yet."""
        return self._end - self._next

    def __aiter__(self) -> AsyncIterator[memoryview]:
        return self

    async def __anext__(self) -> memoryview:
        if self._corruption is not None:
            raise self._corruption
        if self._next >= self._end:
            raise StopAsyncIteration
        start = self._next
        view = self._buffer[(start - self._first) % len(self._buffer) :][: min(PIECE_BYTES, self._end - start)]
        await self._source.read_into(view, start)
        self._next = stop = start + len(view)
        # Hashed on the event loop, at 0.4 ms per MiB, because a thread costs more (measured).
        wrong = self._find_corrupt_block(view, self._hashes, start // BLOCK_BYTES)
        if wrong is not None:
            self._corruption = corrupt_block_error(self._chunk_id, wrong, self._peer)
            stop = wrong * BLOCK_BYTES
            if stop <= max(start, self._from):
                raise self._corruption
        return view[max(start, self._from) - start : min(stop, self._until) - start]


def corrupt_block_error(chunk_id: bytes, block: int, peer: str) -> Corrupt:
    """Return the error for a block that does not match its hash."""
    return Corrupt(
        "ChunkCorrupt",
        f"block {block} of chunk {chunk_id.hex()} from {peer} does not match its hash",
        detail={"chunk": chunk_id.hex(), "block": str(block), "node": peer},
    )


def piece_buffer(size: int = PIECE_BYTES) -> memoryview:
    """Allocate a buffer for one piece, aligned for writes that bypass the page cache."""
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE))


@contextmanager
def idempotent_call() -> Generator[None]:
    """Convert OutcomeUnknown to Unavailable, because the enclosed call is idempotent and safe to retry."""
    try:
        yield
    except OutcomeUnknown as error:
        raise as_retryable_error(error) from error


def as_retryable_error(error: OutcomeUnknown) -> Unavailable:
    """Return the Unavailable error that replaces OutcomeUnknown for an idempotent call, which is safe to retry."""
    return Unavailable(error.code, error.message, retry_after_s=error.retry_after_s, detail=error.detail)
