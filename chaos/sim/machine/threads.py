"""Replaces `threading`, `queue`, `time` and the sources of randomness with versions that the simulator's scheduler
controls."""

import gc
import os
import queue
import random
import threading
import time
from collections.abc import Callable
from math import inf
from typing import Any

from chaos.sim.machine.scheduler import (
    WORLD,
    Process,
    Thread,
    deterministic_id,
    do_nothing,
    monotonic_time,
    replace_attributes,
    wall_time,
)

_module_locks: list[Lock] = []
"""The locks that were created at import time. All simulated processes share them, so they must be released when their
holder exits."""


class Lock:
    """A replacement for `threading.Lock` that waits through the simulator's scheduler."""

    __slots__ = ("_waiters", "holder")

    def __init__(self) -> None:
        self.holder: Process | None = None
        self._waiters: list[Thread] = []
        if not WORLD.now:
            _module_locks.append(self)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self.holder is not None:
            timeout_s = (inf if timeout < 0 else timeout + 1e-9) if blocking else 0
            if not WORLD.wait_for(lambda: self.holder is None, self._waiters, timeout_s):
                return False
        self.holder = WORLD.process
        return True

    def release(self, *_: object) -> None:
        if self.holder is None:
            raise RuntimeError("release unlocked lock")
        self.holder = None
        if self._waiters:
            WORLD.wake_all(self._waiters)

    def __hash__(self) -> int:
        return deterministic_id(self)  # the default would let addresses in memory decide the order of a set of locks

    def locked(self) -> bool:
        return self.holder is not None

    def _at_fork_reinit(self) -> None:
        self.holder = None

    __enter__ = acquire
    __exit__ = release


def _release_module_locks(process: Process) -> None:
    for lock in _module_locks:
        if lock.holder is process:
            lock.release()


def _start_thread(thread: Any) -> None:
    def run() -> None:
        thread.run()
        thread.ended.set()

    thread.ended = threading.Event()
    WORLD.start_thread(run)


def _defaulting_to_wall_time[T](convert: Callable[[float], T]) -> Callable[..., T]:
    return lambda seconds=None: convert(wall_time() if seconds is None else seconds)


def install() -> None:
    # Trio asserts that the RLock class comes from the module `_thread`, so the replacement claims that module.
    reentrant = type("RLock", (vars(threading)["_PyRLock"],), {"__module__": "_thread"})
    replace_attributes(threading, Lock=Lock, _allocate_lock=Lock, _CRLock=reentrant, _time=monotonic_time)
    replace_attributes(
        threading.Thread,
        __hash__=deterministic_id,  # a thread pool joins its threads in set order, which must be deterministic
        start=_start_thread,
        join=lambda thread, timeout=None: do_nothing(thread.ended.wait(timeout)),
        is_alive=lambda thread: hasattr(thread, "ended") and not thread.ended.is_set(),
    )
    WORLD.exit_callbacks.append(_release_module_locks)
    replace_attributes(queue, SimpleQueue=vars(queue)["_PySimpleQueue"], time=monotonic_time)
    strftime, seed = time.strftime, random.Random.seed
    replace_attributes(
        time,
        time=wall_time,
        time_ns=lambda: int(wall_time() * 1e9),
        sleep=WORLD.sleep,
        clock_gettime=lambda clock: wall_time() if clock == time.CLOCK_REALTIME else monotonic_time(),
        strftime=lambda form, moment=None: strftime(form, moment or time.gmtime()),
        **dict.fromkeys(("gmtime", "localtime"), _defaulting_to_wall_time(time.gmtime)),
        **dict.fromkeys(("monotonic", "perf_counter"), monotonic_time),
        **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), lambda: int(monotonic_time() * 1e9)),
        **dict.fromkeys(("process_time", "thread_time"), lambda: 0.0),
    )
    replace_attributes(os, urandom=WORLD.random.randbytes)
    replace_attributes(random, _urandom=WORLD.random.randbytes)
    replace_attributes(
        random.Random, seed=lambda self, a=None: seed(self, WORLD.random.getrandbits(64) if a is None else a)
    )
    gc.disable()  # a garbage collection would run one simulated process's finalizers in another
    replace_attributes(gc, enable=do_nothing, collect=do_nothing, freeze=do_nothing)
