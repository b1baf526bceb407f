"""Plans which replicas of a chunk to create, and which to drop as surplus. Does no I/O.

Rules:
* A disk counts unless it was removed or is **absent**: its daemon has been down for `timings.absent_after_s`. Absent
  disks stay holders, so their replicas count again when they return.
* A chunk's replicas belong on the first eligible disks in the order of `cluster.placement`. A disk is eligible if it is
  in the chunk's pool, is active, is not absent, and either has the replica or can accept it.
* While a chunk has fewer replicas than its bucket requires, missing replicas are created, and none is dropped.
* Otherwise replicas move. First they are created on the disks where they belong. When all those disks have a replica,
  the replicas on other disks are surplus. No replica belongs on a draining disk, so all its replicas move.
* Replicas are dropped only if the others keep the chunk durable (`metaraft.protocol.zones`). If all eligible disks are
  in one zone, a replica in another zone stays where it is, even on a draining disk.
"""

from collections.abc import Collection, Iterable, Set
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Self

import msgspec

from api.core.data.space import is_disk_down_too_long
from cluster.placement import Placement
from metaraft.protocol.model import Disk, Outages, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.zones import Zones


@dataclass(frozen=True, slots=True)
class DiskSet:
    """The cluster's disks as repair sees them. `identity` is a hash that changes whenever anything changes that affects
    where replicas belong."""

    placeable: tuple[Disk, ...]
    zones: Zones
    absent: frozenset[bytes]
    draining: frozenset[bytes]
    identity: bytes
    removed: tuple[Disk, ...] = ()
    _eligible_disks: dict[int, Set[bytes]] = field(default_factory=dict, compare=False)
    _placements: dict[int, Placement[Disk]] = field(default_factory=dict, compare=False)

    @classmethod
    def of(cls, disks: Collection[Disk], state_time_ms: int, absent_after_s: float) -> Self:
        """Build the disk set as of `state_time_ms`, a time on the state machine's clock. That time determines which
        disks have been down long enough to count as absent."""
        used = sorted((disk for disk in disks if disk.state != "removed"), key=lambda disk: disk.disk_id)
        absent = frozenset(disk.disk_id for disk in used if is_disk_down_too_long(disk, state_time_ms, absent_after_s))
        attributes = [
            (disk.disk_id, disk.seat, disk.zone, disk.weight, disk.state, disk.disk_id in absent) for disk in used
        ]
        pools = [(disk.disk_id, disk.pool) for disk in used if disk.pool]
        drives = [(disk.disk_id, disk.drive) for disk in used if disk.drive]
        return cls(
            placeable=tuple(disk for disk in used if disk.state == "active" and disk.disk_id not in absent),
            zones=Zones.from_disks(used),
            absent=absent,
            draining=frozenset(disk.disk_id for disk in used if disk.state == "draining"),
            identity=blake2b(msgspec.msgpack.encode([*attributes, *pools, *drives]), digest_size=8).digest(),
            removed=tuple(disk for disk in disks if disk.state == "removed"),
        )

    @property
    def failed_disk_count(self) -> int:
        """The number of disks that are absent or removed."""
        return len(self.absent) + len(self.removed)

    def placement_order(self, chunk: ListedChunk, usable: Set[bytes]) -> list[bytes]:
        """Return the disks among `usable` that accept chunks of this chunk's scheme, in placement order."""
        order = self.placement(chunk.scheme.pool).order(chunk.chunk_id, usable, chunk.scheme.files_per_drive_max)
        return [disk.disk_id for disk in order]

    def placement(self, pool: int) -> Placement[Disk]:
        if pool not in self._placements:
            self._placements[pool] = Placement(
                disk for disk in self.placeable if disk.disk_id in self.eligible_disks(pool)
            )
        return self._placements[pool]

    def eligible_disks(self, pool: int) -> Set[bytes]:
        """Return the ids of the disks on which chunks of a pool may be placed."""
        if pool not in self._eligible_disks:
            self._eligible_disks[pool] = self.zones.pool_disk_ids(pool) & {
                disk.disk_id for disk in self.placeable if disk.weight
            }
        return self._eligible_disks[pool]

    def replacement_disk_ids(self, removed: Collection[bytes]) -> set[bytes]:
        """Return the ids of the disks that have replaced these removed disks."""
        seats = {disk.seat or disk.disk_id for disk in self.removed if disk.disk_id in removed}
        return {disk.disk_id for disk in self.placeable if disk.seat in seats} if seats else set()


