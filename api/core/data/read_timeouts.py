"""Decides when the gets of one read have waited too long.

A holder is slow if a piece takes longer than `timings.slow_replica_s`. But gets that run together share the network, so
each of them takes longer although its holder is healthy. Their bytes therefore count together: no get is given up while
the read as a whole receives the size of a piece in that time. A slow holder stands out once the other gets have ended.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from chunkd.protocol.chunk_format import PIECE_BYTES


class Patience:
    """The time limits of the running gets of one read."""

    def __init__(self) -> None:
        self._waits_s: dict[trio.CancelScope, float] = {}
        self._bytes = 0

    @contextmanager
    def move_on_after(self, wait_s: float) -> Iterator[trio.CancelScope]:
        """As `trio.move_on_after`, but the time starts again whenever the read has received the size of a piece."""
        with trio.move_on_after(wait_s) as scope:
            self._waits_s[scope] = wait_s
            try:
                yield scope
            finally:
                del self._waits_s[scope]

    def note_bytes(self, size: int) -> None:
        """Count bytes that any get of the read has received."""
        pieces, self._bytes = divmod(self._bytes + size, PIECE_BYTES)
        if pieces:
            now = trio.current_time()
            for scope, wait_s in self._waits_s.items():
                scope.deadline = max(scope.deadline, now + wait_s)
