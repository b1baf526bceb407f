"""The weight of a new disk follows its size, so that all disks fill at the same rate."""

import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

FIRST_WEIGHT = 100
"""The weight of a cluster's first disk, which sets the scale."""


def drive_bytes(folder: Path) -> int:
    """The size of the file system that holds a folder, or would hold it; 0 if that is unknown. Blocking."""
    with suppress(OSError):
        return shutil.disk_usage(next(one for one in (folder, *folder.parents) if one.exists())).total
    return 0


def weight_for(size: int, others: Iterable[tuple[int, int]]) -> int:
    """The weight for a disk of this size. `others` has the weight and the size of each existing disk.

    The median of the others counts, so a disk whose weight an operator has changed does not shift the scale.
    """
    scaled = sorted(weight * size / other_size for weight, other_size in others if weight and other_size and size)
    return max(1, round(scaled[(len(scaled) - 1) // 2])) if scaled else FIRST_WEIGHT
