"""Sends a range of an object without a background task.

This is used for a small range that a single call to a chunk daemon has fetched, and for pieces of the range that are in
this host's page cache. A `Download` takes over if those pieces end before the range does, the client stalls, or other
downloads are waiting for memory.
"""

from collections.abc import Callable, Iterator
from math import inf

import trio

from api.core.data.buffers import HOLD_S_MAX, Buffer
from api.core.data.download import Download


class DirectDownload:
    """Streams the bytes [start, stop) of an object from memory. It has the same interface as a started `Download`.

    It yields `first` and then the pieces of `more`. `loan` accounts for their memory. `download_from` creates a regular
    download that starts at a given offset of the object.
    """

    def __init__(
        self,
        first: memoryview,
        more: Iterator[memoryview],
        start: int,
        stop: int,
        loan: Buffer,
        download_from: Callable[[int], Download],
    ) -> None:
        self._piece = first
        self._more = more
        self._at = start + len(first)
        self._stop = stop
        self._loan = loan
        self._turn_until = inf if self._at == stop else trio.current_time() + HOLD_S_MAX
        self._download_from = download_from
        self._is_first_taken = False
        self._rest: Download | None = None

    def close(self) -> None:
        """Release all memory. Must be called exactly once."""
        if self._rest is None:
            self._loan.release()
        else:
            self._rest.close()

    def undo_progress(self, unsent: int) -> int:
        """Pause the download and take back the last `unsent` bytes, as `Download.undo_progress` does."""
        return (self._rest or self._switch_to_regular_download()).undo_progress(unsent)

    def __aiter__(self) -> DirectDownload:
        return self

    async def __anext__(self) -> memoryview:
        if self._rest is not None:
            return await anext(self._rest)
        if not self._is_first_taken:
            self._is_first_taken = True
            return self._piece
        if self._at == self._stop:
            raise StopAsyncIteration
        self._loan.discard_contents()
        # Yield to the event loop explicitly, because neither the page cache nor a fast client blocks this task.
        await trio.lowlevel.checkpoint()
        if (self._loan.has_waiters and trio.current_time() >= self._turn_until) or not (
            piece := next(self._more, None)
        ):
            return await anext(self._switch_to_regular_download())
        self._at += len(piece)
        self._piece = piece
        return piece

    def _switch_to_regular_download(self) -> Download:
        self._rest = self._download_from(self._at)
        self._more = iter(())
        self._piece.release()
        self._loan.release()
        return self._rest
