"""Applies changed settings: API processes and stewards exit, and their supervisor starts them again.

A change leaves a marker file in the folder `run`. A process is out of date if it started before the marker was written.
The API processes of all hosts restart one after another (`api.steward.host_sync.restart_order`). Members and chunk
daemons are not restarted. They only read limits, timings and the clock setting, and the status lists each host that
needs a restart for those.
"""

import os
import time
from contextlib import suppress
from pathlib import Path

import trio

from api.runtime.workers.states import WorkerStates
from cluster.config import Config
from cluster.idle import sleep_until_next_poll
from cluster.local.settings import changes_needing_host_restart
from cluster.local.supervisor import PID_FILE, RUN_NAME
from cluster.process import read_pid

_CHECK_S = 1.0
_SETTINGS_MARKER = "settings.changed"
_LIMITS_MARKER = "limits.changed"

_STARTED = time.time(), time.monotonic()  # taken at import, which precedes the reading of the configuration


def mark_processes_outdated(before: Config, after: Config) -> None:
    """Mark the processes of this host as out of date if the configuration has changed. Raises OSError."""
    run = Path(after.base, RUN_NAME)
    if after != before:
        run.mkdir(mode=0o700, exist_ok=True)
        if changes_needing_host_restart(before, after):
            (run / _LIMITS_MARKER).touch()
            # The marker names the running supervisor by the time of its file, which holds even if the clock is set.
            with suppress(FileNotFoundError):
                os.utime(run / _LIMITS_MARKER, ns=2 * ((run / PID_FILE).stat().st_mtime_ns,))
        (run / _SETTINGS_MARKER).touch()


def needs_restart(config: Config) -> bool:
    """Return whether processes of this host use outdated settings, and will not restart automatically."""
    run = Path(config.base, RUN_NAME)
    if read_pid(run / PID_FILE) is None:
        return _modified_at(run / _SETTINGS_MARKER) > _started_s()
    return _modified_at(run / _LIMITS_MARKER) == _modified_at(run / PID_FILE)


def has_outdated_settings(config: Config) -> bool:
    """Return whether the settings have changed since this process started."""
    return _started_s() < _modified_at(Path(config.base, RUN_NAME, _SETTINGS_MARKER)) <= time.time()


async def wait_until_settings_change(config: Config, report: WorkerStates) -> None:
    """Wait until this process should exit in order to be restarted with new settings. Without a supervisor, this never
    returns.

    The result of each check is stored in `report`, for the command that waits for the restarts.
    """
    run = Path(config.base, RUN_NAME)
    while True:
        await sleep_until_next_poll(_CHECK_S, ticks=2)
        now = trio.current_time()
        if not has_outdated_settings(config):
            report.settings_checked_at = now
        elif read_pid(run / PID_FILE) == os.getppid():
            return
        else:
            report.is_unsupervised = True


def _started_s() -> float:
    """Return when this process started, corrected if the wall clock has been set back since."""
    wall_s, monotonic_s = _STARTED
    corrected_s = time.time() - (time.monotonic() - monotonic_s)
    return corrected_s if corrected_s < wall_s - 1 else wall_s


def _modified_at(file: Path) -> float:
    try:
        return file.stat().st_mtime
    except OSError:
        return 0.0
