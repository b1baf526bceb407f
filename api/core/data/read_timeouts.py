"""Decides when the chunk requests of one read have waited too long.

A disk counts as slow if a piece takes longer than `timings.slow_replica_s`. But concurrent requests share the network,
so each takes longer even if its disk is healthy. Their bytes are therefore counted together: no request times out while
the read as a whole receives one piece's worth of bytes in that time. A slow disk is detected once the other requests
have finished.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from chunkd.protocol.chunk_format import PIECE_BYTES


class SharedReadTimeouts:
    """The shared timeouts of the concurrent chunk requests of one read."""

    def __init__(self) -> None:
        self._waits_s: dict[trio.CancelScope, float] = {}
        self._bytes = 0

    @contextmanager
    def move_on_after(self, wait_s: float) -> Iterator[trio.CancelScope]:
        """Work like `trio.move_on_after`, but restart the timeout whenever the read has received another piece's worth
        of bytes."""
        with trio.move_on_after(wait_s) as scope:
            self._waits_s[scope] = wait_s
            try:
                yield scope
            finally:
                del self._waits_s[scope]

    def record_received_bytes(self, size: int) -> None:
        """Count bytes that any request of the read has received, and extend all timeouts after each piece's worth."""
        pieces, self._bytes = divmod(self._bytes + size, PIECE_BYTES)
        if pieces:
            now = trio.current_time()
            for scope, wait_s in self._waits_s.items():
                scope.deadline = max(scope.deadline, now + wait_s)
