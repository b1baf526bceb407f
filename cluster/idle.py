"""Aligns the wake-ups of periodic tasks, and makes them rare in an idle process. A wake-up costs more than most steps.

A process is **idle** once nothing has called `record_activity` for `IDLE_AFTER_S`. Activity means a change of the
metadata, of the cluster's files or of the clock, or an unhealthy node. No guarantee depends on whether a process is
idle.

A process is **asleep** once nothing has called `record_drive_use` for `SLEEP_AFTER_S`, except in the first minutes
after midnight UTC, when lifecycle rules are due anyway. Use means a change of the metadata or of the cluster's files. A
sleeping process postpones routine work and opens no file on a data drive, not even a cached one. A member keeps in
memory the few database pages that polls read. A hard drive can therefore spin down, even if the kernel reclaims its
caches.

Short sleeps drift towards the full and half seconds of the wall clock. The polls of all hosts therefore coincide, and
share their wake-ups, their packets and the Raft rounds that confirm their reads.
"""

import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from os import stat
from pathlib import Path

import trio
from trio.lowlevel import ParkingLot

from cluster.config import FILE_NAME, Config
from cluster.process import release_freed_memory, set_database_pages_locked

TICK_S = 2
"""How often an idle process wakes up. It must be below 3 s, after which a chunk daemon that has not responded is
suspected to be down."""

IDLE_AFTER_S = 3.5
"""The time without activity after which a process is idle.

It is longer than an idle process's wake-up interval (`TICK_S`), so that other processes notice the activity of a
member.
"""

IDLE_CHECK_INTERVAL_S = 30
"""How often an idle process checks for scheduled work that has become due."""

SLEEP_AFTER_S = 65.0
"""The time without drive use after which a process stops accessing the data drives ("sleeps"), so that they can spin
down.

It is over a minute, so that every task with a one-minute period runs once while the drives still spin.
"""

STALL_ACTIVITY_S_MAX = 30.0
"""How long the activity may last that a stall of an overloaded machine causes. Longer activity indicates a fault."""

AWAKE_AFTER_MIDNIGHT_S = 600.0
"""How long after midnight UTC processes keep using the data drives instead of letting them spin down. It covers several
runs of the rarest task, the search for orphaned chunks."""

DRIFT_SHARE_MAX = 0.2
"""Periodic sleeps are aligned with the wall clock, so that polls wake up together. This is the largest fraction by
which one sleep is lengthened or shortened, which aligns the polls within three sleeps."""


@dataclass(slots=True)
class _IdleState:
    active_at: float = math.inf
    may_idle: bool = False
    is_idle: bool = False
    used_at: float = math.inf
    is_asleep: bool = False
    awake_until: float = -math.inf
    ticking: ParkingLot = field(default_factory=ParkingLot)
    dozing: ParkingLot = field(default_factory=ParkingLot)


_process = _IdleState()


def is_idle() -> bool:
    return _process.is_idle


def is_avoiding_drive_access() -> bool:
    """Return whether this process is asleep, and so avoids accessing the data drives. Thread-safe."""
    return _process.is_asleep


def may_drive_spin_down(used_at: float) -> bool:
    """Return whether a drive that was last used at `used_at` (event loop time) should be allowed to spin down."""
    return trio.current_time() >= used_at + SLEEP_AFTER_S and time.time() % 86_400 >= AWAKE_AFTER_MIDNIGHT_S


async def wait_until_drives_in_use() -> None:
    """Wait until this process may use the data drives again, that is, until `is_avoiding_drive_access` is False."""
    while _process.is_asleep:
        await _process.dozing.park()


async def wait_out_stall() -> None:
    """If this process is asleep but active, wait until it is idle again or awake, for up to `STALL_ACTIVITY_S_MAX`.

    A task that responds to activity with a write calls this first, so that a stall does not spin up the drives.
    """
    with trio.move_on_after(STALL_ACTIVITY_S_MAX):
        while _process.is_asleep and not _process.is_idle:  # noqa: ASYNC110 - no event marks becoming idle
            await trio.sleep(TICK_S / 4)


def process_idle_since() -> float:
    """Return the time of the last activity if the process is idle, and infinity if it is not idle."""
    return _process.active_at if _process.is_idle else math.inf


def record_activity() -> None:
    """Record activity, which returns all periodic tasks to their normal intervals. Call it on the event loop."""
    _process.active_at = math.inf  # `run_idle_tracker` replaces this with the current time
    if _process.is_idle:
        _process.is_idle = False
        _process.ticking.unpark_all()
        _process.dozing.unpark_all()


