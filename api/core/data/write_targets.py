"""Chooses the disks for a new chunk, and explains why a write fails if there are too few disks. Does no I/O.

Rules:

* Each replica goes to a zone that has the fewest replicas of the chunk so far. This also applies to a replica that
  replaces a failed replica.
* Failing disks come last, as long as the chunk can become durable (`metaraft.protocol.zones`) without them.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Set

from cluster.errors import Unavailable
from cluster.placement import Placement
from cluster.text import plural
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import Disk, Scheme
from metaraft.protocol.zones import Zones


class WriteTargets:
    """The zones and placements for new chunks. They depend only on the registered disks, so they are computed once for
    many chunks."""

    def __init__(self, disks: tuple[Disk, ...]) -> None:
        self.disks = disks
        self.zones = Zones.from_disks(disks)
        self.both_zones = Zones(self.zones.by_disk, zones_min=2) if self.zones.count == 2 else None
        """In a cluster with exactly two zones, the durability rule under which a chunk survives the loss of either
        zone. Otherwise None."""
        self._placements: dict[int, Placement[Disk]] = {}
        self._spread: dict[int, list[bytes]] = {}

    def placement(self, pool: int) -> Placement[Disk]:
        """Return the placement that distributes new chunks over the disks of a disk pool. It includes only the disks
        that accept new chunks."""
        if pool not in self._placements:
            self._placements[pool] = Placement(writable_disks(self.disks, pool))
        return self._placements[pool]

    def disks_across_zones(self, pool: int) -> list[bytes]:
        """Return the ids of the pool's disks that accept new chunks, ordered so that distinct zones come first."""
        if pool not in self._spread:
            self._spread[pool] = [disk.disk_id for disk in self.placement(pool).order(b"")]
        return self._spread[pool]


def next_replica_disk(
    zones: Zones, scheme: Scheme, chosen: Collection[bytes], candidates: Sequence[bytes], failing: Set[bytes]
) -> bytes:
    """Return the disk for the next replica of a chunk.

    `chosen` are the disks that have a replica or are receiving one. Among equally good `candidates`, the first is
    chosen.
    """
    if failing:
        reliable = [disk_id for disk_id in candidates if disk_id not in failing]
        if reliable and zones.is_durable(scheme, {*chosen, *reliable} - failing):
            candidates = reliable
    used = [zones.by_disk[disk_id] for disk_id in chosen]
    if zones.by_disk[candidates[0]] not in used:
        return candidates[0]
    return min(candidates, key=lambda disk_id: used.count(zones.by_disk[disk_id]))


def too_few_disks_error(zones: Zones, scheme: Scheme, states: Mapping[bytes, str]) -> Unavailable | None:
    """Return an error that explains why no chunk can become durable, or None if there are enough disks.

    `states` maps each disk that is up and accepts new chunks to its state.
    """
    ok = [disk_id for disk_id, state in states.items() if state == "ok"]
    if zones.is_durable(scheme, ok):
        return None
    full = [disk_id for disk_id, state in states.items() if state == "full"]
    counts = sorted(Counter(states.values()).items())
    bad = ", ".join(f"{count} {state.replace('_', '-')}" for state, count in counts if state != "ok")
    up = plural(len(states), "disk is", "disks are")
    text = f"{up} up{bad and f', of them {bad}'}; a write needs {scheme.write_quorum}"
    if len(ok) >= scheme.write_quorum:
        text += f" in more than one zone, but only zone {zones.by_disk[ok[0]]} accepts chunks"
    return write_refused_error(text, is_for_lack_of_space=zones.is_durable(scheme, ok + full))


def write_refused_error(text: str, *, is_for_lack_of_space: bool) -> Unavailable:
    """Return the error for a write with too few disks.

    The code is NoSpace if `is_for_lack_of_space` is true, which means that the write would succeed if the full disks
    had free space. Otherwise the code is TooFewDisks.
    """
    return Unavailable("NoSpace" if is_for_lack_of_space else "TooFewDisks", text, retry_after_s=1.0)
