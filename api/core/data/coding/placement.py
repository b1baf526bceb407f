"""Chooses the disks for the fragments of a stripe, and finds the erasure coding schemes that a cluster's disks support.
Does no I/O.

Rules:

* The *home disks* of a stripe are the first k + m disks in the placement order of its chunk id. They form a set: any
  fragment may be on any of them, so adding a disk moves only one fragment of a stripe.
* If a fragment's home disk is down, the fragment goes to another disk, if necessary to a disk that already has a
  fragment.
* If the stripe would then not survive the loss of a zone, fragments are stored twice until it does. So if one of three
  zones is down, each of the other zones gets k fragments. The steward later moves the fragments to their home disks.
"""

from collections import Counter
from collections.abc import Collection, Sequence

from cluster.placement import Placement
from cluster.planner.model import AUTOMATIC_CODINGS
from cluster.text import plural
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import FRAGMENTS_MAX, Disk, ErasureCoded, invalid_erasure_scheme_reason
from metaraft.protocol.zones import ZONES_MIN, Zones

_AUTOMATIC = tuple(ErasureCoded(k, m) for k, m in AUTOMATIC_CODINGS)


def preferred_disks_for_stripe(chunk_id: bytes, scheme: ErasureCoded, placement: Placement[Disk]) -> list[bytes]:
    """Return the disks on which a stripe belongs, whether they are up or not. A small cluster may have fewer disks than
    the stripe has fragments."""
    return [disk.disk_id for disk in placement.order(chunk_id, per_drive=scheme.files_per_drive_max)[: scheme.disks]]


def plan_fragment_puts(
    zones: Zones, scheme: ErasureCoded, holders: Sequence[Collection[bytes]], candidates: Sequence[bytes]
) -> list[tuple[int, bytes]] | None:
    """Return the (fragment index, disk) pairs to store, so that every fragment is on a disk and the stripe is durable.

    Returns None if the `candidates` cannot make the stripe durable. Among equally good candidates, the first is chosen.
    """
    held = [{*disks} & zones.by_disk.keys() for disks in holders]
    added: list[tuple[int, bytes]] = []

    def add(index: int, disks: Sequence[bytes]) -> None:
        on_disk = Counter(disk_id for some in held for disk_id in some)
        in_zone = Counter(map(zones.failure_domain, on_disk.elements()))

        def load(disk_id: bytes) -> tuple[bool, int, int]:
            fragments = in_zone[zones.failure_domain(disk_id)]
            return fragments >= scheme.m, on_disk[disk_id], fragments

        added.append((index, min(disks, key=load)))
        held[index].add(added[-1][1])

    homeless = [index for index, disks in enumerate(held) if not disks]
    for index in homeless if candidates else ():
        add(index, candidates)
    while (loss := zones.worst_failure_domain_loss(held))[1] < scheme.k:
        elsewhere = [disk_id for disk_id in candidates if zones.failure_domain(disk_id) != loss[0]]
        if not elsewhere:
            return None
        lost = [index for index, disks in enumerate(held) if {*map(zones.failure_domain, disks)} == {loss[0]}]
        # Prefer a fragment that has no disk yet, because it must be stored somewhere anyway.
        add(min(lost, key=lambda index: index not in homeless), elsewhere)
    return added


def supported_erasure_codings(disks: Collection[Disk]) -> list[ErasureCoded]:
    """Return the erasure coding schemes that these disks support, sorted by m and then by k."""
    zones, taking = Zones.from_disks(disks), [disk.disk_id for disk in writable_disks(disks, 0)]
    schemes = (ErasureCoded(k, m) for m in range(FRAGMENTS_MAX) for k in range(FRAGMENTS_MAX))
    return [
        scheme
        for scheme in schemes
        if invalid_erasure_scheme_reason(scheme) is None and zones.can_store_stripe(scheme, taking)
    ]


def choose_automatic_erasure_coding(disks: Collection[Disk]) -> ErasureCoded | None:
    """Return the scheme that `auto` selects for these disks, or None if they support no erasure coding."""
    possible = supported_erasure_codings(disks)
    return next((scheme for scheme in _AUTOMATIC if scheme in possible), None)


def unsupported_coding_reason(scheme: ErasureCoded | None, disks: Collection[Disk]) -> str | None:
    """Explain why these disks do not support a scheme, and list the schemes that they do support. Return None if they
    support the scheme.

    If `scheme` is None, any erasure coding scheme is acceptable.
    """
    possible = supported_erasure_codings(disks)
    if scheme in possible or (scheme is None and possible):
        return None
    taking = writable_disks(disks, 0)
    layout = f"{plural(len(taking), 'disk')} in {plural(Zones.from_disks(taking).count, 'zone')}"
    can = f"{layout} can support {_format_scheme_ranges(possible) or 'no erasure coding'}"
    scheme = scheme or _AUTOMATIC[-1]
    spread = f", at most {scheme.m} of them in a zone" if Zones.from_disks(disks).count >= ZONES_MIN else ""
    return (
        f"{invalid_erasure_scheme_reason(scheme) or f'{scheme.k}+{scheme.m} needs {scheme.disks} disks{spread}'}; {can}"
    )


def _format_scheme_ranges(schemes: Sequence[ErasureCoded]) -> str:
    """Format schemes as ranges, for example `2+1, 2+2 to 4+2, 3+3`."""
    ranges = []
    for m in sorted({scheme.m for scheme in schemes}):
        ks = [scheme.k for scheme in schemes if scheme.m == m]
        ranges.append(" to ".join(f"{k}+{m}" for k in sorted({min(ks), max(ks)})))
    return ", ".join(ranges)
