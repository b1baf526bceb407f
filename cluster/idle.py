"""Makes the periodic tasks of an idle process wake rarely, and together. Waking costs more than most of their steps.

A process is **idle** once nothing has called `note_activity` for `QUIET_S`. Activity is a change of the metadata, of
the cluster's files or of the clock, or a node that is not in order. No promise depends on whether a process is idle.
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

TICK_S = 2
"""How often an idle process wakes (chosen: a silent chunk daemon is suspect after 3 s)."""

QUIET_S = 3.5
"""Longer than a tick, so that other processes notice the activity of a member."""

DOZE_S = 30
"""How often an idle process looks for work that has become due by time alone (chosen)."""


@dataclass(slots=True)
class _Process:
    active_at: float = math.inf
    is_idle: bool = False
    ticking: ParkingLot = field(default_factory=ParkingLot)
    dozing: ParkingLot = field(default_factory=ParkingLot)


_process = _Process()


def is_idle() -> bool:
    return _process.is_idle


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


async def tick(seconds: float) -> None:
    """The pause of a task that must keep watch. In an idle process a short one ends with the next tick."""
    if _process.is_idle and seconds <= TICK_S:
        await _process.ticking.park()
    else:
        await trio.sleep(seconds)


async def doze(seconds: float) -> None:
    """The pause of a task that gets its work from activity. In an idle process it lasts until there is some, but no
    longer than `DOZE_S`, unless `seconds` is longer."""
    due = trio.current_time() + seconds
    if _process.is_idle and seconds < DOZE_S:
        await _process.dozing.park()
    await trio.sleep_until(due)


async def allow_idling(config: Config) -> None:
    """Let this process become idle, until cancelled. All processes of a machine tick together."""
    identity, seen = config.identity, None
    watched = [config.base, Path(config.base, FILE_NAME)]
    watched += map(config.path, (identity.tls, identity.cluster_key, identity.credentials))
    paths, doze_at = [str(one) for one in watched], 0.0
    try:
        while True:
            await trio.sleep(TICK_S - time.monotonic() % TICK_S)
            boot_minute = (time.time() - time.monotonic()) // 60  # changes with the wall clock, and after a suspend
            if (stamps := [boot_minute, *map(_modified_ns, paths)]) != seen:
                seen = stamps
                note_activity()
            now = trio.current_time()
            _process.active_at = min(_process.active_at, now)
            _process.is_idle = now >= _process.active_at + QUIET_S
            _process.ticking.unpark_all()
            if now >= doze_at:
                doze_at = now + DOZE_S - 0.5
                _process.dozing.unpark_all()
    finally:
        note_activity()


def _modified_ns(path: str) -> int:
    with suppress(OSError):
        return stat(path).st_mtime_ns
    return 0
