"""Mutants of the rules that protect chunks (see `chaos.sim.mutants`). The chunk simulator must find them."""

from functools import partial
from typing import Any

import msgspec

from api.core.data.pending_chunks import PendingChunks
from api.steward.repair import replica_plan
from api.steward.repair.repair import Repair
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_chunks import simulate
from chunkd.store.seen_revisions import ChunkName, SeenRevisions
from cluster.placement import Placement
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.model import Replicated
from metaraft.protocol.zones import Zones
from metaraft.state import chunks, references

OPERATIONS = 3000
"""The number of client operations in each seed."""

_chunk_mutant = partial(mutant, simulator=partial(simulate, operations=OPERATIONS))


@_chunk_mutant("deletes what was acknowledged", SeenRevisions, "upper_bound", "garbage collection")
def _(*_: Any) -> int:
    """a daemon deletes a chunk although it was put or renewed after the garbage collection horizon"""
    return -1


@_chunk_mutant("forgets at a restart", SeenRevisions, "upper_bound", "garbage collection")
def _(_: Any, self: SeenRevisions, name: ChunkName) -> int:
    """a restarted daemon deletes chunks before it has received the current revision"""
    return self._shard(name).upper_bound(name[1][:8])


@_chunk_mutant("accepts old acknowledgements", references, "_acknowledging_disks", "garbage collection")
def _(original: Any, counters: Any, space: int, stored: StoredChunk) -> Any:
    """a commit accepts acknowledgements that are older than the garbage collection horizon"""
    acks = tuple(msgspec.structs.replace(ack, seen=1 << 62) for ack in stored.acks)
    return original(counters, space, msgspec.structs.replace(stored, acks=acks))


@_chunk_mutant(
    "commits again without renewal", PendingChunks, "renew_chunks_after_refused_commit", "garbage collection"
)
async def _(_: Any, self: PendingChunks) -> None:
    """a writer whose acknowledgements were refused as too old resends them as new, without renewing the chunks"""
    info = await self._read_disks_and_revision(since=0.0)
    for chunk in self._chunks.values():
        chunk.acks = dict.fromkeys(chunk.acks, info.revision + 1)


@_chunk_mutant("drops holders of referenced chunks", chunks, "_is_garbage_before_horizon", "garbage collection")
def _(*_: Any) -> bool:
    """garbage collection removes a disk from a chunk's metadata although the chunk was stored on that disk again"""
    return True


@_chunk_mutant(
    "drops unverified surplus", Repair, "verify", "repair: a replica is dropped only after an intact one was verified"
)
async def _(*_: Any) -> bool:
    """surplus replicas are dropped without verifying any of the remaining replicas"""
    return True


_ZONES = "zones: a chunk survives the loss of any one zone"


def _is_surplus_ignoring_zones(original: Any, counters: Any, space: int, _scheme: Any, chunk: Any, replica: Any) -> Any:
    return original(counters, space, Replicated(1), chunk, replica)


def _keep_replicas_on_first_disks(_: Any, chunk: Any, holders: list[bytes], _zones: Zones) -> tuple[bytes, ...]:
    return tuple(holders[: chunk.scheme.disks])


_DROPS_ANY = (chunks, "_is_surplus_replica", _is_surplus_ignoring_zones)
_KEEPS_FIRST = (replica_plan, "_replicas_to_keep", _keep_replicas_on_first_disks)


@_chunk_mutant("counts disks", Zones, "is_durable", _ZONES)
def _(_: Any, self: Zones, scheme: Any, holders: Any) -> bool:
    """the writer and the state machine accept a write quorum whose disks are all in one zone"""
    return bool(len(self.by_disk.keys() & holders) >= scheme.write_quorum)


@_chunk_mutant("commits by disks", references, "is_durable", _ZONES)
def _(*_: Any) -> bool:
    """a commit counts only disks, although their zones have changed since the writer chose them"""
    return True


@_chunk_mutant("drops surplus by disks", replica_plan.DiskSet, "placement_order", _ZONES, _KEEPS_FIRST, _DROPS_ANY)
def _(_: Any, self: replica_plan.DiskSet, chunk: Any, usable: Any) -> Any:
    """the steward and the state machine keep enough replicas, but ignore their zones"""
    return [disk.disk_id for _, disk in Placement(self.placeable).scores(chunk.chunk_id, usable)]


@_chunk_mutant("drains into one zone", replica_plan, "_replicas_to_keep", _ZONES, _DROPS_ANY)
def _(*arguments: Any) -> Any:
    """a drain drops the last replica in a second zone, so that all replicas are in one zone"""
    return _keep_replicas_on_first_disks(*arguments)
