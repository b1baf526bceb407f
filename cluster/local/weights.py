"""Computes the placement weight of a new disk from its size, so that all disks fill at the same rate."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.disk import total_and_free_bytes

FIRST_WEIGHT = 100
"""The weight of a cluster's first disk, which sets the scale."""


def file_system_size_bytes(folder: Path) -> int:
    """Return the size of the file system that contains or would contain a folder, or 0 if unknown. May block."""
    with suppress(OSError):
        return total_and_free_bytes(next(one for one in (folder, *folder.parents) if one.exists()))[0]
    return 0


def placement_weight_for_size(size: int, others: Iterable[tuple[int, int]]) -> int:
    """Return the placement weight for a disk of this size. `others` has the weight and size of each existing disk.

    The median ratio of weight to size is used, so a disk whose weight an operator has changed does not shift the scale.
    """
    scaled = sorted(weight * size / other_size for weight, other_size in others if weight and other_size and size)
    return max(1, round(scaled[(len(scaled) - 1) // 2])) if scaled else FIRST_WEIGHT
