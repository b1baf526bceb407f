"""Simulated hosts and processes inside one real process, and the virtual clock.

Rules:
* Threads are real, but only one runs at a time. A thread runs until it waits, and the seed then chooses the next one.
* If no thread can run, the clock jumps to the next timer.
* The threads of an exited process never run again, so a kill runs no `finally` block.
* No real thread exits, because its finalizers would run concurrently with the next thread.
"""

import _thread
import itertools
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import inf
from random import Random
from typing import Any

EPOCH_S = 1_767_225_600
"""The Unix time at which virtual time begins: 1 January 2026."""

_FIRST_PID = 5_000_000  # above the highest real process id on Linux


@dataclass(eq=False)
class Host:
    """A simulated machine. Its wall clock is wrong by `offset_s`, and its monotonic clock counts from `booted_at`."""

    name: str
    address: str
    offset_s: float = 0.0
    booted_at: float = -10.0
    is_on: bool = True
    has_time_daemon: bool = True


@dataclass(eq=False)
class Process:
    """A simulated process.

    `code` is its exit code, the negated number of the signal that killed it, or None while it runs. The functions in
    `cleanups` release the resources that the process has open.
    """

    name: str
    host: Host
    pid: int
    variables: list[Any]
    parent_pid: int = 0
    group: int = 0
    code: int | None = None
    is_paused: bool = False
    had_fault: bool = False
    handlers: dict[int, Callable[[int], None]] = field(default_factory=dict)
    cleanups: dict[object, Callable[[], object]] = field(default_factory=dict)
    waiters: list[Thread] = field(default_factory=list)
    postponed: list[Thread] = field(default_factory=list)


class Thread:
    """A real thread under the simulator's scheduler. It blocks on its `gate` lock until the scheduler selects it."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.wait_number = 0  # identifies the current wait; 0 if the thread is not waiting
        self.gate = _thread.allocate_lock()
        self.gate.acquire()
        self._errand: tuple[Callable[[], object], Thread] | None = None

    def block_until_scheduled(self) -> None:
        self.gate.acquire()
        while self._errand is not None:
            (errand, caller), self._errand = self._errand, None
            errand()
            caller.gate.release()
            self.gate.acquire()

    def run_on_thread(self, errand: Callable[[], object]) -> None:
        """Run a non-blocking function on this thread, even if the thread's process has exited."""
        if self is WORLD.thread:
            errand()
        else:
            self._errand = errand, WORLD.thread
            self.gate.release()
            WORLD.thread.gate.acquire()


