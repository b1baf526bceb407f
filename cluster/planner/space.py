"""Computes how much fits on a server's drives.

A drive stores at most one fragment or copy of a chunk, however large it is. So if the t largest drives store a fragment
of every chunk, the other drives must have space for the remaining fragments. Data fits exactly if that holds for every
t (the Gale-Ryser theorem).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate

from cluster.limits import KIB, MIB, Limits
from cluster.planner.model import BucketUsage, Drive, Redundancy, Server

SMALL_OBJECT_BYTES = MIB
"""Objects below this size are stored as copies, even in a bucket with erasure coding."""

_METADATA_BASE_BYTES, _METADATA_OBJECT_BYTES = 128 * MIB, 2 * KIB
"""The estimated size of a member or a mirror: its preallocated files, and the rows of one object in half-filled
pages."""

type Load = tuple[int, float]
"""Stored data: the number of drives on which each of its chunks is stored, and the most bytes that one drive gets."""


def capacities(server: Server) -> dict[str, int]:
    """Return the bytes of fragments and copies that each folder can store when it is empty."""
    found: dict[str, int] = {}
    for group in _by_file_system(server.drives):
        size = max(one.size_bytes for one in group) - _reserve_bytes(server.limits, group[0])
        found |= {one.folder: max(0, size // len(group) - _METADATA_BASE_BYTES) for one in group}
    return found


def capacities_for_change(server: Server) -> dict[str, int]:
    """Return the bytes of fragments and copies that each folder can store, judging by its current free space.

    Unlike `capacities`, this excludes the metadata of the existing objects, and all files that the buckets do not
    explain.
    """
    loads, groups = [*loads_of(server.buckets)], _by_file_system(server.drives)
    stored = [
        min(group[0].size_bytes - group[0].free_bytes, sum(min(len(group), width) * each for width, each in loads))
        for group in groups
    ]
    explained = min(1.0, sum(width * each for width, each in loads) / max(1.0, sum(stored)))
    found = capacities(server)
    for group, own in zip(groups, stored, strict=True):
        size = group[0].free_bytes + int(own * explained) - _reserve_bytes(server.limits, group[0])
        for one in (one for one in group if one.works):
            left = size // len(group) - (0 if one.members else metadata_bytes(server))
            found[one.folder] = max(0, min(found[one.folder], left))
    return found


def metadata_bytes(server: Server) -> int:
    """Estimate the size of one member's files."""
    return _METADATA_BASE_BYTES + _METADATA_OBJECT_BYTES * sum(one.objects for one in server.buckets)


def has_space_for_member(server: Server, drive: Drive) -> bool:
    """Return whether a new member on this drive would accept writes, and could rebuild its database next to the old
    one."""
    needed = 2 * metadata_bytes(server) - _METADATA_BASE_BYTES
    return not server.limits.is_low_on_space(drive.total_bytes, drive.free_bytes - needed)


def usable_bytes(scheme: Redundancy, sizes: Iterable[int]) -> int:
    """Return how many bytes of large objects fit on empty drives with these capacities."""
    smallest = [0, *accumulate(sorted(sizes))]
    if len(smallest) <= scheme.width:
        return 0
    return scheme.data * min(smallest[-1 - largest] // (scheme.width - largest) for largest in range(scheme.width))


def usable_bytes_of_server(server: Server, scheme: Redundancy | None = None) -> int:
    """Return how many bytes of large objects fit on a server in total, by default with its scheme for new buckets."""
    sizes = capacities(server)
    return usable_bytes(scheme or server.default, (sizes[one.folder] for one in server.drives if one.has_objects))


def shares_of_data(scheme: Redundancy, sizes: Sequence[int]) -> list[float]:
    """Return the share of all stored bytes that each drive gets, if drives with these capacities fill up together."""
    most = usable_bytes(scheme, sizes) // scheme.data
    stored = [max(1, min(one, most)) for one in sizes]
    return [one / sum(stored) for one in stored]


def loads_of(buckets: Iterable[BucketUsage]) -> Iterator[Load]:
    """Yield the data of the buckets. The usage does not say how many objects are small, so this
    assumes as many small objects as possible."""
    for one in buckets:
        small = min(one.bytes, one.objects * SMALL_OBJECT_BYTES)
        yield one.scheme.parity + 1, small
        yield one.scheme.width, (one.bytes - small) / one.scheme.data


def missing_bytes(loads: Iterable[Load], sizes: Sequence[int]) -> int:
    """Return how many bytes the drives with these capacities lack for the loads, or 0 if the loads fit."""
    by_width = defaultdict[int, float](float)
    for width, each in loads:
        by_width[width] += each
    smallest = [0, *accumulate(sorted(sizes))]

    def needed(largest: int) -> float:
        # Of a stripe that is wider than the server, each drive gets several fragments.
        return sum(
            each * max(1, width / len(sizes)) * max(0, min(width, len(sizes)) - largest)
            for width, each in by_width.items()
        )

    return int(max(0, *(needed(largest) - smallest[-1 - largest] for largest in range(len(sizes)))))


def _reserve_bytes(limits: Limits, drive: Drive) -> int:
    """Return the free space below which a chunk daemon or a member refuses writes."""
    return max(limits.disk_reserve_bytes, limits.member_reserve_bytes(drive.total_bytes))


def _by_file_system(drives: Iterable[Drive]) -> list[list[Drive]]:
    groups = defaultdict[str, list[Drive]](list)
    for one in drives:
        groups[one.file_system or one.folder].append(one)
    return [*groups.values()]
