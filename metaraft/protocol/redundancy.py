"""Decides whether a chunk is whole, repairable or lost. Pure.

The steward, `trilith check`, the status and the commands on disks all decide by `redundancy`. They differ only in the
disks that they count. `metaraft.protocol.zones` has the other rule: whether the disks are in enough zones.

A chunk is stored in files. With replicas all its files are equal; a stripe has one file for each fragment.

| | with n replicas | coded as k+m |
|---|---|---|
| whole | n disks have it | each fragment has a disk of its own |
| repairable | fewer do | k different fragments exist |
| lost | none does | fewer exist |
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from metaraft.protocol.model import Coded, Scheme

type Holders = Sequence[Collection[bytes]]
"""The disks that have each file of a chunk: one entry for replicas, and one for each fragment of a stripe."""


@dataclass(frozen=True, slots=True)
class Redundancy:
    """A chunk has `good` replicas or different fragments, and `needed` of them are enough to read it. It is `lacking`
    so many that are on disks of their own."""

    good: int
    needed: int
    lacking: int

    @property
    def state(self) -> Literal["whole", "repairable", "lost"]:
        """The verdict."""
        return "lost" if self.spare < 0 else "repairable" if self.lacking else "whole"

    @property
    def spare(self) -> int:
        """How many more replicas or fragments it may lose."""
        return self.good - self.needed


def redundancy(scheme: Scheme, holders: Holders) -> Redundancy:
    """The redundancy of a chunk on these disks."""
    if isinstance(scheme, Coded):
        return Redundancy(sum(map(bool, holders)), scheme.k, scheme.disks - len(assign(holders)))
    [disks] = holders
    return Redundancy(len(disks), 1, max(0, scheme.disks - len(disks)))


def assign(holders: Holders, order: Iterable[bytes] | None = None) -> dict[int, bytes]:
    """Give as many fragments as possible a disk of their own among their holders. Returns the disks by index.

    Only the disks in `order` are used, and an earlier one is never left out in favour of a later one. This is a maximum
    bipartite matching, found by augmenting paths (Kuhn, 1955).
    """
    held: dict[bytes, list[int]] = {}
    for index, disks in enumerate(holders):
        for disk_id in disks:
            held.setdefault(disk_id, []).append(index)
    assigned: dict[int, bytes] = {}

    def find(disk_id: bytes, tried: set[int]) -> bool:
        for index in held.get(disk_id, ()):
            if index not in tried:
                tried.add(index)
                if index not in assigned or find(assigned[index], tried):
                    assigned[index] = disk_id
                    return True
        return False

    for disk_id in held if order is None else order:
        find(disk_id, set())
    return assigned
