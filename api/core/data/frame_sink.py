"""Stands between the reader of a compressed chunk and the sink of a download."""

from collections.abc import Callable
from math import inf

from api.core.data.frames import FrameReader
from api.core.data.replica_reader import Sink
from cluster.errors import Corrupt


class FrameSink:
    """A `Sink` that takes stored bytes, and passes their content to `sink` in pieces of up to `piece_bytes`. It
    decompresses only one piece ahead of that sink. `decrypt` gets the stored bytes of an encrypted chunk in order."""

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
        """See `Sink`."""
        if not await self.ready(linger_s):
            return False
        if self._error is None:
            self._frames.feed(piece if self._decrypt is None else self._decrypt(piece))
        return True

    async def ready(self, linger_s: float = inf) -> bool:
        """See `Sink`. It waits for the other sink too, whose last piece may be in the buffer that is filled next."""
        return await self._pass_on(linger_s) and await self._sink.ready(linger_s)

    async def _pass_on(self, linger_s: float) -> bool:
        """Pass on the content of all whole frames. Returns False if a piece was not taken within `linger_s`."""
        while self._error is None and (self._piece is not None or self._frames.has_content):
            try:
                self._piece = self._piece or await self._frames.read(self._piece_bytes)
            except Corrupt as error:  # kept for `finish`, because the caller would blame a replica that is valid
                self._error = error
                break
            if not await self._sink.take(self._piece, linger_s):
                return False
            self._piece = None
        return True

    async def finish(self) -> None:
        """Pass on the remaining content. Raises Corrupt (BadFrame): the content so far is then correct."""
        await self._pass_on(inf)
        if self._error is not None:
            raise self._error
