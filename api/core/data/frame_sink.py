"""Decompresses a compressed chunk between the chunk's reader and the sink of a download."""

from collections.abc import Callable
from math import inf

from api.core.data.frames import FrameReader
from api.core.data.replica_reader import Sink
from cluster.errors import Corrupt


class DecompressingSink:
    """A `Sink` that receives the stored bytes of a compressed chunk, and passes the decompressed content to `sink`.

    The pieces have up to `piece_bytes`, and at most one piece is decompressed ahead of `sink`, so a high compression
    ratio needs no more memory. If the chunk is encrypted, `decrypt` is called with its stored bytes in order.
    """

    def __init__(
        self, frames: FrameReader, sink: Sink, piece_bytes: int, decrypt: Callable[[memoryview], bytes] | None
    ) -> None:
        self._frames = frames
        self._sink = sink
        self._piece_bytes = piece_bytes
        self._decrypt = decrypt
        self._piece: memoryview | None = None
        self._error: Corrupt | None = None

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        """Accept a piece of stored bytes. Return False if the sink did not become ready within `linger_s`."""
        if not await self.ready(linger_s):
            return False
        if self._error is None:
            self._frames.feed(piece if self._decrypt is None else self._decrypt(piece))
        return True

    async def ready(self, linger_s: float = inf) -> bool:
        """Wait until another piece can be accepted. Return False if that takes longer than `linger_s`.

        This also waits for the wrapped sink, whose last piece may be in the buffer that is filled next.
        """
        return await self._forward_complete_frames(linger_s) and await self._sink.ready(linger_s)

    async def _forward_complete_frames(self, linger_s: float) -> bool:
        """Decompress all complete frames and pass them to the sink. Return False if the sink did not accept a piece
        within `linger_s`."""
        while self._error is None and (self._piece is not None or self._frames.has_content_to_read):
            try:
                self._piece = self._piece or await self._frames.read(self._piece_bytes)
            # Store the error, for `finish` to raise later. Raising it here would make the caller mark a valid replica
            # as corrupt.
            except Corrupt as error:
                self._error = error
                break
            if not await self._sink.take(self._piece, linger_s):
                return False
            self._piece = None
        return True

    async def finish(self) -> None:
        """Pass the remaining content to the sink.

        Raises Corrupt (BadFrame) if a frame is invalid. The content passed on before that frame is correct.
        """
        await self._forward_complete_frames(inf)
        if self._error is not None:
            raise self._error
