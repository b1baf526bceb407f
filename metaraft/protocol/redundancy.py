"""Decides whether a chunk is intact, repairable or lost. Does no I/O.

The steward, `trilith check`, the status and the disk commands all use `chunk_redundancy`. They differ only in the disks
that they count. `metaraft.protocol.zones` has the other rule: whether the disks are in enough zones.

A chunk is stored in files. With replicas all its files are identical; a stripe has one file for each fragment.

| state | with n replicas | erasure-coded as k+m |
|---|---|---|
| `whole` (intact) | n disks have the chunk | each fragment has a disk of its own |
| `repairable` | fewer than n disks have it | k different fragments exist |
| `lost` | no disk has it | fewer than k exist |
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from metaraft.protocol.model import ErasureCoded, Scheme

type Holders = Sequence[Collection[bytes]]
"""The disks that have each file of a chunk: one entry for replicas, and one for each fragment of a stripe."""


@dataclass(frozen=True, slots=True)
class Redundancy:
    """How much redundancy a chunk has. It has `good` replicas or distinct fragments, and `needed` of them are enough to
    read it. `lacking` is the number that must be added on separate disks for full redundancy."""

    good: int
    needed: int
    lacking: int

    @property
    def state(self) -> Literal["whole", "repairable", "lost"]:
        """Whether the chunk is intact (`whole`), repairable or lost."""
        return "lost" if self.tolerable_losses < 0 else "repairable" if self.lacking else "whole"

    @property
    def tolerable_losses(self) -> int:
        """How many more replicas or fragments the chunk can lose and still be readable. It is negative for a lost
        chunk."""
        return self.good - self.needed


def chunk_redundancy(scheme: Scheme, holders: Holders) -> Redundancy:
    """Compute the redundancy of a chunk from its scheme and the disks that store its files."""
    if isinstance(scheme, ErasureCoded):
        return Redundancy(sum(map(bool, holders)), scheme.k, scheme.disks - len(match_fragments_to_disks(holders)))
    [disks] = holders
    return Redundancy(len(disks), 1, max(0, scheme.disks - len(disks)))


def match_fragments_to_disks(holders: Holders, order: Iterable[bytes] | None = None) -> dict[int, bytes]:
    """Match as many fragments as possible to distinct disks, each chosen from the disks that store the fragment.
    Returns the disk for each matched fragment index.

    Only the disks in `order` are used, and an earlier disk is never left out in favour of a later one. This is a
    maximum bipartite matching, found by augmenting paths (Kuhn, 1955).
    """
    held: dict[bytes, list[int]] = {}
    for index, disks in enumerate(holders):
        for disk_id in disks:
            held.setdefault(disk_id, []).append(index)
    assigned: dict[int, bytes] = {}

    def augment(disk_id: bytes, tried: set[int]) -> bool:
        for index in held.get(disk_id, ()):
            if index not in tried:
                tried.add(index)
                if index not in assigned or augment(assigned[index], tried):
                    assigned[index] = disk_id
                    return True
        return False

    for disk_id in held if order is None else order:
        augment(disk_id, set())
    return assigned
