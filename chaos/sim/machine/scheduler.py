"""Simulated hosts and processes inside one real process, and the virtual clock.

Rules:
* Threads are real, but only one runs at a time. A thread runs until it waits, and the seed then chooses the next one.
* If no thread can run, the clock jumps to the next timer.
* The threads of a process that has ended never run again, so a kill runs no `finally` block.
* No real thread exits, because its finalizers would run beside the next thread.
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
"""Virtual time begins on 1 January 2026."""

_FIRST_PID = 5_000_000  # above the highest pid of Linux


@dataclass(eq=False)
class Host:
    """A machine. Its wall clock is wrong by `offset_s`, and its monotonic clock counts from `booted_at`."""

    name: str
    address: str
    offset_s: float = 0.0
    booted_at: float = -10.0
    is_on: bool = True


@dataclass(eq=False)
class Process:
    """`code` is the exit code, or minus the signal. The functions in `held` release what the process has open."""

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
    held: dict[object, Callable[[], object]] = field(default_factory=dict)
    waiters: list["Thread"] = field(default_factory=list)
    postponed: list["Thread"] = field(default_factory=list)


class Thread:
    """A real thread, which stays behind its gate while it is not its turn."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.wait_number = 0  # 0 unless it waits
        self.gate = _thread.allocate_lock()
        self.gate.acquire()
        self._errand: tuple[Callable[[], object], Thread] | None = None

    def park(self) -> None:
        self.gate.acquire()
        while self._errand is not None:
            (errand, caller), self._errand = self._errand, None
            errand()
            caller.gate.release()
            self.gate.acquire()

    def call(self, errand: Callable[[], object]) -> None:
        """Run a function that never waits in this thread, even after the end of its process."""
        if self is WORLD.thread:
            errand()
        else:
            self._errand = errand, WORLD.thread
            self.gate.release()
            WORLD.thread.gate.acquire()


class World:
    """All processes and timers. The real main thread belongs to the process `director`, which gets no faults."""

    def __init__(self) -> None:
        self.random = Random(0)
        self.now = 0.0
        self.switches = 0
        self.process = Process("director", Host("outside", "192.0.2.100"), _FIRST_PID, [])
        self.thread = Thread(self.process)
        self.processes = {self.process.pid: self.process}
        self.on_end: list[Callable[[Process], None]] = []
        self._variables: list[tuple[object, str, Callable[[], object]]] = []
        self._ready: list[Thread] = []
        self._timers: list[tuple[float, int, Thread | Callable[[], object]]] = []
        self._numbers = itertools.count(1)

    # ---- processes

    def keep_apart(self, owner: object, name: str, new: Callable[[], object]) -> None:
        """Give each process its own value of a global variable. Call this before the first process starts."""
        self._variables.append((owner, name, new))
        self.process.variables.append(getattr(owner, name))

    def start_process(self, name: str, host: Host, main: Callable[[], int]) -> Process:
        process = Process(name, host, _FIRST_PID + len(self.processes), [new() for _, _, new in self._variables])
        self.processes[process.pid], process.parent_pid = process, self.process.pid
        process.group = self.process.group
        self.start_thread(lambda: self.end(process, main()), process)
        return process

    def end(self, process: Process, code: int = -signal.SIGKILL) -> None:
        """End a process at once. Does not return to a thread of that process."""
        if process.code is None:
            process.code = code
            for notify in self.on_end:
                notify(process)
            while process.held:
                process.held.popitem()[1]()
            self.wake_all(process.waiters)
        if process is self.process:
            self.wait()

    def send_signal(self, process: Process, number: int) -> None:
        if number in (signal.SIGSTOP, signal.SIGCONT):
            process.is_paused = number == signal.SIGSTOP
            self._ready += process.postponed
            process.postponed.clear()
        elif number not in process.handlers:
            self.end(process, -number)
        elif process.code is None:
            process.handlers[number](number)

    def join(self, process: Process, timeout_s: float = inf) -> int | None:
        """Wait for the exit code; None after the timeout."""
        self.wait_for(lambda: process.code is not None, process.waiters, timeout_s)
        return process.code

    # ---- threads

    def start_thread(self, function: Callable[[], object], process: Process | None = None) -> None:
        """An exception of the function goes to `sys.excepthook`."""
        thread = Thread(process or self.process)

        def run() -> None:
            thread.park()
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - reported
                sys.excepthook(type(error), error, error.__traceback__)
            while True:
                self.wait()

        _thread.start_new_thread(run, ())
        self._ready.append(thread)

    def after(self, delay_s: float, action: Callable[[], object]) -> None:
        """Call a function later, between two threads. The function must not wait."""
        heappush(self._timers, (self.now + delay_s, next(self._numbers), action))

    def wake(self, thread: Thread) -> None:
        if thread.wait_number:
            thread.wait_number = 0
            self._ready.append(thread)

    def wake_all(self, waiters: list[Thread]) -> None:
        for thread in waiters:
            self.wake(thread)

    def wait_for(self, condition: Callable[[], object], waiters: list[Thread], timeout_s: float = inf) -> bool:
        """Returns whether the condition became true in time. Whoever changes the condition wakes the `waiters`."""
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
        """Let other threads run, until this thread is woken or that time has come."""
        me = self.thread
        me.wait_number = next(self._numbers)
        if until != inf:
            heappush(self._timers, (until, me.wait_number, me))
        if (thread := self._choose()) is me:
            return
        if thread.process is not me.process:
            leaving, entering = me.process.variables, thread.process.variables
            for place, (owner, name, _) in enumerate(self._variables):
                leaving[place] = getattr(owner, name)
                setattr(owner, name, entering[place])
        self.thread, self.process = thread, thread.process
        self.switches += 1
        thread.gate.release()
        me.park()

    def _choose(self) -> Thread:
        ready, timers = self._ready, self._timers
        while True:
            while not ready or (timers and timers[0][0] <= self.now):
                assert timers, "all threads wait for each other"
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
"""A real process simulates one seed."""


def wall_time() -> float:
    return EPOCH_S + WORLD.now + WORLD.process.host.offset_s


def monotonic_time() -> float:
    return WORLD.now - WORLD.process.host.booted_at


_numbered: dict[int, tuple[int, object]] = {}


def numbered(one: object) -> int:
    """As `id`, but equal in each run. The object is kept, so that no other object gets its address."""
    return (_numbered.get(id(one)) or _numbered.setdefault(id(one), (len(_numbered), one)))[0]


def replace(owner: object, **attributes: object) -> None:
    """Replace attributes of a module or a class. Raises AttributeError if an attribute has been renamed."""
    for name, value in attributes.items():
        getattr(owner, name)
        setattr(owner, name, value)


def ignore(*_arguments: object, **_named: object) -> None:
    """Replaces a function that would change the real process."""
