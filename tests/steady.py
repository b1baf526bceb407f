"""A pytest plugin that keeps the load of the machine from changing the outcome of tests that run in one process.

Servers and clients of such a test share one event loop. When the system does not schedule the process for a second,
all their timeouts would expire at once: followers would start an election, and calls would miss their deadlines. So
the time of these tests stands still during a stall. Tests on real processes keep the system's clock.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest
import trio
import trio.testing

from api.runtime.server.lifetime import tune_memory_management

STEP_S = 0.05
"""The most that the clock advances between two readings, besides trio's wait for I/O: half a heartbeat of Raft."""

SLEEP_S_MAX = 0.25
"""The longest wait for I/O. A stall during the wait cannot be told from the wait."""

IDLE_S = 0.001
"""The real time without any event after which the clock may skip a step."""

REAL_TIME = ("probe", "clients", "long")
"""Markers of the tests that keep the system's clock."""


class SteadyClock(trio.abc.Clock):
    """Real time without stalls. If `skips` is set, it also leaves out most of the time in which nothing works."""

    def __init__(self) -> None:
        self.skips = False
        self.threads = 0
        """Calls of `trio.to_thread.run_sync` and of `cluster.tasks.in_thread` in progress."""
        self._now = 10_000.0
        self._read_at = time.perf_counter()
        self._sleep_s = 0.0
        self._skipping = False

    def start_clock(self) -> None:
        """Begin at this moment."""
        self._read_at = time.perf_counter()

    def current_time(self) -> float:
        """The time, without stalls since the last call."""
        read_at = time.perf_counter()
        elapsed_s, self._read_at = read_at - self._read_at, read_at
        if self._skipping and elapsed_s >= IDLE_S:
            self._now += self._sleep_s
        else:
            self._now += min(elapsed_s, self._sleep_s + STEP_S)
        self._sleep_s, self._skipping = 0.0, False
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """How long trio waits for I/O. It reads the clock again afterwards."""
        sleep_s = max(0.0, deadline - self.current_time())
        self._skipping = self.skips and sleep_s > IDLE_S and self._is_idle()
        self._sleep_s = min(sleep_s, STEP_S if self._skipping else SLEEP_S_MAX)
        return IDLE_S if self._skipping else self._sleep_s

    def jump(self, seconds: float) -> None:
        """Advance the time at once."""
        self._now += seconds

    async def settle(self, cushion_s: float = 0.01) -> None:
        """Wait until all other tasks are blocked and no thread works: a jump would else end their work by a timeout."""
        await trio.testing.wait_all_tasks_blocked(cushion_s)
        while self.threads:
            await trio.testing.wait_all_tasks_blocked(cushion_s)

    def _is_idle(self) -> bool:
        """Whether no thread and no child process works for the test."""
        if self.threads or trio.to_thread.current_default_thread_limiter().borrowed_tokens:
            return False
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return True
        return False


@pytest.fixture
def clock() -> SteadyClock:
    """The clock of the test, for jumps."""
    return SteadyClock()


def skip_idle_time() -> None:
    """Shorten the rest of this test's waits for trio's timers. Not for a test that waits for the wall clock, or
    that calls `SteadyClock.settle`."""
    clock = trio.lowlevel.current_clock()
    if isinstance(clock, SteadyClock):
        clock.skips = True


@contextmanager
def skipping_idle_time() -> Iterator[None]:
    """The same within a context."""
    clock = trio.lowlevel.current_clock()
    before = getattr(clock, "skips", False)
    skip_idle_time()
    try:
        yield
    finally:
        if isinstance(clock, SteadyClock):
            clock.skips = before


def run(test, *, clock: trio.abc.Clock | None, instruments) -> object:
    """`trio.run` on a steady clock, unless the test has a clock of its own."""
    steady = clock if isinstance(clock, SteadyClock) else SteadyClock()
    run_sync, start_thread = trio.to_thread.run_sync, trio.lowlevel.start_thread_soon

    async def counted(*arguments, **options):
        steady.threads += 1
        try:
            return await run_sync(*arguments, **options)
        finally:
            steady.threads -= 1

    def start_counted(call, deliver):
        def end(outcome):
            steady.threads -= 1
            deliver(outcome)

        if not trio.lowlevel.in_trio_run():  # the garbage collector may call a finalizer in any thread
            start_thread(call, deliver)
            return
        start_thread(call, partial(trio.lowlevel.current_trio_token().run_sync_soon, end))
        steady.threads += 1

    trio._core._run._r.seed(os.environ.get("TRILITH_SIM_SEED"))  # the order of tasks that are ready at the same time
    with (
        patch.object(trio.to_thread, "run_sync", counted),
        patch.object(trio.lowlevel, "start_thread_soon", start_counted),
    ):
        return trio.run(test, clock=clock or steady, instruments=instruments)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Let pytest-trio use `run`."""
    if item.get_closest_marker("trio") and not any(map(item.get_closest_marker, REAL_TIME)):
        item.add_marker(pytest.mark.trio(run=run), append=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """A command that a test calls in this process has its own run of trio, which gets a steady clock too."""
    if any(map(item.get_closest_marker, REAL_TIME)):
        return (yield)
    real = trio.run

    def run_steadily(*arguments, clock=None, **options):
        return real(*arguments, clock=clock or SteadyClock(), **options)

    with patch.object(trio, "run", run_steadily):
        return (yield)


def pytest_collection_finish() -> None:
    """Manage memory as the servers do. The garbage collector would else pause for a second to examine the tests."""
    tune_memory_management()
