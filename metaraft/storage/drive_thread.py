"""A thread for calls that usually return at once, but block for as long as their drive is frozen.

The event loop blocks for such a call too, but only for a moment. That costs a fraction of a round trip through the
loop (`metaraft.storage.latency`). The only voter syncs this way, because no other member can answer reads for it.
"""

import threading
from collections.abc import Callable
from queue import SimpleQueue

from cluster.tasks import in_thread

BLOCK_S_MAX = 0.05
"""How long the event loop blocks for a call."""


class DriveThread:
    """Runs one call at a time, always in the same thread. The thread starts with the first call."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] | None = None
        self._ended = threading.Lock()  # released at the end of each call
        self._ended.acquire()
        self._error: BaseException | None = None
        self.is_busy = False

    def call(self, function: Callable[[], None]) -> None:
        """Block until the call has ended."""
        self._start(function)
        self._join(-1)

    def call_briefly(self, function: Callable[[], None], *, blocks: bool = True) -> bool:
        """Returns whether the call has ended. Otherwise `wait` must follow, as it must without `blocks`."""
        self._start(function)
        return blocks and self._join(BLOCK_S_MAX)

    async def wait(self) -> None:
        """Wait for the end of the running call, and raise its error."""
        await in_thread(self._join, -1)

    def close(self) -> None:
        """End the thread after its running call."""
        if self._calls is not None:
            self._calls.put(None)
            self._calls = None

    def _start(self, function: Callable[[], None]) -> None:
        assert not self.is_busy, "calls do not overlap"
        if self._calls is None:
            self._calls = SimpleQueue()
            threading.Thread(target=self._work, args=(self._calls,), name="drive", daemon=True).start()
        self.is_busy = True
        self._calls.put(function)

    def _join(self, timeout_s: float) -> bool:
        if not self._ended.acquire(True, timeout_s):
            return False
        self.is_busy, error, self._error = False, self._error, None
        if error is not None:
            raise error
        return True

    def _work(self, calls: SimpleQueue[Callable[[], None] | None]) -> None:
        while (function := calls.get()) is not None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
                self._error = error
            self._ended.release()
