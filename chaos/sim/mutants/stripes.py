"""Mutants of the rules that protect erasure-coded stripes (see `chaos.sim.mutants`). The chunk simulator must find
them."""

from functools import partial
from typing import Any

import msgspec

from api.steward.repair import repair, stripe_plan
from chaos.sim.mutants.chunks import OPERATIONS
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_chunks import simulate
from metaraft.protocol.redundancy import match_fragments_to_disks
from metaraft.protocol.zones import Zones
from metaraft.query import dispatch
from metaraft.state import chunks

_stripe_mutant = partial(mutant, simulator=partial(simulate, operations=OPERATIONS, coded=True))

_ZONES = "zones: a stripe survives the loss of any one zone"


@_stripe_mutant("counts fragments", Zones, "worst_failure_domain_loss", _ZONES)
def _(original: Any, self: Zones, holders: Any) -> Any:
    """the writer and the state machine accept k + 1 fragments, regardless of their zones"""
    return original(self, holders)[0], sum(bool(self.by_disk.keys() & disks) for disks in holders) - 1


def _is_surplus_ignoring_zones(_: Any, _counters: Any, _space: int, _scheme: Any, chunk: Any, replica: Any) -> bool:
    return not chunk.garbage and replica.disk_id in chunk.holders and {*replica.kept} <= {*chunk.holders}


@_stripe_mutant(
    "drops doubled fragments",
    stripe_plan,
    "_fragments_to_keep",
    _ZONES,
    (chunks, "_is_surplus_replica", _is_surplus_ignoring_zones),
)
def _(_: Any, _scheme: Any, counting: Any, order: Any, _zones: Zones) -> Any:
    """the steward and the state machine keep one copy of each fragment, regardless of zones"""
    return [{disk_id} for _, disk_id in sorted(match_fragments_to_disks(counting, order).items())]


@_stripe_mutant(
    "drops unverified fragments",
    repair.Repair,
    "verify",
    "repair: a surplus fragment is dropped only if an intact one remains",
)
async def _(*_: Any) -> bool:
    """a surplus copy of a fragment is dropped without verifying the remaining copy"""
    return True


@_stripe_mutant("decodes nothing", repair, "decode_fragments", "repair: lost fragments are rebuilt")
async def _(*_: Any) -> Any:
    """the steward only copies existing fragments, and never rebuilds lost ones"""
    return {}


@_stripe_mutant("sweeps fragments", dispatch, "decode_chunk", "garbage collection")
def _(original: Any, row: bytes) -> Any:
    """the sweep for orphans ignores the metadata of fragments, and so deletes them"""
    chunk = original(row)
    return msgspec.structs.replace(chunk, holders=(), count=0) if chunk.stripe else chunk
