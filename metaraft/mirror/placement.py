"""Chooses the disk for a member's mirror. Does no I/O.

The members of a host can see each other's mirrors on the disks, and need no other coordination. They spread their
mirrors over the drives, and share drives if there are too few, so that a mirror stays up to date whichever member is
down. If two members have chosen the same drive while a better one exists, the member with the higher slot moves.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple


class CandidateDisk(NamedTuple):
    """A possible disk for a metadata mirror: its name, its drive, the slots of the members that have a mirror on it,
    and whether this member can use it."""

    name: str
    device: str
    slots: frozenset[int]
    is_suitable: bool


def choose_mirror_disk(
    slot: int, local_slots: Collection[int], disks: Sequence[CandidateDisk], current_disk: str
) -> str | None:
    """Return the name of the best disk for this member's mirror, or None if no disk is suitable.

    `current_disk` is the disk of the member's current mirror, or the empty string.
    """
    suitable = [one for one in disks if one.is_suitable]
    if not suitable:
        return None
    others = {(one.device, other) for one in disks for other in one.slots if other != slot and other in local_slots}
    taken = {device for device, other in others if other < slot}
    if any(one.name == current_disk and one.device not in taken for one in suitable):
        return current_disk
    load = Counter(device for device, _ in others)

    def least_loaded_disk() -> CandidateDisk:
        return min(suitable, key=lambda one: (load[one.device], one.name != current_disk, one.name))

    for other in set(local_slots) - {other for _, other in others}:
        # The other member has no mirror yet either, and its lower slot (member number) gives it the first choice of
        # disk.
        if other < slot and not current_disk:
            load[least_loaded_disk().device] += 1
    return least_loaded_disk().name
