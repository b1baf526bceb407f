"""Chooses the disks for a new chunk, and says why there are too few. Pure.

Rules:
* Each replica goes to a zone with the fewest replicas of the chunk so far. That holds also for a replica that takes the
  place of a failed one.
* Failing disks come last, as long as the chunk can become durable (`metaraft.protocol.zones`) without them.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Set

from cluster.errors import Unavailable
from cluster.placement import Placement
from cluster.text import plural
from metaraft.protocol.classes import taking_disks
from metaraft.protocol.model import Disk, Scheme
from metaraft.protocol.zones import Zones


class WriteTargets:
    """What follows from the registered disks alone, and so is computed once for many chunks."""

    def __init__(self, disks: tuple[Disk, ...]) -> None:
        self.disks = disks
        self.zones = Zones.of(disks)
        self.both_zones = Zones(self.zones.by_disk, zones_min=2) if self.zones.count == 2 else None
        """With two zones, the rule under which a chunk survives the loss of either."""
        self._placements: dict[int, Placement[Disk]] = {}
        self._spread: dict[int, list[bytes]] = {}

    def placement(self, pool: int) -> Placement[Disk]:
        """The placement on the disks of a pool that get new chunks."""
        if pool not in self._placements:
            self._placements[pool] = Placement(taking_disks(self.disks, pool))
        return self._placements[pool]

    def spread(self, pool: int) -> list[bytes]:
        """The ids of those disks, with distinct zones first."""
        if pool not in self._spread:
            self._spread[pool] = [disk.disk_id for disk in self.placement(pool).order(b"")]
        return self._spread[pool]


def next_target(
    zones: Zones, scheme: Scheme, chosen: Collection[bytes], candidates: Sequence[bytes], failing: Set[bytes]
) -> bytes:
    """The disk for the next replica. `chosen` have a replica or are receiving one; of equal `candidates` the first
    wins."""
    if failing:
        reliable = [disk_id for disk_id in candidates if disk_id not in failing]
        if reliable and zones.is_durable(scheme, {*chosen, *reliable} - failing):
            candidates = reliable
    used = [zones.by_disk[disk_id] for disk_id in chosen]
    if zones.by_disk[candidates[0]] not in used:
        return candidates[0]
    return min(candidates, key=lambda disk_id: used.count(zones.by_disk[disk_id]))


def too_few(zones: Zones, scheme: Scheme, states: Mapping[bytes, str]) -> Unavailable | None:
    """Why no chunk can become durable, or None. `states` has the state of each disk that is up and gets chunks."""
    ok = [disk_id for disk_id, state in states.items() if state == "ok"]
    if zones.is_durable(scheme, ok):
        return None
    full = [disk_id for disk_id, state in states.items() if state == "full"]
    counts = sorted(Counter(states.values()).items())
    bad = ", ".join(f"{count} {state.replace('_', '-')}" for state, count in counts if state != "ok")
    up = plural(len(states), "disk is", "disks are")
    text = f"{up} up{bad and f', of them {bad}'}; a write needs {scheme.write_quorum}"
    if len(ok) >= scheme.write_quorum:
        text += f" in more than one zone, and only zone {zones.by_disk[ok[0]]} takes chunks"
    return refusal(text, with_space=zones.is_durable(scheme, ok + full))


def refusal(text: str, *, with_space: bool) -> Unavailable:
    """NoSpace if the write would succeed `with_space` on the full disks, and otherwise TooFewDisks."""
    return Unavailable("NoSpace" if with_space else "TooFewDisks", text, retry_after_s=1.0)
