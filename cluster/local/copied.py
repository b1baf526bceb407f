"""The file that marks a server as a copy, which stays paused until `trilith resume`.

A copy has the targets and the backup schedules of its original, and would overwrite what the original writes there. A
server that was moved to other drives looks the same. `metaraft.repair.copies` writes the mark. It is a file and not a
row, so that it is there before the first read, and at every feature level.
"""

import os

from cluster.config import Config
from cluster.disk import sync_directory, write_file
from cluster.host_files import COPIED_FILE


def is_marked_as_copy(config: Config) -> bool:
    """Return whether this server runs on a copy of its folders, and has not been resumed."""
    return os.path.exists(config.host_file(COPIED_FILE))


def mark_as_copy(config: Config) -> None:
    """Write the mark. Raises OSError if the drive fails."""
    write_file(config.host_file(COPIED_FILE), b"")


def remove_copy_mark(config: Config) -> None:
    """Remove the mark, if there is one. Raises OSError if the drive fails."""
    if is_marked_as_copy(config):
        (file := config.host_file(COPIED_FILE)).unlink(missing_ok=True)
        sync_directory(file.parent)