@dataclass(frozen=True, slots=True)
class ReplicaPlan:
    """The repair plan for one replicated chunk or one fragment.

    The chunk has `lacking` fewer replicas than required. `missing` is how many replicas the plan creates, on the first
    disks of `targets` that accept one. The disks in `surplus` are to be removed from the chunk's metadata row, because
    the disks in `kept` have the chunk.
    """

    lacking: int = 0
    missing: int = 0
    targets: tuple[bytes, ...] = ()
    surplus: tuple[bytes, ...] = ()
    kept: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class ChunkPlan:
    """The repair plan for a chunk: one plan for each of its `files` (the replicated chunk, or each fragment). `lacking`
    is how many replicas or fragments the chunk lacks."""

    lacking: int
    files: tuple[ReplicaPlan, ...]

    @property
    def missing(self) -> int:
        """The number of replicas or fragments to create."""
        return sum(plan.missing for plan in self.files)

    @property
    def surplus(self) -> int:
        """The number of replicas or fragments to drop."""
        return sum(len(plan.surplus) for plan in self.files)

    @property
    def needs_work(self) -> bool:
        """Whether the chunk needs work: it lacks files, or files are to be created or dropped."""
        return bool(self.lacking or self.missing or self.surplus)

    def missing_bytes(self, chunk: ListedChunk) -> int:
        """Return the total size of the replicas or fragments to create."""
        return sum(file.size * plan.missing for file, plan in zip(chunk.files, self.files, strict=True))

    def are_kept_files_confirmed(self, confirmed: Iterable[Set[bytes]]) -> bool:
        """Return whether each replica or fragment is confirmed on all the disks that are to keep it."""
        return all(disks >= {*plan.kept} for disks, plan in zip(confirmed, self.files, strict=True))


def plan_replicas(chunk: ListedChunk, there: Set[bytes], disks: DiskSet, able: Set[bytes]) -> ReplicaPlan:
    """Plan the replicas of a chunk. `there` has the disks that have the chunk, and `able` the disks that can accept a
    replica."""
    wanted = chunk.scheme.disks
    counting = frozenset(there - disks.absent)
    order = disks.placement_order(chunk, counting | able)
    if missing := chunk_redundancy(chunk.scheme, [counting]).lacking:
        free = _rank_restore_targets(
            chunk, counting, [disk_id for disk_id in order if disk_id not in there], disks.zones
        )
        return ReplicaPlan(lacking=missing, missing=min(missing, len(free)), targets=free)
    home = order[:wanted]
    targets = tuple(disk_id for disk_id in home if disk_id not in counting)
    if targets:
        return ReplicaPlan(missing=len(targets), targets=targets)
    kept = _replicas_to_keep(chunk, home + sorted(counting.difference(home)), disks.zones)
    if kept is None:
        return ReplicaPlan()
    gone = frozenset(chunk.holders).difference(there)  # listed disks whose replica is lost or in quarantine
    return ReplicaPlan(surplus=tuple(sorted((counting | gone).difference(kept))), kept=kept)


def _rank_restore_targets(
    chunk: ListedChunk, counting: Set[bytes], free: list[bytes], zones: Zones
) -> tuple[bytes, ...]:
    """Sort the candidate disks for missing replicas: first the disks that have lost their replica of the chunk, then
    disks in other zones.

    While the chunk would not survive the loss of a zone, disks in other zones come first.
    """
    near = {zones.by_disk.get(disk_id) for disk_id in counting}
    at_risk = not zones.survives_zone_loss(counting)

    def rank(disk_id: bytes) -> tuple[bool, bool, bool]:
        is_near = zones.by_disk[disk_id] in near
        return is_near and at_risk, disk_id not in chunk.holders, is_near

    return tuple(sorted(free, key=rank))


def _replicas_to_keep(chunk: ListedChunk, holders: list[bytes], zones: Zones) -> tuple[bytes, ...] | None:
    """Choose the replicas to keep: from the start of the list of disks that store the chunk, as many as the redundancy
    scheme requires, plus one if the chunk is not durable otherwise. Return None if no choice is durable."""
    first, others = tuple(holders[: chunk.scheme.disks]), holders[chunk.scheme.disks :]
    choices = (first, *((*first, other) for other in others))
    return next((kept for kept in choices if zones.is_durable(chunk.scheme, kept)), None)


def current_outages(space: SpaceInfo) -> Outages:
    """Return the disks that the metadata records as down."""
    down = ((disk.disk_id, disk.down_since_ms) for disk in space.disks if disk.down_since_ms is not None)
    return tuple(sorted(down))
