"""Spreads the repair of a lost disk's files over all disks. Does no I/O.

Normal placement would put all files of a replaced disk on the replacement, and may put all fragments of a lost disk on
the few other disks of its zone. Those disks would limit the rate of the repair. So each file first goes to the disk
with the best placement score among those whose zone may hold another file of the chunk. It moves to its proper disk
once no chunk lacks a file any more.
"""

from collections import Counter
from collections.abc import Set

from api.steward.repair.located import LocatedChunk
from api.steward.repair.replica_plan import ChunkPlan, DiskSet, ReplicaPlan
from metaraft.protocol.model import ErasureCoded

CHOICES_MIN = 4
"""Repair puts a replica or fragment on a temporary disk, to spread the load, only if it has at least this many disks to
choose from. With fewer, the speedup is not worth copying each file twice."""


def plan_repair_on_temporary_disks(one: LocatedChunk, disks: DiskSet, with_free_space: Set[bytes]) -> ChunkPlan | None:
    """Plan to create a chunk's missing replicas or fragments on temporary disks, from which they later move to their
    proper disks. The temporary disks are chosen among `with_free_space`, the disks with enough free space. Return None
    if the normal repair plan applies."""
    chunk, zone_of = one.chunk, disks.zones.by_disk
    counting = [found.there - disks.absent for found in one.files]
    lacking = [max(0, chunk.copies - len(some)) for some in counting]
    left = one.expected_redundancy(disks.absent)
    has_damage = any({*found.file.holders} - found.there - disks.absent for found in one.files)
    if has_damage or left.state != "repairable" or sum(lacking) != left.lacking:
        return None
    zone_max = chunk.scheme.m if isinstance(chunk.scheme, ErasureCoded) else 1
    in_zone = Counter(zone_of.get(disk_id) for some in counting for disk_id in some)
    unused = with_free_space - {*chunk.holders} - disks.replacement_disk_ids(chunk.removed)
    choices = [disk.disk_id for _, disk in disks.placement(chunk.scheme.pool).scores(chunk.chunk_id, unused)]
    plans = []
    for count in lacking:
        targets = []
        for _ in range(count):
            choices = [disk_id for disk_id in choices if in_zone[zone_of[disk_id]] < zone_max]
            if len(choices) < CHOICES_MIN:
                return None
            targets.append(choices.pop(0))
            in_zone[zone_of[targets[-1]]] += 1
        plans.append(ReplicaPlan(count, count, tuple(targets)))
    return ChunkPlan(left.lacking, tuple(plans))
