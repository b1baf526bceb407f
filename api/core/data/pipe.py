"""An unbuffered pipe between two tasks: one piece of bytes at a time.

A piece belongs to the reader until the reader requests the next one. The writer can wait for that request.
"""

import trio


class Pipe:
    """One writer; one reader, which iterates over it."""

    def __init__(self) -> None:
        self._piece: memoryview | None = None
        self._ended = False
        self._error: Exception | None = None
        self._requested = trio.Event()
        self._ready = trio.Event()

    @property
    def is_requested(self) -> bool:
        """Whether the reader waits for a piece."""
        return self._requested.is_set()

    async def wait_requested(self) -> None:
        """Writer: wait until the reader waits for a piece, and so has finished with the one before."""
        await self._requested.wait()

    async def send(self, piece: memoryview) -> None:
        """Writer: pass a piece on once it is requested. If cancelled, it was not passed on."""
        await self._requested.wait()
        self.send_nowait(piece)

    def send_nowait(self, piece: memoryview) -> bool:
        """Writer: pass a piece on if it is requested."""
        if not self._requested.is_set():
            return False
        self._requested = trio.Event()
        self._piece = piece
        self._ready.set()
        return True

    def end(self, error: Exception | None = None) -> None:
        """Writer: end the pipe. The reader gets `error`, if any, after the last piece."""
        self._ended = True
        self._error = error
        self._ready.set()

    async def wait_first(self) -> None:
        """Reader: wait for the first piece, or the end; raises the writer's error if there is no piece."""
        self._requested.set()
        await self._ready.wait()
        if self._piece is None and self._error is not None:
            raise self._error

    def __aiter__(self) -> "Pipe":
        return self

    async def __anext__(self) -> memoryview:
        """Reader: the next piece, valid until the one after it is requested. Raises the writer's error."""
        if not self._ready.is_set():
            self._requested.set()
            await self._ready.wait()
        piece, self._piece = self._piece, None
        if piece is None:
            assert self._ended, "woken without a piece"
            raise self._error or StopAsyncIteration
        if not self._ended:
            self._ready = trio.Event()
        return piece


def filled(data: bytes) -> Pipe:
    """A pipe with all bytes in one piece, and the end."""
    pipe = Pipe()
    pipe._piece = memoryview(data) if data else None
    pipe.end()
    return pipe
