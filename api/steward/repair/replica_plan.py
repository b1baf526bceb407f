"""Plans which replicas of a chunk to make, and which to drop as surplus. Pure.

Rules:
* A disk counts unless it was removed or is **absent**: its daemon has been down for `timings.absent_after_s`. Absent
  disks stay holders, so their replicas count again when they return.
* A chunk's replicas belong on the first eligible disks in the order of `cluster.placement`. A disk is eligible if it is
  in the chunk's pool, is active, is not absent, and either has the replica or can take it.
* While a chunk has fewer replicas than its bucket requires, missing ones are made, and none is dropped.
* Otherwise replicas move. First they are made on the disks where they belong. When all those disks have one, the
  replicas on other disks are surplus. No replica belongs on a draining disk, so all its replicas move.
* Replicas are dropped only if the others keep the chunk durable (`metaraft.protocol.zones`). If all eligible disks are
  in one zone, a replica in another zone stays where it is, even on a draining disk.
"""

from collections.abc import Collection, Iterable, Set
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Self

import msgspec

from api.core.data.space import is_absent
from cluster.placement import Placement
from metaraft.protocol.model import Disk
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import redundancy
from metaraft.protocol.zones import Zones


@dataclass(frozen=True, slots=True)
class DiskSet:
    """The disks in use. `identity` changes with everything that decides where replicas belong."""

    places: tuple[Disk, ...]
    zones: Zones
    absent: frozenset[bytes]
    draining: frozenset[bytes]
    identity: bytes
    removed: tuple[Disk, ...] = ()
    _taking: dict[int, Set[bytes]] = field(default_factory=dict, compare=False)
    _placements: dict[int, Placement[Disk]] = field(default_factory=dict, compare=False)

    @classmethod
    def of(cls, disks: Collection[Disk], state_time_ms: int, absent_after_s: float) -> Self:
        """The disks as of a state time."""
        used = sorted((disk for disk in disks if disk.state != "removed"), key=lambda disk: disk.disk_id)
        absent = frozenset(disk.disk_id for disk in used if is_absent(disk, state_time_ms, absent_after_s))
        facts = [(disk.disk_id, disk.seat, disk.zone, disk.weight, disk.state, disk.disk_id in absent) for disk in used]
        pools = [(disk.disk_id, disk.pool) for disk in used if disk.pool]
        drives = [(disk.disk_id, disk.drive) for disk in used if disk.drive]
        return cls(
            places=tuple(disk for disk in used if disk.state == "active" and disk.disk_id not in absent),
            zones=Zones.of(used),
            absent=absent,
            draining=frozenset(disk.disk_id for disk in used if disk.state == "draining"),
            identity=blake2b(msgspec.msgpack.encode([*facts, *pools, *drives]), digest_size=8).digest(),
            removed=tuple(disk for disk in disks if disk.state == "removed"),
        )

    @property
    def failures(self) -> int:
        """The number of disks that do not count."""
        return len(self.absent) + len(self.removed)

    def order(self, chunk: ListedChunk, usable: Set[bytes]) -> list[bytes]:
        """The disks among `usable` that take chunks of this scheme, in the order of placement."""
        order = self.placement(chunk.scheme.pool).order(chunk.chunk_id, usable, chunk.scheme.per_drive)
        return [disk.disk_id for disk in order]

    def placement(self, pool: int) -> Placement[Disk]:
        if pool not in self._placements:
            self._placements[pool] = Placement(disk for disk in self.places if disk.disk_id in self.taking(pool))
        return self._placements[pool]

    def taking(self, pool: int) -> Set[bytes]:
        """The disks on which chunks of a pool may belong."""
        if pool not in self._taking:
            self._taking[pool] = self.zones.pool(pool) & {disk.disk_id for disk in self.places if disk.weight}
        return self._taking[pool]

    def replacements(self, removed: Collection[bytes]) -> set[bytes]:
        """The disks that have replaced these removed disks."""
        seats = {disk.seat or disk.disk_id for disk in self.removed if disk.disk_id in removed}
        return {disk.disk_id for disk in self.places if disk.seat in seats} if seats else set()


