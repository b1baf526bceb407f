"""Sends a small range whose bytes were fetched at once. A `Download` takes over if the client stalls."""

from collections.abc import Callable

from api.data.buffers import Buffer
from api.data.download import Download


class SmallDownload:
    """The bytes of an object up to `stop` in one `piece`, with the methods of a `Download` that has begun.

    `loan` accounts for the memory of the piece. `download_from` makes a download from an offset of the object on.
    """

    def __init__(self, piece: memoryview, stop: int, loan: Buffer, download_from: Callable[[int], Download]) -> None:
        self._piece = piece
        self._stop = stop
        self._loan = loan
        self._download_from = download_from
        self._is_taken = False
        self._rest: Download | None = None

    def end(self) -> None:
        """Release all memory. It is called once."""
        if self._rest is None:
            self._loan.release()
        else:
            self._rest.end()

    def take_back(self, unsent: int) -> int:
        """See `Download.take_back`."""
        if self._rest is not None:
            return self._rest.take_back(unsent)
        self._rest = self._download_from(self._stop - unsent)
        self._piece.release()
        self._loan.release()
        return self._rest.take_back(0)

    def __aiter__(self) -> "SmallDownload":
        return self

    async def __anext__(self) -> memoryview:
        if self._rest is not None:
            return await anext(self._rest)
        if self._is_taken:
            raise StopAsyncIteration
        self._is_taken = True
        return self._piece
