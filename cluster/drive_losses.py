"""Works out what the loss of one drive can take, from the drive names of `cluster.volumes`. Does no I/O.

Every statement about the loss of a drive uses this module, because different names do not prove different drives:

* Two devices that each span several drives, such as logical volumes, may have a drive in common.
* A file system whose drive is unknown, such as a pool or a network share, may be on any other drive of its machine.

The placement of data still goes by the names alone, because such folders usually are on different drives.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import accumulate

UNKNOWN_SUFFIX = "?"
"""Ends the name of a file system that stands in for its unknown drive."""

SPAN_SEPARATOR = " on "
"""Separates a device that spans several drives from those drives, as in `md0 on sda+sdb`."""


def is_drive_unknown(name: str) -> bool:
    return name.endswith(UNKNOWN_SUFFIX)


def failure_groups(names: Iterable[str]) -> list[frozenset[str]]:
    """Return each largest set of the names that the loss of one drive may take. The sets may overlap."""
    by_drive: dict[tuple[str, str], set[str]] = {}
    unknown: dict[str, set[str]] = {}
    for name in names:
        machine, _, device = name.partition("/")
        if is_drive_unknown(name):
            unknown.setdefault(machine, set()).add(name)
        else:
            for drive in device.rpartition(SPAN_SEPARATOR)[2].split("+") if SPAN_SEPARATOR in device else [device]:
                by_drive.setdefault((machine, drive), set()).add(name)
    groups = [frozenset(group | unknown.get(machine, set())) for (machine, _), group in by_drive.items()]
    groups += map(frozenset, unknown.values())
    return [group for group in dict.fromkeys(groups) if not any(group < other for other in groups)]


def worst_losses(names: Iterable[str]) -> list[int]:
    """Return how many of the `names`, which may repeat, the first, the second and each additional lost drive can add to
    the loss. The numbers are upper bounds, and add up to the number of names."""
    counts = Counter(names)
    groups = failure_groups(counts)
    # A name that is in all groups is lost with the first drive, and only once.
    common = frozenset.intersection(*groups) if groups else frozenset()
    sizes = sorted((sum(counts[name] for name in group - common) for group in groups), reverse=True)
    first = sum(counts[name] for name in common)
    lost = sorted({min(first + size, counts.total()) for size in accumulate(sizes)})
    return [after - before for before, after in zip([0, *lost], lost, strict=False)]
