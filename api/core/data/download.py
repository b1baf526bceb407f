"""Streams a range of an object to a client, in order and with each byte exactly once. The client may pause for any
length of time.

A background task fetches pieces, and the request's task consumes them. When the client stops reading, the request
returns the bytes that it has not sent. The download then holds no pool memory and no connection to a daemon, until it
resumes at the exact offset. At that point, the metadata may be unavailable because of an election, or a daemon because
of a restart. The download retries such errors for a while, because a client cannot retry half of a download.

If the steward rewrites the object version, the parts and chunks that the download has looked up are deleted. The
download then reopens the version, and continues at the same offset.
"""

from collections.abc import Awaitable, Callable
from math import inf

import trio

from api.core.data.buffers import HOLD_S_MAX, PIECE_BYTES, SMALL_BYTES, Buffer, BufferPool
from api.core.data.pipe import Pipe, pipe_from_bytes
from api.core.data.replica_reader import Sink
from api.core.data.segments import SegmentPages
from cluster.errors import OutcomeUnknown, TrilithError, Unavailable
from cluster.limits import CHUNK_BYTES

_DIRECT_BYTES = SMALL_BYTES
"""The largest range that is fetched completely before it is sent, so that no task or daemon connection waits for the
client."""

_RETRY_TIMEOUT_S = 30.0
"""How long a download that has already started keeps retrying after Unavailable. Clients time out after 50 to 60 s
without data."""

_RETRY_S = 1.0

_NON_RETRYABLE_CODES = frozenset({"ObjectGone", "ShuttingDown"})
"""The error codes that a download does not retry."""

_REOPENINGS_MAX = 3
"""How many times in a row a download may look up its object version's chunks again without receiving any data."""

type Fetch = Callable[[Sink, list[Buffer]], Awaitable[None]]

type Reopen = Callable[[int], Awaitable[tuple[SegmentPages, Fetch]]]
"""A function that looks up an object version again, and returns its current chunks from an offset on. It raises
Unavailable (ObjectGone) if the version was deleted."""


