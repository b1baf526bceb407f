"""Invariants of erasure-coded stripes, in addition to `chaos.sim.chunks.invariants`. The checks are independent of the
product's code. A holder is a disk that stores a fragment.

* Each referenced stripe has k intact fragments.
* A stripe survives the loss of any zone when a client's command references it, and after a fragment has lost a holder
  that is still in use. With fewer than three zones, a stripe survives the loss of any disk.
* A fragment does not lose its last intact holder.
"""

from collections.abc import Iterable
from typing import override

from chaos.sim.chunks.contents import Stripes
from chaos.sim.chunks.invariants import InvariantChecker
from chaos.sim.chunks.world import World
from cluster.placement import rank_disks
from metaraft.protocol.model import Chunk
from metaraft.rows.lookups import decode_stripe
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import CHUNK_ID_BYTES, Kind, scheme_bytes


class StripeChecker(InvariantChecker):
    """The invariant checker for a cluster whose buckets all use the same erasure coding scheme, so that every chunk row
    describes a fragment."""

    def __init__(self, world: World, stripes: Stripes) -> None:
        super().__init__(world)
        self._stripes = stripes
        self._scheme = scheme_bytes(stripes.scheme)

    @override
    def is_chunk_readable(self, chunk_id: bytes) -> bool:
        return (
            sum(bool(self.disks_with_intact_replica(name)) for name in self._stripes.ids[chunk_id])
            >= self._stripes.scheme.k
        )

    @override
    def is_needed(self, disk_id: bytes, chunk_id: bytes) -> bool:
        """Return whether the product relies on this erasure-coded fragment, so that a fault must not destroy it.

        The check treats all fragments on the same disk as lost, because the entire disk may be destroyed.
        """
        rows = self._fragment_rows(self._stripes.stripe_of[chunk_id])
        others = self.registered.keys() - {disk_id}
        left = sum(
            not others.isdisjoint({*row.holders}.intersection(self.disks_with_intact_replica(name)))
            for name, row in rows.items()
        )
        return left < self._stripes.scheme.k and any(not row.garbage for row in rows.values())

    def _fragment_rows(self, stripe_id: bytes) -> dict[bytes, Chunk]:
        return {name: self.rows[name][self._scheme] for name in self._stripes.ids[stripe_id] if name in self.rows}

    @override
    def _check_chunk_durability(self, chunk_id: bytes, chunk: Chunk) -> None:
        if not self.disks_with_intact_replica(chunk_id) and not self.is_chunk_readable(chunk.stripe):
            self._world.fail("durability", f"too few intact fragments of stripe {chunk.stripe.hex()[:8]} are left")

    @override
    def _check_dropped_replicas(self, chunk_id: bytes, copies: int, before: Chunk, after: Chunk) -> None:
        good = self.registered.keys() & self.disks_with_intact_replica(chunk_id)
        if self.registered.keys() & {*before.holders}.difference(after.holders):
            if not good.isdisjoint(before.holders) and good.isdisjoint(after.holders):
                self._world.fail(
                    "holders",
                    f"fragment {chunk_id.hex()[:8]} was dropped from the last disk that stored it intact: {before}",
                )
            self._check_zones(chunk_id, after, "left")

    @override
    def _check_zones(self, chunk_id: bytes, chunk: Chunk, how: str) -> None:
        by_zone = len({disk.zone for disk in self.registered.values()}) >= 3
        zone_of = {disk_id: disk.zone if by_zone else disk.node for disk_id, disk in self.registered.items()}
        held = [
            {zone_of[one] for one in row.holders if one in zone_of}
            for row in self._fragment_rows(chunk.stripe).values()
        ]
        for zone in sorted({*zone_of.values()}):
            if sum(bool(zones - {zone}) for zones in held) < self._stripes.scheme.k:
                self._world.fail(
                    "zones",
                    f"stripe {chunk.stripe.hex()[:8]} was {how} in a layout that would not survive the loss of "
                    f"{zone}: {held}",
                )

    @override
    def _stored_reference_counts(self, rows: MemoryRows) -> dict[tuple[bytes, bytes], int]:
        stripes = {key[-CHUNK_ID_BYTES:]: decode_stripe(row) for key, row in rows.items() if key[0] == Kind.STRIPE}
        referenced = {(self._scheme, name): 1 for one in stripes.values() if one.count for name in one.fragments}
        if super()._stored_reference_counts(rows) != referenced:
            self._world.fail(
                "reference counts",
                "the set of referenced fragments does not match the fragments of the referenced stripes",
            )
        return {(self._scheme, chunk_id): stripe.count for chunk_id, stripe in stripes.items() if stripe.count}

    @override
    def _placement_disks(self, chunk_id: bytes, scheme: bytes) -> Iterable[bytes]:
        """Return the disk on which a fragment belongs: any of the disks that placement selects for its stripe, provided
        that no earlier fragment of the stripe uses it."""
        stripe_id = self._stripes.stripe_of[chunk_id]
        active = [disk for disk in self.registered.values() if disk.state == "active"]
        free = [disk.disk_id for disk in rank_disks(stripe_id, active)[: self._stripes.scheme.disks]]
        for name, row in self._fragment_rows(stripe_id).items():
            own = next((disk_id for disk_id in free if disk_id in row.holders), free[0])
            if name == chunk_id:
                return [own]
            free.remove(own)
        raise AssertionError("the fragment has no chunk row")
