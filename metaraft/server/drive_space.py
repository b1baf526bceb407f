"""The free space on a member's drive, and the message that the operator gets when it is low."""

from pathlib import Path
from typing import NamedTuple, Self

from cluster.disk import describe_inode_shortage, total_and_free_bytes
from cluster.limits import Limits
from cluster.text import human_bytes


class DriveSpace(NamedTuple):
    """The free and total bytes of the drive that stores `folder`. `inodes` describes a shortage of inodes, or is
    empty."""

    folder: Path
    free: int
    total: int
    inodes: str = ""

    @classmethod
    def measure(cls, folder: Path) -> Self:
        """Measure the space on the drive that stores `folder`.

        Blocks; call it in a thread, because the drive may hang. Raises OSError if the drive fails.
        """
        total, free = total_and_free_bytes(folder)
        return cls(folder, free, total, describe_inode_shortage(folder))

    def is_low(self, limits: Limits) -> bool:
        return bool(self.inodes) or limits.is_low_on_space(self.total, self.free)

    def has_reserve(self, limits: Limits) -> bool:
        """Return whether the drive has space for small writes."""
        return not self.inodes and self.free >= limits.member_floor_bytes(self.total)

    def describe_shortage(self, limits: Limits, snapshot_bytes: int) -> str:
        """Return a message that says how much free space the member lacks, and what to do about it.

        `snapshot_bytes` is the space that the member needs to fetch a snapshot, if any.
        """
        needed, why = max(
            (limits.free_bytes_min, "limits.free_bytes_min"),
            (int(self.total * limits.free_percent_min / 100), "limits.free_percent_min"),
            (snapshot_bytes, "to download a snapshot"),
        )
        has = f"the drive of {self.folder} has {human_bytes(self.free)} free"
        if self.free <= needed:
            lack = f"{has}, and the member needs {human_bytes(needed)} ({why}){self.inodes and '; '}{self.inodes}"
        else:
            lack = self.inodes or f"{has}, but the member cannot allocate more, perhaps because of a quota"
        return f"{lack}; delete other files on that drive, or enlarge it"
