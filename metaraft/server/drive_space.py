"""The free space on a member's drive, and what the operator reads when it is short."""

import shutil
from pathlib import Path
from typing import NamedTuple, Self

from cluster.disk import inode_shortage
from cluster.limits import Limits
from cluster.text import human_bytes


class DriveSpace(NamedTuple):
    """Bytes on the drive of a folder. `inodes` describes a lack of inodes."""

    folder: Path
    free: int
    total: int
    inodes: str = ""

    @classmethod
    def of(cls, folder: Path) -> Self:
        """Blocking: run it in a thread, because the drive may hang. Raises OSError."""
        found = shutil.disk_usage(folder)
        return cls(folder, found.free, found.total, inode_shortage(folder))

    def is_low(self, limits: Limits) -> bool:
        return bool(self.inodes) or limits.is_low(self.total, self.free)

    def describe(self, limits: Limits, snapshot_bytes: int) -> str:
        """What a member without room lacks, and the remedy. It may need `snapshot_bytes` to fetch a snapshot."""
        needed, why = max(
            (limits.free_bytes_min, "limits.free_bytes_min"),
            (int(self.total * limits.free_percent_min / 100), "limits.free_percent_min"),
            (snapshot_bytes, "to catch up"),
        )
        has = f"the drive of {self.folder} has {human_bytes(self.free)} free"
        if self.free <= needed:
            lack = f"{has}, and the member needs {human_bytes(needed)} ({why}){self.inodes and '; '}{self.inodes}"
        else:
            lack = self.inodes or f"{has}, but the member cannot allocate more, perhaps because of a quota"
        return f"{lack}; delete other files on that drive, or enlarge it"
