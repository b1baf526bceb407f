"""Entry point of `python -m api.host.backup FOLDER DESTINATION KEEP`, which makes one scheduled backup.

`api.steward.backups` starts this module.
"""

import sys
from pathlib import Path

from cluster.errors import TrilithError, suppress_refused
from cluster.installed import run_like_a_command
lazy from api.host.backup.add import add_backup_run
lazy from api.host.backup.termination import interrupted_by_sigterm
lazy from api.host.backup.upkeep import repeat_upkeep
lazy from cluster.config import FILE_NAME, load
lazy from cluster.log import log_only_errors


def main(folder: str, destination: str, keep: str) -> None:
    """Make the scheduled backup if it is still due. Otherwise do the upkeep that is due."""
    log_only_errors()
    try:
        with interrupted_by_sigterm():
            config = load(Path(folder, FILE_NAME))
            with suppress_refused("BackupNotDue"):
                add_backup_run(config, destination, int(keep), scheduled=True)
                return
            repeat_upkeep(config, destination, int(keep))
    except (TrilithError, OSError, KeyboardInterrupt) as error:
        sys.stderr.write(str(error))
        sys.exit(1)


if __name__ == "__main__":
    run_like_a_command(lambda: main(*sys.argv[1:]))
