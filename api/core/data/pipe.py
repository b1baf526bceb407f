"""An unbuffered pipe between two tasks: one piece of bytes at a time.

A piece belongs to the reader until the reader requests the next one. The writer can wait for that request.
"""

import trio


class Pipe:
    """An unbuffered pipe with one writer and one reader. The reader iterates over the pipe."""

    def __init__(self) -> None:
        self._piece: memoryview | None = None
        self._ended = False
        self._error: Exception | None = None
        self._requested = trio.Event()
        self._ready = trio.Event()

    @property
    def is_piece_requested(self) -> bool:
        """Whether the reader is waiting for a piece."""
        return self._requested.is_set()

    async def wait_until_piece_requested(self) -> None:
        """Wait until the reader requests the next piece, which means that it has finished with the previous piece."""
        await self._requested.wait()

    async def send(self, piece: memoryview) -> None:
        """Wait until the reader requests a piece, then pass the piece to the reader. If the call is cancelled, the
        piece was not passed."""
        await self._requested.wait()
        self.send_nowait(piece)

    def send_nowait(self, piece: memoryview) -> bool:
        """Pass a piece to the reader if the reader is waiting, and return whether the piece was passed."""
        if not self._requested.is_set():
            return False
        self._requested = trio.Event()
        self._piece = piece
        self._ready.set()
        return True

    def close(self, error: Exception | None = None) -> None:
        """Close the writer's side of the pipe. If `error` is given, the reader raises it after the last piece."""
        self._ended = True
        self._error = error
        self._ready.set()

    async def wait_for_first_piece(self) -> None:
        """Wait until the first piece is available or the pipe is closed. Raises the writer's error if there is no
        piece."""
        self._requested.set()
        await self._ready.wait()
        if self._piece is None and self._error is not None:
            raise self._error

    def __aiter__(self) -> Pipe:
        return self

    async def __anext__(self) -> memoryview:
        """Return the next piece, which is valid until another piece is requested. Raises the error with which the
        writer closed the pipe."""
        if not self._ready.is_set():
            self._requested.set()
            await self._ready.wait()
        piece, self._piece = self._piece, None
        if piece is None:
            assert self._ended, "the reader was woken without a piece, although the pipe is still open"
            raise self._error or StopAsyncIteration
        if not self._ended:
            self._ready = trio.Event()
        return piece


def pipe_from_bytes(data: bytes) -> Pipe:
    """Return a closed pipe that yields `data` as a single piece."""
    pipe = Pipe()
    pipe._piece = memoryview(data) if data else None
    pipe.close()
    return pipe