@dataclass(frozen=True, slots=True)
class ReplicaPlan:
    """What one replicated chunk or one fragment needs.

    The chunk has `lacking` fewer replicas than required. `missing` replicas are to be made, on the first of `targets`
    that accept one. The disks in `surplus` are to be dropped from the holders, because the disks in `kept` have the
    chunk.
    """

    lacking: int = 0
    missing: int = 0
    targets: tuple[bytes, ...] = ()
    surplus: tuple[bytes, ...] = ()
    kept: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class ChunkPlan:
    """What a chunk needs: a plan for each of its `files`. It is `lacking` this many replicas or fragments."""

    lacking: int
    files: tuple[ReplicaPlan, ...]

    @property
    def missing(self) -> int:
        """The number of files to make."""
        return sum(plan.missing for plan in self.files)

    @property
    def surplus(self) -> int:
        """The number of files to drop."""
        return sum(len(plan.surplus) for plan in self.files)

    @property
    def to_do(self) -> bool:
        """Whether files are lacking, or are to be made or dropped."""
        return bool(self.lacking or self.missing or self.surplus)

    def missing_bytes(self, chunk: ListedChunk) -> int:
        """The size of the files to make."""
        return sum(file.size * plan.missing for file, plan in zip(chunk.files, self.files, strict=True))

    def is_confirmed(self, confirmed: Iterable[Set[bytes]]) -> bool:
        """Whether the disks that have each file include all that are to keep it."""
        return all(disks >= {*plan.kept} for disks, plan in zip(confirmed, self.files, strict=True))


def plan_replicas(chunk: ListedChunk, there: Set[bytes], disks: DiskSet, able: Set[bytes]) -> ReplicaPlan:
    """Plan the replicas of a chunk. The disks in `there` have the chunk; those in `able` can take a replica."""
    wanted = chunk.scheme.disks
    counting = frozenset(there - disks.absent)
    order = disks.order(chunk, counting | able)
    if missing := redundancy(chunk.scheme, [counting]).lacking:
        free = _for_restoring(chunk, counting, [disk_id for disk_id in order if disk_id not in there], disks.zones)
        return ReplicaPlan(lacking=missing, missing=min(missing, len(free)), targets=free)
    home = order[:wanted]
    targets = tuple(disk_id for disk_id in home if disk_id not in counting)
    if targets:
        return ReplicaPlan(missing=len(targets), targets=targets)
    kept = _kept(chunk, home + sorted(counting.difference(home)), disks.zones)
    if kept is None:
        return ReplicaPlan()
    gone = frozenset(chunk.holders).difference(there)  # holders whose replica is lost or in quarantine
    return ReplicaPlan(surplus=tuple(sorted((counting | gone).difference(kept))), kept=kept)


def _for_restoring(chunk: ListedChunk, counting: Set[bytes], free: list[bytes], zones: Zones) -> tuple[bytes, ...]:
    """Sort the disks for missing replicas: first holders that have lost theirs, then disks in other zones. Other zones
    come first of all while the chunk would not survive the loss of one."""
    near = {zones.by_disk.get(disk_id) for disk_id in counting}
    at_risk = not zones.survives(counting)

    def rank(disk_id: bytes) -> tuple[bool, bool, bool]:
        is_near = zones.by_disk[disk_id] in near
        return is_near and at_risk, disk_id not in chunk.holders, is_near

    return tuple(sorted(free, key=rank))


def _kept(chunk: ListedChunk, holders: list[bytes], zones: Zones) -> tuple[bytes, ...] | None:
    """As many of the first holders as the scheme has replicas, and one more if the chunk is not durable without it.
    None if no choice is durable."""
    first, others = tuple(holders[: chunk.scheme.disks]), holders[chunk.scheme.disks :]
    choices = (first, *((*first, other) for other in others))
    return next((kept for kept in choices if zones.is_durable(chunk.scheme, kept)), None)
