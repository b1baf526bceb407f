"""`python -m api.host.backup FOLDER DESTINATION KEEP`: one scheduled run, which `api.steward.backups` starts."""

import sys
from pathlib import Path

from api.host.backup.add import add_run, repeat_upkeep
from api.host.backup.termination import interrupted_by_sigterm
from cluster.config import FILE_NAME, load
from cluster.errors import TrilithError, suppress_refused
from cluster.log import quiet


def main(folder: str, destination: str, keep: str) -> None:
    """Make the run if it is still due, or else repeat the upkeep after the last run."""
    quiet()
    try:
        with interrupted_by_sigterm():
            config = load(Path(folder, FILE_NAME))
            with suppress_refused("BackupNotDue"):
                add_run(config, destination, int(keep), scheduled=True)
                return
            repeat_upkeep(config, destination, int(keep))
    except (TrilithError, OSError, KeyboardInterrupt) as error:
        sys.stderr.write(str(error))
        sys.exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
