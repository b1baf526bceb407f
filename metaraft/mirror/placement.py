"""Chooses the disk for a member's mirror. Pure.

The members of a host see each other's mirrors on the disks, and need no other agreement. They spread over the drives,
and share drives if there are too few: then a mirror stays current whichever member is down. If two members have chosen
the same drive while a better one exists, the higher slot moves.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple


class Place(NamedTuple):
    """A disk, its drive, the slots that have a mirror there, and whether it suits the member that chooses."""

    name: str
    device: str
    slots: frozenset[int]
    is_suitable: bool


def choose(slot: int, local_slots: Collection[int], places: Sequence[Place], present: str) -> str | None:
    """The name of the best disk. `present` is the disk of the member's current mirror, or empty."""
    suitable = [one for one in places if one.is_suitable]
    if not suitable:
        return None
    others = {(one.device, other) for one in places for other in one.slots if other != slot and other in local_slots}
    taken = {device for device, other in others if other < slot}
    if any(one.name == present and one.device not in taken for one in suitable):
        return present
    load = Counter(device for device, _ in others)

    def best() -> Place:
        return min(suitable, key=lambda one: (load[one.device], one.name != present, one.name))

    for other in set(local_slots) - {other for _, other in others}:
        if other < slot and not present:  # that member is choosing too
            load[best().device] += 1
    return best().name
