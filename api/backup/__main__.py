"""`python -m api.backup FOLDER DESTINATION KEEP`: one scheduled run, which `api.steward.backups` starts."""

import signal
import sys
from pathlib import Path

from api.backup.add import add_run
from api.backup.connection import connect
from cluster.config import FILE_NAME, load
from cluster.errors import TrilithError, suppress_refused
from cluster.log import quiet
from metaraft.protocol.commands.backups import NoteOldRuns

_STOP_S = 10
"""Time after SIGTERM to release the hold and the lock, which otherwise expire (chosen)."""


def main(folder: str, destination: str, keep: str) -> None:
    """Make the run, unless another host was first."""
    quiet()
    signal.signal(signal.SIGTERM, _interrupt)
    try:
        with suppress_refused("BackupNotDue"):
            config = load(Path(folder, FILE_NAME))
            if reason := add_run(config, destination, int(keep), scheduled=True).not_removed:
                with connect(config) as cluster:
                    cluster.call(cluster.admin.meta.commit, NoteOldRuns(destination, reason))
    except (TrilithError, OSError, KeyboardInterrupt) as error:
        sys.exit(str(error))


def _interrupt(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.alarm(_STOP_S)
    raise KeyboardInterrupt


if __name__ == "__main__":
    main(*sys.argv[1:])
