"""`python -m api.backup FOLDER DESTINATION KEEP`: one scheduled run, which `api.steward.backups` starts."""

import os
import signal
import sys
import threading
import time
from pathlib import Path

from api.backup.add import add_run, repeat_upkeep
from cluster.config import FILE_NAME, load
from cluster.errors import TrilithError, suppress_refused
from cluster.log import quiet
from cluster.tasks import running_time

_STOP_S = 10
"""Time after SIGTERM to release the hold and the lock, which otherwise expire (chosen)."""


def main(folder: str, destination: str, keep: str) -> None:
    """Make the run if it is still due, or else repeat the upkeep after the last run."""
    quiet()
    signal.signal(signal.SIGTERM, _interrupt)
    try:
        config = load(Path(folder, FILE_NAME))
        with suppress_refused("BackupNotDue"):
            add_run(config, destination, int(keep), scheduled=True)
            return
        repeat_upkeep(config, destination, int(keep))
    except (TrilithError, OSError, KeyboardInterrupt) as error:
        sys.stderr.write(str(error))
        sys.exit(1)


def _interrupt(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    threading.Thread(target=_end_late, daemon=True).start()
    raise KeyboardInterrupt


def _end_late() -> None:
    for seconds in running_time(_STOP_S):
        time.sleep(seconds)
    os._exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
