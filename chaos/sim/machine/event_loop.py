"""Lets each simulated process run its own `trio.run`, with simulated sockets and signals."""

import errno
import math
import signal
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any

import trio
from outcome import Error
from trio._core import _run, _thread_cache
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from chaos.sim.machine.network import NETWORK, Endpoint, os_error
from chaos.sim.machine.scheduler import WORLD, deterministic_id, replace_attributes

LOOP_ITERATION_S = 5e-6
"""The virtual time that one iteration of an event loop takes. It makes the clock advance even while a loop never
waits."""

YIELD_SHARE = 0.1
"""The probability that a busy event loop lets other threads run first. A thread switch costs as much as a loop
iteration."""


class Poller:
    """Replaces trio's epoll-based I/O manager with one that polls simulated sockets."""

    def __init__(self) -> None:
        self._readers: dict[Endpoint, Task] = {}
        self._writers: dict[Endpoint, Task] = {}
        self._changed: list[Endpoint] = []
        self._thread = WORLD.thread
        self._is_waiting = False

    def get_events(self, timeout_s: float) -> list[Endpoint]:
        WORLD.now += LOOP_ITERATION_S
        if timeout_s and not self._changed:
            self._is_waiting = True
            WORLD.wait(WORLD.now + timeout_s)
            self._is_waiting = False
        elif WORLD.random.random() < YIELD_SHARE:
            WORLD.wait(WORLD.now)
        changed, self._changed = self._changed, []
        return changed

    def process_events(self, changed: list[Endpoint]) -> None:
        for end in changed:
            if end in self._readers and end.is_readable():
                reschedule(self._readers.pop(end))
            if end in self._writers and end.is_writable():
                reschedule(self._writers.pop(end))

    def wait_readable(self, file: Any) -> Awaitable[None]:
        return self._wait(_endpoint_of_socket(file), self._readers)

    def wait_writable(self, file: Any) -> Awaitable[None]:
        return self._wait(_endpoint_of_socket(file), self._writers)

    def notify_closing(self, file: Any) -> None:
        for tasks in (self._readers, self._writers):
            if (task := tasks.pop(_endpoint_of_socket(file), None)) is not None:
                reschedule(task, Error(trio.ClosedResourceError("another task closed this socket")))

    def close(self) -> None:
        """Do nothing, because the poller holds no resources."""

    def _wait(self, end: Endpoint, tasks: dict[Endpoint, Task]) -> Awaitable[None]:
        def abort(_: object) -> Abort:
            del tasks[end]
            return Abort.SUCCEEDED

        if end in tasks:
            raise trio.BusyResourceError("another task is already waiting for this socket")
        tasks[end], end.on_change = current_task(), self._on_endpoint_changed
        self._on_endpoint_changed(end)
        return wait_task_rescheduled(abort)  # noqa: ASYNC105 - the caller awaits it

    def _on_endpoint_changed(self, end: Endpoint) -> None:
        if (end in self._readers and end.is_readable()) or (end in self._writers and end.is_writable()):
            self._changed.append(end)
            if self._is_waiting:
                WORLD.wake(self._thread)


def _endpoint_of_socket(file: Any) -> Endpoint:
    if (end := NETWORK.ends.get(file if isinstance(file, int) else file.fileno())) is None:
        raise os_error(errno.EBADF)
    return end


@contextmanager
def _open_signal_receiver(*numbers: int) -> Iterator[trio.MemoryReceiveChannel[int]]:
    """Simulate `trio.open_signal_receiver`. As in trio, a signal that was not consumed goes to the previous handler."""
    sender, receiver = trio.open_memory_channel[int](math.inf)
    process, token = WORLD.process, trio.lowlevel.current_trio_token()
    before, is_open = dict(process.handlers), True

    def deliver(number: int) -> None:
        if is_open:
            sender.send_nowait(number)
        elif number != signal.SIGURG:  # SIGURG is ignored by default
            WORLD.send_signal(process, number)

    process.handlers |= dict.fromkeys(numbers, lambda number: token.run_sync_soon(deliver, number))
    try:
        yield receiver
    finally:
        for number in numbers:
            process.handlers.pop(number, None)
        process.handlers |= {number: before[number] for number in numbers if number in before}
        is_open = False
        for _ in range(receiver.statistics().current_buffer_used):
            deliver(receiver.receive_nowait())


def install() -> None:
    replace_attributes(_run, TheIOManager=Poller, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=WORLD.random)
    # Gives trio's objects deterministic hashes. Otherwise memory addresses would decide the order in which tasks are
    # cancelled and equal deadlines expire.
    replace_attributes(_run.Task, __hash__=lambda task: task._counter)
    replace_attributes(_run.CancelStatus, __hash__=deterministic_id)
    replace_attributes(_run.CancelScope, __hash__=deterministic_id)
    vars(_run)["id"] = deterministic_id
    replace_attributes(_thread_cache, set_os_thread_name=None, IDLE_TIMEOUT=-1)
    WORLD.make_process_local(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache)
    replace_attributes(trio, open_signal_receiver=_open_signal_receiver)