class Download:
    """An async iterator over the bytes [start, stop) of an object. Each piece is valid until the next piece is
    requested."""

    def __init__(
        self,
        nursery: trio.Nursery,
        buffers: BufferPool,
        pages: SegmentPages,
        fetch: Fetch,
        start: int,
        stop: int,
        reopen: Reopen | None = None,
    ) -> None:
        self._nursery = nursery
        self._pool = buffers
        self._pages = pages
        self._fetch = fetch
        self._reopen = reopen
        self._is_stale = False
        self._offset = start
        self._stop = stop
        self._buffers: list[Buffer] = []
        self._stream: _StreamSink | None = None
        self._pipe: Pipe | None = None
        self._piece: memoryview | None = None
        self._slow = False
        self._grows_at = inf
        self._held_since = inf

    async def begin(self) -> None:
        """Start fetching at the current offset, and wait for the first piece. Raises the same errors as
        `Reader.open`."""
        for left in reversed(range(_REOPENINGS_MAX + 1)):
            if self._is_stale and self._reopen is not None:
                self._pages, self._fetch = await self._reopen(self._offset)
                self._is_stale = False
            try:
                await self._start_background_fetch()
            except Unavailable as error:
                if not (left and self._may_reopen_object_version(error)):
                    raise
                self.close()
            else:
                return

    def _may_reopen_object_version(self, error: TrilithError) -> bool:
        self._is_stale = error.code == "ObjectGone" and self._reopen is not None
        return self._is_stale

    async def _start_background_fetch(self) -> None:
        if self._stream is not None:
            # The previous fetch task may use the looked-up chunk segments (`_pages`) until it has finished.
            await self._stream.ended.wait()
        self._pages.rewind_to_offset(self._offset)
        left = self._stop - self._offset
        self._buffers = await self._acquire_buffers(left)
        if left <= _DIRECT_BYTES:
            sink = _BufferSink()
            await self._fetch(sink, self._buffers)
            self._pipe = pipe_from_bytes(b"".join(sink.pieces))
            return
        if left > CHUNK_BYTES and self._buffers[0].size == SMALL_BYTES:
            self._grows_at = self._offset + CHUNK_BYTES
        self._stream = _StreamSink(self._nursery, self._fetch, self._buffers)
        self._pipe = self._stream.pipe
        await self._pipe.wait_for_first_piece()
        self._held_since = trio.current_time()

    def close(self) -> None:
        """Stop fetching, and release all buffers."""
        if self._stream is not None:
            self._stream.scope.cancel()
        self._pipe = None
        self._grows_at = self._held_since = inf
        buffers, self._buffers = self._buffers, []
        for buffer in buffers:
            buffer.release()

    def undo_progress(self, unsent: int) -> int:
        """Pause the download, and take back the last `unsent` bytes of the most recent piece. The next piece starts
        with these bytes.

        Returns the approximate number of bytes of memory that stay in use.
        """
        if self._piece is not None:  # release the view, or a stack frame that refers to the piece would hold its memory
            self._piece.release()
        self._offset -= unsent
        self._slow = True
        self.close()
        return self._pages.held_bytes

    def __aiter__(self) -> Download:
        return self

    async def __anext__(self) -> memoryview:
        """Return the next piece.

        Raises the same errors as `Reader.open`. After an error, the bytes returned so far are correct, and no more
        follow.
        """
        if self._offset >= self._grows_at:
            self._maybe_use_larger_buffer()
        if trio.current_time() >= self._held_since + HOLD_S_MAX and self._buffers[0].has_waiters:
            self.close()  # gives the buffer to a waiting download, because a download may last for hours
        while True:
            if self._pipe is None:
                if self._offset == self._stop:
                    raise StopAsyncIteration
                await self._resume()
            assert self._pipe is not None
            try:
                piece = await anext(self._pipe)
            except (Unavailable, OutcomeUnknown) as error:
                if error.code in _NON_RETRYABLE_CODES and not self._may_reopen_object_version(error):
                    raise
                self.close()
                continue
            piece = self._pages.decryption.decrypt_piece(self._offset, piece)
            self._offset += len(piece)
            self._piece = piece
            return piece

    async def _resume(self) -> None:
        until = trio.current_time() + _RETRY_TIMEOUT_S
        while True:
            try:
                await self.begin()
            except (Unavailable, OutcomeUnknown) as error:
                self.close()
                if error.code in _NON_RETRYABLE_CODES or trio.current_time() >= until:
                    raise
            else:
                return
            await trio.sleep(_RETRY_S)

    def _maybe_use_larger_buffer(self) -> None:
        """Switch from a small buffer to a larger piece buffer if one is free. Called after the client has kept up for
        an entire chunk."""
        self._grows_at = self._offset + CHUNK_BYTES
        piece = self._pool.maybe_acquire_nowait(PIECE_BYTES)
        if piece is not None:
            piece.release()
            self._slow = False
            self.close()

    async def _acquire_buffers(self, length: int) -> list[Buffer]:
        """Acquire one or two buffers for downloading `length` bytes. The buffers are large if memory is plentiful.

        A slow client gets a small buffer, because it reads little at a time, and any unsent bytes must be fetched again
        when the buffer is released. Raises Unavailable (SlowDown) if no memory becomes free in time.
        """
        if self._slow or length <= _DIRECT_BYTES:
            return [await self._pool.acquire(SMALL_BYTES)]
        size = PIECE_BYTES
        first = self._pool.maybe_acquire_nowait(size)
        if first is None:
            size = SMALL_BYTES
            first = await self._pool.acquire(size)
        second = self._pool.maybe_acquire_nowait(size) if length > CHUNK_BYTES else None
        return [first] if second is None else [first, second]


class _BufferSink:
    """Collects all pieces of a small byte range in memory. Implements `Sink`, the consumer interface of chunk
    readers."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    async def ready(self, linger_s: float = inf) -> bool:
        return True

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        self.pieces.append(bytes(piece))
        return True


class _StreamSink:
    """A `Sink` for downloading a long byte range. A background task fetches the range piece by piece, and the request's
    task consumes the pieces at the client's speed."""

    def __init__(self, nursery: trio.Nursery, fetch: Fetch, buffers: list[Buffer]) -> None:
        self.pipe = Pipe()
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        nursery.start_soon(self._run, fetch, [buffer.retain() for buffer in buffers])

    async def _run(self, fetch: Fetch, buffers: list[Buffer]) -> None:
        """Fetch the entire range into the pipe, then close the pipe. The pipe gets an error unless all bytes were
        passed on."""
        error: Exception | None = Unavailable("ShuttingDown", "this process is shutting down", retry_after_s=1.0)
        try:
            with self.scope:
                await fetch(self, buffers)
                error = None
        except Exception as failure:  # noqa: BLE001 - passed to the request's task, which raises it
            error = failure
        finally:
            self.pipe.close(error)
            for buffer in buffers:
                buffer.release()
            self.ended.set()

    async def ready(self, linger_s: float = inf) -> bool:
        if self.pipe.is_piece_requested:
            return True
        with trio.move_on_after(linger_s) as scope:
            await self.pipe.wait_until_piece_requested()
        return not scope.cancelled_caught

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        if self.pipe.send_nowait(piece):
            return True
        with trio.move_on_after(linger_s) as scope:
            await self.pipe.send(piece)
        return not scope.cancelled_caught
