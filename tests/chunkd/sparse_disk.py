"""A disk that creates the 256 folders of a space only when chunks go into them, for tests of the layers above.

To create, list and remove these folders on three disks takes longer than most of those tests.
"""

import os
import re
from pathlib import Path

from cluster.disk import Disk, StrPath

_PREFIX_FOLDER = re.compile(r".*/space-\d+/[0-9a-f]{2}")


class SparseDisk(Disk):
    """The real disk, on which a missing folder of chunks counts as an empty one."""

    def make_new_directory(self, directory: StrPath) -> None:
        if not _PREFIX_FOLDER.fullmatch(str(directory)):
            super().make_new_directory(directory)

    def list_directory(self, directory: StrPath) -> list[str]:
        return [] if _is_left_out(directory) else super().list_directory(directory)

    def rename(self, source: Path, target: Path) -> None:
        if _is_left_out(target.parent):
            target.parent.mkdir(0o700, exist_ok=True)
        super().rename(source, target)

    def sync_directory(self, directory: Path) -> None:
        if not _is_left_out(directory):
            super().sync_directory(directory)


def _is_left_out(directory: StrPath) -> bool:
    """A folder whose space is missing too is really gone."""
    path = str(directory)
    return bool(_PREFIX_FOLDER.fullmatch(path)) and not os.path.exists(path) and os.path.exists(path[:-3])
