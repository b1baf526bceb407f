"""Measures how long a process waits for CPU, memory or a drive.

Source: Documentation/scheduler/sched-stats.rst of Linux.
"""

import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.disk import Disk
from cluster.linux import resource
from cluster.machine import is_memory_nearly_exhausted

WINDOW_S = 15.0
"""The minimum length of the time window over which a `ResourcePressure` is measured."""

FAULTS_PER_S_MIN = 5
"""The lowest rate of major page faults that indicates memory pressure. Running new code causes fewer."""

FAST_SYNC_S_MAX = 0.002
"""The mean duration below which syncs are fast. No platter turns that quickly, but many virtual drives that claim to
rotate sync faster."""

_SYNCS = 64
_SLOW_SYNC_S = 0.01  # syncs faster than this do not read the kernel's CPU time counters, which would slow them down
_RECENT_S = 300.0
_HDD_SYNC_S_MIN = 0.006  # a platter needs 8 ms for one turn at 7,200 rpm


class ResourcePressure(msgspec.Struct, frozen=True, array_like=True):
    """The CPU and memory pressure on a thread.

    `running` and `waiting` are the fractions of time in which the thread ran and waited for a CPU. `faults_per_s` is
    its process's rate of major page faults while memory was nearly exhausted.
    """

    running: float = 0.0
    waiting: float = 0.0
    faults_per_s: float = 0.0

    @property
    def is_cpu_starved(self) -> bool:
        """Whether the thread is starved of CPU. Some waiting is normal, because the processes of a host wake each
        other."""
        return self.waiting > max(0.2, self.running)


class PressureGauge:
    """Measures the CPU and memory pressure on the calling thread."""

    def __init__(self) -> None:
        self._last: tuple[float, ...] = ()
        self._pressure = ResourcePressure()

    def read(self) -> ResourcePressure:
        """Return the CPU and memory pressure in the last complete measurement window. It is zero if the kernel has no
        scheduler statistics."""
        now, last = time.monotonic(), self._last
        if (not last or now >= last[0] + WINDOW_S) and (times := _processor_times()):
            self._last = now, *times, resource.getrusage(resource.RUSAGE_SELF).ru_majflt
            if last:
                _, running, waiting, faults = (
                    (new - old) / (now - last[0]) for new, old in zip(self._last, last, strict=True)
                )
                self._pressure = ResourcePressure(
                    running, waiting, faults * (faults >= FAULTS_PER_S_MIN and is_memory_nearly_exhausted())
                )
        return self._pressure


class TypicalSyncTimes(NamedTuple):
    """The typical duration of a sync, split into CPU time and drive time.

    `total_s` is the median duration, and `processor_s` is the median time in which the thread runs or waits for a CPU.
    `drive_s` is the remainder. Busy CPUs sometimes delay the file system's threads too, so `drive_s` is taken from the
    faster syncs.
    """

    total_s: float = 0.0
    processor_s: float = 0.0
    drive_s: float = 0.0


class SyncTimes:
    """Tracks the durations of recent syncs of one kind. Any thread may use it."""

    def __init__(self) -> None:
        self.last_s = 0.0
        self.suggests_hard_drive = False
        """Whether recent syncs took as long as on a hard drive, in three of four cases. This detects hard drives below
        a ZFS pool, FUSE or a network share, for which the kernel does not report whether they spin."""
        self.are_fast = False
        """Whether the moving average is below `FAST_SYNC_S_MAX`. False until a few syncs have been timed."""
        self._mean_s = 2 * FAST_SYNC_S_MAX
        self._ended_at = 0.0
        self._recent = deque[tuple[float, float, float]](maxlen=_SYNCS)

    def typical_durations(self) -> TypicalSyncTimes:
        """Return the typical duration of recent syncs. All values are zero if too few were timed."""
        recent = self._recent.copy()
        if len(recent) < _SYNCS // 2 or time.perf_counter() > self._ended_at + _RECENT_S:
            return TypicalSyncTimes()
        total, processor, drive = map(sorted, zip(*recent, strict=True))
        return TypicalSyncTimes(total[len(recent) // 2], processor[len(recent) // 2], drive[len(recent) // 4])

    def time_sync(self, sync: Callable[[], None], shares: int = 1) -> None:
        """Call `sync` and record its duration. `shares` is the number of individual syncs that this call replaces."""
        before = _processor_times() if self.last_s > _SLOW_SYNC_S else ()
        began = time.perf_counter()
        sync()
        self._ended_at = ended = time.perf_counter()
        self.last_s = took_s = (ended - began) / shares
        self._mean_s += (took_s - self._mean_s) / 8
        self.are_fast = self._mean_s < FAST_SYNC_S_MAX
        processor_s = (sum(_processor_times() or before) - sum(before)) / shares if before else 0.0
        self._recent.append((took_s, processor_s, max(0.0, took_s - processor_s)))
        if (took_s - processor_s >= _HDD_SYNC_S_MIN) != self.suggests_hard_drive:
            self.suggests_hard_drive = self.typical_durations().drive_s >= _HDD_SYNC_S_MIN


class TimedDisk(Disk):
    """A `Disk` that records the duration of each `fdatasync`."""

    def __init__(self, times: SyncTimes) -> None:
        self._times = times

    def fdatasync(self, fd: int) -> None:
        self._times.time_sync(partial(super().fdatasync, fd))


def _processor_times() -> tuple[float, ...]:
    """Return the seconds that this thread has run and has waited for a CPU. Empty if the kernel does not count them."""
    try:
        return tuple(int(word) / 1e9 for word in Path("/proc/thread-self/schedstat").read_bytes().split()[:2])
    except OSError:
        return ()
