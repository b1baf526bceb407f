"""Chooses among all disks for the files of a lost disk. Pure.

The files of a replaced disk all belong on the replacement. The fragments of a lost disk may all belong on the few other
disks of its zone. Those disks would limit the rate of the repair. So each file first goes to the disk with the best
score whose zone has room for it, and moves to its own disk when no chunk lacks a file any more.
"""

from collections import Counter
from collections.abc import Set

from api.steward.repair.located import Located
from api.steward.repair.replica_plan import ChunkPlan, DiskSet, ReplicaPlan
from metaraft.protocol.model import Coded

CHOICES_MIN = 4
"""With fewer disks to choose from, the second copy of each file is not worth the gain."""


def plan_spread(one: Located, disks: DiskSet, roomy: Set[bytes]) -> ChunkPlan | None:
    """Plan the files that a chunk lacks on some of the `roomy` disks. None if the usual plan applies."""
    chunk, zone_of = one.chunk, disks.zones.by_disk
    counting = [found.there - disks.absent for found in one.files]
    lacking = [max(0, chunk.copies - len(some)) for some in counting]
    left = one.expected(disks.absent)
    has_damage = any({*found.file.holders} - found.there - disks.absent for found in one.files)
    if has_damage or left.state != "repairable" or sum(lacking) != left.lacking:
        return None
    zone_max = chunk.scheme.m if isinstance(chunk.scheme, Coded) else 1
    in_zone = Counter(zone_of.get(disk_id) for some in counting for disk_id in some)
    unused = roomy - {*chunk.holders} - disks.replacements(chunk.removed)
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
