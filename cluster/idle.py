"""Makes periodic tasks wake together, and rarely in an idle process. Waking costs more than most of their steps.

A process is **idle** once nothing has called `note_activity` for `QUIET_S`. Activity is a change of the metadata, of
the cluster's files or of the clock, or a node that is not in order. No promise depends on whether a process is idle.

A process **sleeps** once nothing has called `note_use` for `AWAKE_S`, except in the first minutes after midnight UTC,
when lifecycle rules are due anyway. Use is a change of the metadata or of the cluster's files. A process that sleeps
postpones routine work and opens no file on a data drive, not even a cached one. A member keeps in memory the few pages
of its database that polls read. So a spinning drive can stop, also if the kernel reclaims its caches.

Short pauses drift towards the whole and half seconds of the wall clock. So the polls of all hosts coincide, and share
their wake-ups, their packets and the rounds of Raft that confirm their reads.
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
from cluster.process import keep_mapped_pages, release_memory

TICK_S = 2
"""How often an idle process wakes (a silent chunk daemon is suspect after 3 s)."""

QUIET_S = 3.5
"""Longer than a tick, so that other processes notice the activity of a member."""

DOZE_S = 30
"""How often an idle process looks for work that has become due by time alone."""

AWAKE_S = 65.0
"""Chosen: each task with a period of a minute gets a turn while the drives still spin."""

NIGHT_S = 600.0
"""How long processes are awake after midnight (several turns of the rarest task, the sweep for orphans)."""

DRIFT_SHARE_MAX = 0.2
"""A pause becomes longer or shorter by this share at most (a poll meets the others within three rounds)."""


@dataclass(slots=True)
class _Process:
    active_at: float = math.inf
    may_idle: bool = False
    is_idle: bool = False
    used_at: float = math.inf
    is_asleep: bool = False
    ticking: ParkingLot = field(default_factory=ParkingLot)
    dozing: ParkingLot = field(default_factory=ParkingLot)


_process = _Process()


def is_idle() -> bool:
    return _process.is_idle


def is_asleep() -> bool:
    """Whether this process leaves the drives alone. Any thread may call it."""
    return _process.is_asleep


def may_sleep(used_at: float) -> bool:
    """Whether routine work leaves a drive alone that was last used at this time of the event loop."""
    return trio.current_time() >= used_at + AWAKE_S and time.time() % 86_400 >= NIGHT_S


async def wait_awake() -> None:
    """Return when this process does not sleep."""
    while _process.is_asleep:
        await _process.dozing.park()


def idle_since() -> float:
    """The time of the last activity; infinity unless the process is idle."""
    return _process.active_at if _process.is_idle else math.inf


def note_activity() -> None:
    """Return all periodic tasks to their usual intervals. Call it on the event loop."""
    _process.active_at = math.inf  # `allow_idling` reads the clock
    if _process.is_idle:
        _process.is_idle = False
        _process.ticking.unpark_all()
        _process.dozing.unpark_all()


def note_use() -> None:
    """End the sleep, because the drives are in use anyway. Other activity, such as a pause of an overloaded machine,
    must not wake them. Call it on the event loop."""
    _process.used_at, _process.is_asleep = math.inf, False  # `allow_idling` reads the clock


def tick_number() -> int:
    """The number of the last tick, which is equal in all processes whose clocks agree."""
    return int(time.time() / TICK_S + 0.1)


async def tick(seconds: float, *, ticks: int = 1) -> None:
    """The pause of a task that must keep watch. In an idle process a short one lasts until the next tick, or until the
    next whole multiple of `ticks`."""
    if _process.is_idle and seconds <= TICK_S:
        for _ in range(ticks - tick_number() % ticks):
            if _process.is_idle:
                await _process.ticking.park()
    else:
        await trio.sleep(_aligned(seconds))


async def doze(seconds: float) -> None:
    """The pause of a task that gets its work from activity. In an idle process it lasts until there is some, but no
    longer than `DOZE_S`, unless `seconds` is longer."""
    due = trio.current_time() + _aligned(seconds)
    if _process.is_idle and seconds < DOZE_S:
        await _process.dozing.park()
    await trio.sleep_until(due)


def _aligned(seconds: float) -> float:
    """The length of a pause, moved towards the time at which other pauses of that length end."""
    if not (_process.may_idle and 0.25 < seconds < DOZE_S):
        return seconds
    grid_s = 0.5 if round(2 * seconds) % 2 else 1.0 if seconds % TICK_S else TICK_S
    late_s, drift_s_max = math.remainder(time.time() + seconds, grid_s), DRIFT_SHARE_MAX * seconds
    return seconds - max(-drift_s_max, min(late_s, drift_s_max))


async def allow_idling(config: Config) -> None:
    """Let this process become idle and align its pauses, until cancelled."""
    identity, seen = config.identity, None
    watched = [config.base, Path(config.base, FILE_NAME)]
    watched += map(config.path, (identity.tls, identity.cluster_key, identity.credentials))
    paths, doze_at, keeps_pages = [str(one) for one in watched], 0.0, False
    _process.may_idle = True
    try:
        while True:
            await trio.sleep_until(due := trio.current_time() + TICK_S - time.time() % TICK_S)
            boot_minute = (time.time() - time.monotonic()) // 60  # changes with the wall clock, and after a suspend
            if (stamps := [boot_minute, *map(_modified_ns, paths)]) != seen:
                seen = stamps
                note_use()
                note_activity()
            if (now := trio.current_time()) > due + QUIET_S - TICK_S:  # a paused process may have missed activity
                note_activity()
            _process.active_at = min(_process.active_at, now)
            was_idle, _process.is_idle = _process.is_idle, now >= _process.active_at + QUIET_S
            _process.used_at = min(_process.used_at, now)
            _process.is_asleep = may_sleep(_process.used_at)
            if keeps_pages != _process.is_asleep:
                keep_mapped_pages(keeps_pages := _process.is_asleep)
            if _process.is_idle and not was_idle:
                release_memory()
            _process.ticking.unpark_all()
            if now >= doze_at:
                doze_at = now + DOZE_S - (time.time() + 0.5) % DOZE_S
                _process.dozing.unpark_all()
    finally:
        _process.may_idle = False
        note_use()
        note_activity()


def _modified_ns(path: str) -> int:
    with suppress(OSError):
        return stat(path).st_mtime_ns
    return 0
