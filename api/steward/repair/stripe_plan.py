"""Plans which fragments of a stripe to create, and which to drop as surplus. Does no I/O.

`api.steward.repair.replica_plan` defines which disks count, and which are eligible. Rules:

* A stripe belongs on its first k+m eligible disks, its **home**. Any fragment may be on any of them, so a fragment that
  has a home disk to itself never moves.
* Each other fragment goes to a free home disk. It is copied if a disk has it, and otherwise decoded.
* If the stripe would then not survive the loss of a zone, fragments are **doubled**: disks get additional copies until
  it does. That needs more space than the scheme, so nearly full disks are excluded.
* Nothing is dropped before each fragment has a disk to itself. Then all other files are surplus, unless the stripe
  would not be durable without them.
"""

from collections.abc import Sequence, Set

from api.core.data.coding.placement import plan_fragment_puts
from api.steward.repair.located import LocatedChunk
from api.steward.repair.replica_plan import ChunkPlan, DiskSet, ReplicaPlan, plan_replicas
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy, match_fragments_to_disks
from metaraft.protocol.zones import Zones

type _StripeLayout = list[set[bytes]]
"""For each fragment of a stripe, the set of disks that store it."""


def plan_chunk_repair(
    one: LocatedChunk, disks: DiskSet, able: Set[bytes], nearly_full: Set[bytes] = frozenset()
) -> ChunkPlan:
    """Return the repair plan for a chunk, whether it is replicated or erasure-coded."""
    if one.chunk.fragments:
        return plan_stripe_repair(one.chunk, [found.there for found in one.files], disks, able, nearly_full)
    plan = plan_replicas(one.chunk, one.files[0].there, disks, able)
    return ChunkPlan(plan.lacking, (plan,))


def plan_stripe_repair(
    stripe: ListedChunk, there: Sequence[Set[bytes]], disks: DiskSet, able: Set[bytes], nearly_full: Set[bytes]
) -> ChunkPlan:
    """Return the repair plan for an erasure-coded stripe. `there` has the disks that store each fragment, and `able`
    the disks that can accept another fragment."""
    scheme = stripe.scheme
    assert isinstance(scheme, ErasureCoded), "only erasure-coded chunks have fragments"
    counting = [set(some & disks.zones.by_disk.keys() - disks.absent) for some in there]
    found = chunk_redundancy(scheme, counting)
    if found.state == "lost":
        return ChunkPlan(found.lacking, tuple(ReplicaPlan() for _ in counting))
    holding = set[bytes]().union(*counting)
    order = disks.placement_order(stripe, holding | able)
    # Sort full disks first, so that they are assigned first: a full disk can only keep the fragment that it already
    # has.
    home = sorted(order[: scheme.disks], key=able.__contains__)
    layout = _assign_fragments_to_preferred_disks(stripe, counting, home, able)
    if not disks.zones.is_stored_durably(scheme, layout):
        with_free_space = [disk_id for disk_id in order if disk_id in able and disk_id not in nearly_full]
        for index, disk_id in plan_fragment_puts(disks.zones, scheme, layout, with_free_space) or ():
            layout[index].add(disk_id)
    if found.lacking or layout != counting:
        new = [tuple(sorted(after - before)) for before, after in zip(counting, layout, strict=True)]
        plans = (ReplicaPlan(int(not now), len(targets), targets) for now, targets in zip(counting, new, strict=True))
        return ChunkPlan(found.lacking, tuple(plans))
    others = sorted(holding.difference(home), key=lambda disk_id: (disk_id in disks.draining, disk_id))
    kept = _fragments_to_keep(scheme, counting, [*home, *others], disks.zones)
    if kept is None:
        return ChunkPlan(0, tuple(ReplicaPlan() for _ in counting))
    # A metadata row may also list a disk whose file is lost or in quarantine. Disks that count as absent (down for a
    # long time) stay listed in the row.
    held = [{*file.holders, *has} - (has & disks.absent) for file, has in zip(stripe.fragments, there, strict=True)]
    pairs = zip(held, kept, strict=True)
    return ChunkPlan(
        0, tuple(ReplicaPlan(surplus=(*sorted(now - keep),), kept=(*sorted(keep),)) for now, keep in pairs)
    )


def _assign_fragments_to_preferred_disks(
    stripe: ListedChunk, counting: _StripeLayout, home: Sequence[bytes], able: Set[bytes]
) -> _StripeLayout:
    """Return the disks of each fragment after assigning fragments to the free disks among those on which the stripe
    belongs (`home`). Fragments that no disk has are assigned first.

    A disk that has lost a fragment gets the same fragment again, which replaces the corrupt file in its quarantine.
    """
    own = match_fragments_to_disks(counting, home)
    free = [disk_id for disk_id in home if disk_id not in own.values() and disk_id in able]
    left = sorted((index for index in range(len(counting)) if index not in own), key=lambda index: len(counting[index]))
    del left[len(free) :]
    layout = [set(some) for some in counting]
    for index in sorted(left, key=lambda index: {*free}.isdisjoint(stripe.fragments[index].holders)):
        target = next((disk_id for disk_id in free if disk_id in stripe.fragments[index].holders), free[0])
        free.remove(target)
        layout[index].add(target)
    return layout


def _fragments_to_keep(
    scheme: ErasureCoded, counting: _StripeLayout, order: Sequence[bytes], zones: Zones
) -> _StripeLayout | None:
    """Choose the files to keep: one copy of each fragment, on the earliest disks of `order`, plus the copies that
    durability needs. Return None if the stripe is not durable even with all its files."""
    if not zones.is_stored_durably(scheme, counting):
        return None
    own, kept = match_fragments_to_disks(counting, order), [set(some) for some in counting]
    for disk_id in reversed(order):
        for index, some in enumerate(kept):
            if disk_id in some and own[index] != disk_id:
                some.remove(disk_id)
                if not zones.is_stored_durably(scheme, kept):
                    some.add(disk_id)
    return kept