def record_drive_use() -> None:
    """Record that the drives are in use, which wakes a sleeping process. Call it on the event loop.

    Other activity, such as a stall of an overloaded machine, must not spin up the drives.
    """
    _process.used_at, _process.is_asleep = math.inf, False  # `run_idle_tracker` replaces inf with the current time


def stay_awake() -> None:
    """Keep this process awake for as long as after midnight, so that it does its postponed work."""
    _process.awake_until, _process.is_asleep = trio.current_time() + AWAKE_AFTER_MIDNIGHT_S, False


def wall_clock_tick_number() -> int:
    """Return the number of the current `TICK_S` interval of the wall clock, which is the same in all processes whose
    clocks agree."""
    return int(time.time() / TICK_S + 0.1)


async def sleep_until_next_poll(seconds: float, *, ticks: int = 1) -> None:
    """Sleep between the polls of a task that must keep running while the process is idle.

    An idle process wakes up at numbered ticks, every `TICK_S` seconds. There, a short sleep lasts until the next tick
    whose number is a multiple of `ticks`.
    """
    if _process.is_idle and seconds <= TICK_S:
        for _ in range(ticks - wall_clock_tick_number() % ticks):
            if _process.is_idle:
                await _process.ticking.park()
    else:
        await trio.sleep(_align_sleep_to_wall_clock(seconds))


async def sleep_while_idle(seconds: float) -> None:
    """Sleep between the runs of a task that has work only after activity.

    In an idle process, the sleep lasts until the next activity, but at most `IDLE_CHECK_INTERVAL_S` (or `seconds`, if
    that is longer).
    """
    due = trio.current_time() + _align_sleep_to_wall_clock(seconds)
    if _process.is_idle and seconds < IDLE_CHECK_INTERVAL_S:
        await _process.dozing.park()
    await trio.sleep_until(due)


def _align_sleep_to_wall_clock(seconds: float) -> float:
    """Return a sleep duration, adjusted so that the sleep ends closer to other sleeps of the same length."""
    if not (_process.may_idle and 0.25 < seconds < IDLE_CHECK_INTERVAL_S):
        return seconds
    grid_s = 0.5 if round(2 * seconds) % 2 else 1.0 if seconds % TICK_S else TICK_S
    late_s, drift_s_max = math.remainder(time.time() + seconds, grid_s), DRIFT_SHARE_MAX * seconds
    return seconds - max(-drift_s_max, min(late_s, drift_s_max))


async def run_idle_tracker(config: Config) -> None:
    """Track whether this process is idle or asleep, and align its periodic sleeps. Runs until cancelled."""
    identity, seen = config.identity, None
    watched = [config.base, Path(config.base, FILE_NAME)]
    watched += map(config.unresolved_path, (identity.tls, identity.cluster_key, identity.credentials))
    paths, doze_at, keeps_pages = [str(one) for one in watched], 0.0, False
    _process.may_idle = True
    try:
        while True:
            await trio.sleep_until(due := trio.current_time() + TICK_S - time.time() % TICK_S)
            # The computed boot time changes if the wall clock is set, or after the machine was suspended.
            boot_minute = (time.time() - time.monotonic()) // 60
            if (stamps := [boot_minute, *map(_modified_ns, paths)]) != seen:
                seen = stamps
                record_drive_use()
                record_activity()
            if (now := trio.current_time()) > due + IDLE_AFTER_S - TICK_S:  # a stalled process may have missed activity
                record_activity()
            _process.active_at = min(_process.active_at, now)
            was_idle, _process.is_idle = _process.is_idle, now >= _process.active_at + IDLE_AFTER_S
            _process.used_at = min(_process.used_at, now)
            _process.is_asleep = now >= _process.awake_until and may_drive_spin_down(_process.used_at)
            if keeps_pages != _process.is_asleep:
                set_database_pages_locked(keeps_pages := _process.is_asleep)
            if _process.is_idle and not was_idle:
                release_freed_memory()
            _process.ticking.unpark_all()
            if now >= doze_at:
                doze_at = now + IDLE_CHECK_INTERVAL_S - (time.time() + 0.5) % IDLE_CHECK_INTERVAL_S
                _process.dozing.unpark_all()
    finally:
        _process.may_idle = False
        record_drive_use()
        record_activity()


def _modified_ns(path: str) -> int:
    with suppress(OSError):
        return stat(path).st_mtime_ns
    return 0
