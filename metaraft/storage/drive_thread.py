"""A thread for calls that usually return immediately, but block for as long as their drive is frozen.

The event loop waits for such a call synchronously, but only for a moment. That costs a fraction of the time needed to
pass the result back through the loop (`metaraft.storage.latency`). The only voter of a cluster syncs this way, because
no other member can answer reads while its event loop is blocked.
"""

import threading
from collections.abc import Callable
from queue import SimpleQueue

from cluster.tasks import in_thread

BLOCK_S_MAX = 0.05
"""The longest time that the event loop blocks while it waits for a disk call that runs in a `DriveThread`."""


class DriveThread:
    """Runs one call at a time, always in the same thread. The thread starts with the first call."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] | None = None
        self._call_finished = threading.Lock()  # released at the end of each call
        self._call_finished.acquire()
        self._error: BaseException | None = None
        self.is_busy = False

    def call(self, function: Callable[[], None]) -> None:
        """Run the function in the thread, and block until it has returned."""
        self._start(function)
        self._join(-1)

    def call_with_short_wait(self, function: Callable[[], None], *, blocks: bool = True) -> bool:
        """Start the function in the thread, block for at most `BLOCK_S_MAX`, and return whether it has finished.

        With `blocks=False`, return False immediately. After False, the caller must await `wait`.
        """
        self._start(function)
        return blocks and self._join(BLOCK_S_MAX)

    async def wait(self) -> None:
        """Wait until the running call has finished, and re-raise its error, if any."""
        await in_thread(self._join, -1)

    def close(self) -> None:
        """Stop the thread once its current call has finished."""
        if self._calls is not None:
            self._calls.put(None)
            self._calls = None

    def _start(self, function: Callable[[], None]) -> None:
        assert not self.is_busy, "a call was started while the previous one was still running"
        if self._calls is None:
            self._calls = SimpleQueue()
            threading.Thread(target=self._run_calls, args=(self._calls,), name="drive", daemon=True).start()
        self.is_busy = True
        self._calls.put(function)

    def _join(self, timeout_s: float) -> bool:
        if not self._call_finished.acquire(True, timeout_s):
            return False
        self.is_busy, error, self._error = False, self._error, None
        if error is not None:
            raise error
        return True

    def _run_calls(self, calls: SimpleQueue[Callable[[], None] | None]) -> None:
        while (function := calls.get()) is not None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - re-raised in the caller's thread
                self._error = error
            self._call_finished.release()
