"""Chooses the disks for the fragments of a stripe, and the schemes that a cluster's disks can carry. Pure.

Rules:
* The *homes* of a stripe are the first k + m disks in the placement of its chunk's id. They are a set: any fragment may
  be on any of them, so a new disk takes only one fragment of a stripe.
* A fragment whose home is down goes to another disk, if necessary to one that has a fragment already.
* If the stripe would then not survive the loss of a zone, fragments are stored twice until it does. So with one of
  three zones down, each of the others gets k fragments. The steward later moves them home.
"""

from collections import Counter
from collections.abc import Collection, Sequence

from cluster.placement import Placement
from cluster.text import plural
from metaraft.protocol.classes import taking_disks
from metaraft.protocol.model import FRAGMENTS_MAX, Coded, Disk, invalid_coding
from metaraft.protocol.zones import ZONES_MIN, Zones

_AUTOMATIC = (Coded(8, 3), Coded(8, 4), Coded(6, 3), Coded(4, 2), Coded(3, 2), Coded(2, 2), Coded(2, 1))
"""What `auto` tries, in order. Each but the last survives two disks, and repair reads at most 8 fragments."""


def homes(chunk_id: bytes, scheme: Coded, placement: Placement[Disk]) -> list[bytes]:
    """The disks on which a stripe belongs, up or not. They are fewer than its fragments if there are too few."""
    return [disk.disk_id for disk in placement.order(chunk_id, per_drive=scheme.per_drive)[: scheme.disks]]


def additions(
    zones: Zones, scheme: Coded, holders: Sequence[Collection[bytes]], candidates: Sequence[bytes]
) -> list[tuple[int, bytes]] | None:
    """Which fragments to store on which disks, so that each has a holder and the stripe is durable. None if the
    `candidates` cannot make it durable. Of equal candidates the first wins."""
    held = [{*disks} & zones.by_disk.keys() for disks in holders]
    added: list[tuple[int, bytes]] = []

    def add(index: int, disks: Sequence[bytes]) -> None:
        on_disk = Counter(disk_id for some in held for disk_id in some)
        in_zone = Counter(map(zones.domain, on_disk.elements()))

        def load(disk_id: bytes) -> tuple[bool, int, int]:
            fragments = in_zone[zones.domain(disk_id)]
            return fragments >= scheme.m, on_disk[disk_id], fragments

        added.append((index, min(disks, key=load)))
        held[index].add(added[-1][1])

    homeless = [index for index, disks in enumerate(held) if not disks]
    for index in homeless if candidates else ():
        add(index, candidates)
    while (loss := zones.worst_loss(held))[1] < scheme.k:
        elsewhere = [disk_id for disk_id in candidates if zones.domain(disk_id) != loss[0]]
        if not elsewhere:
            return None
        lost = [index for index, disks in enumerate(held) if {*map(zones.domain, disks)} == {loss[0]}]
        add(min(lost, key=lambda index: index not in homeless), elsewhere)  # those have to move anyway
    return added


def carried(disks: Collection[Disk]) -> list[Coded]:
    """The schemes that a bucket can have on these disks, by m and then by k."""
    zones, taking = Zones.of(disks), [disk.disk_id for disk in taking_disks(disks, 0)]
    schemes = (Coded(k, m) for m in range(FRAGMENTS_MAX) for k in range(FRAGMENTS_MAX))
    return [scheme for scheme in schemes if invalid_coding(scheme) is None and zones.carries(scheme, taking)]


def automatic(disks: Collection[Disk]) -> Coded | None:
    """The scheme that `auto` stands for on these disks; None if they carry none."""
    possible = carried(disks)
    return next((scheme for scheme in _AUTOMATIC if scheme in possible), None)


def not_carried(scheme: Coded | None, disks: Collection[Disk]) -> str | None:
    """Why these disks cannot carry a scheme, and which ones they can; or None. The scheme None stands for any."""
    possible = carried(disks)
    if scheme in possible or (scheme is None and possible):
        return None
    taking = taking_disks(disks, 0)
    layout = f"{plural(len(taking), 'disk')} in {plural(Zones.of(taking).count, 'zone')}"
    can = f"{layout} can carry {_listed(possible) or 'no coding'}"
    scheme = scheme or _AUTOMATIC[-1]
    spread = f", at most {scheme.m} of them in a zone" if Zones.of(disks).count >= ZONES_MIN else ""
    return f"{invalid_coding(scheme) or f'{scheme.k}+{scheme.m} needs {scheme.disks} disks{spread}'}; {can}"


def _listed(schemes: Sequence[Coded]) -> str:
    """Like `2+1, 2+2 to 4+2, 3+3`."""
    ranges = []
    for m in sorted({scheme.m for scheme in schemes}):
        ks = [scheme.k for scheme in schemes if scheme.m == m]
        ranges.append(" to ".join(f"{k}+{m}" for k in sorted({min(ks), max(ks)})))
    return ", ".join(ranges)