class World:
    """The scheduler of all simulated processes, threads and timers.

    The real main thread belongs to the process `director`, into which no faults are injected.
    """

    def __init__(self) -> None:
        self.random = Random(0)
        self.now = 0.0
        self.switches = 0
        self.process = Process("director", Host("outside", "192.0.2.100"), _FIRST_PID, [])
        self.thread = Thread(self.process)
        self.processes = {self.process.pid: self.process}
        self.exit_callbacks: list[Callable[[Process], None]] = []
        self._variables: list[tuple[object, str, Callable[[], object]]] = []
        self._ready: list[Thread] = []
        self._timers: list[tuple[float, int, Thread | Callable[[], object]]] = []
        self._numbers = itertools.count(1)

    # ---- processes

    def make_process_local(self, owner: object, name: str, new: Callable[[], object]) -> None:
        """Give each simulated process its own value of a global variable. Call this before the first process starts."""
        self._variables.append((owner, name, new))
        self.process.variables.append(getattr(owner, name))

    def start_process(self, name: str, host: Host, main: Callable[[], int]) -> Process:
        process = Process(name, host, _FIRST_PID + len(self.processes), [new() for _, _, new in self._variables])
        self.processes[process.pid], process.parent_pid = process, self.process.pid
        process.group = self.process.group
        self.start_thread(lambda: self.terminate(process, main()), process)
        return process

    def terminate(self, process: Process, code: int = -signal.SIGKILL) -> None:
        """Terminate a process immediately. If the calling thread belongs to that process, the call never returns."""
        if process.code is None:
            process.code = code
            for notify in self.exit_callbacks:
                notify(process)
            while process.cleanups:
                process.cleanups.popitem()[1]()
            self.wake_all(process.waiters)
        if process is self.process:
            self.wait()

    def send_signal(self, process: Process, number: int) -> None:
        if number in (signal.SIGSTOP, signal.SIGCONT):
            process.is_paused = number == signal.SIGSTOP
            self._ready += process.postponed
            process.postponed.clear()
        elif number not in process.handlers:
            self.terminate(process, -number)
        elif process.code is None:
            process.handlers[number](number)

    def join(self, process: Process, timeout_s: float = inf) -> int | None:
        """Wait for a process to exit, and return its exit code, or None after the timeout."""
        self.wait_for(lambda: process.code is not None, process.waiters, timeout_s)
        return process.code

    # ---- threads

    def start_thread(self, function: Callable[[], object], process: Process | None = None) -> None:
        """Start a simulated thread that runs `function`. An exception from the function goes to `sys.excepthook`."""
        thread = Thread(process or self.process)

        def run() -> None:
            thread.block_until_scheduled()
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - reported through sys.excepthook
                sys.excepthook(type(error), error, error.__traceback__)
            while True:
                self.wait()

        _thread.start_new_thread(run, ())
        self._ready.append(thread)

    def call_later(self, delay_s: float, action: Callable[[], object]) -> None:
        """Schedule a function to run after a delay, at a thread switch. The function must not block."""
        heappush(self._timers, (self.now + delay_s, next(self._numbers), action))

    def wake(self, thread: Thread) -> None:
        if thread.wait_number:
            thread.wait_number = 0
            self._ready.append(thread)

    def wake_all(self, waiters: list[Thread]) -> None:
        for thread in waiters:
            self.wake(thread)

    def wait_for(self, condition: Callable[[], object], waiters: list[Thread], timeout_s: float = inf) -> bool:
        """Wait until the condition is true, and return False on timeout. Code that changes the condition must wake the
        `waiters`."""
        until = self.now + timeout_s
        while not condition():
            if self.now >= until:
                return False
            waiters.append(self.thread)
            self.wait(until)
            waiters.remove(self.thread)
        return True

    def sleep(self, seconds: float) -> None:
        self.wait(self.now + max(seconds, 1e-6))

    def wait(self, until: float = inf) -> None:
        """Let other threads run until this thread is woken, or the virtual time `until` is reached."""
        me = self.thread
        me.wait_number = next(self._numbers)
        if until != inf:
            heappush(self._timers, (until, me.wait_number, me))
        if (thread := self._pick_next_thread()) is me:
            return
        if thread.process is not me.process:
            leaving, entering = me.process.variables, thread.process.variables
            for position, (owner, name, _) in enumerate(self._variables):
                leaving[position] = getattr(owner, name)
                setattr(owner, name, entering[position])
        self.thread, self.process = thread, thread.process
        self.switches += 1
        thread.gate.release()
        me.block_until_scheduled()

    def _pick_next_thread(self) -> Thread:
        ready, timers = self._ready, self._timers
        while True:
            while not ready or (timers and timers[0][0] <= self.now):
                assert timers, "deadlock: all threads are waiting, and no timer is pending"
                at, number, due = heappop(timers)
                self.now = max(self.now, at)
                if not isinstance(due, Thread):
                    due()
                elif due.wait_number == number:
                    self.wake(due)
            thread = ready.pop(int(self.random.random() * len(ready)))
            if thread.process.is_paused:
                thread.process.postponed.append(thread)
            elif thread.process.code is None:
                return thread


WORLD = World()
"""The only scheduler in this real process, which simulates a single seed."""


def wall_time() -> float:
    return EPOCH_S + WORLD.now + WORLD.process.host.offset_s


def monotonic_time() -> float:
    return WORLD.now - WORLD.process.host.booted_at


_deterministic_ids: dict[int, tuple[int, object]] = {}


def deterministic_id(one: object) -> int:
    """Return a unique number for an object, like `id`, but the same in every run.

    The object is kept alive, so that no other object gets its address.
    """
    return (_deterministic_ids.get(id(one)) or _deterministic_ids.setdefault(id(one), (len(_deterministic_ids), one)))[
        0
    ]


def replace_attributes(owner: object, **attributes: object) -> None:
    """Replace attributes of a module or a class. Raises AttributeError if an attribute does not exist, for example
    after a rename."""
    for name, value in attributes.items():
        getattr(owner, name)
        setattr(owner, name, value)


def do_nothing(*_arguments: object, **_named: object) -> None:
    """Do nothing. This replaces functions that would affect the real process."""
