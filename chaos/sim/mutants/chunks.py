"""Mutants of the rules that protect chunks: see `chaos.sim.mutants`. The simulator of the data path must find them."""

from functools import partial
from typing import Any

import msgspec

from api.core.data.pending_chunks import PendingChunks
from api.steward.repair import replica_plan
from api.steward.repair.repair import Repair
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_chunks import simulate
from chunkd.store.seen_revisions import Name, Seen
from cluster.placement import Placement
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.model import Replicated
from metaraft.protocol.zones import Zones
from metaraft.state import chunks, references

OPERATIONS = 3000
"""Per seed."""

_chunk_mutant = partial(mutant, simulator=partial(simulate, operations=OPERATIONS))


@_chunk_mutant("deletes what was acknowledged", Seen, "of", "garbage collection")
def _(*_: Any) -> int:
    """a daemon deletes a chunk although it was put or renewed after the horizon"""
    return -1


@_chunk_mutant("forgets at a restart", Seen, "of", "garbage collection")
def _(_: Any, self: Seen, name: Name) -> int:
    """a daemon that has restarted deletes before it has received the present revision"""
    return self._shard(name).of(name[1][:8])


@_chunk_mutant("accepts old acknowledgements", references, "_acknowledged", "garbage collection")
def _(original: Any, counters: Any, space: int, stored: StoredChunk) -> Any:
    """a commit counts acknowledgements below the horizon"""
    acks = tuple(msgspec.structs.replace(ack, seen=1 << 62) for ack in stored.acks)
    return original(counters, space, msgspec.structs.replace(stored, acks=acks))


@_chunk_mutant("commits again without renewal", PendingChunks, "put_again", "garbage collection")
async def _(_: Any, self: PendingChunks) -> None:
    """a writer whose acknowledgements were refused takes them for new ones"""
    info = await self._read_space(since=0.0)
    for chunk in self._chunks.values():
        chunk.acks = dict.fromkeys(chunk.acks, info.revision + 1)


@_chunk_mutant("drops holders of referenced chunks", chunks, "_is_garbage_since", "garbage collection")
def _(*_: Any) -> bool:
    """a disk is removed from a row although the chunk was stored there again"""
    return True


@_chunk_mutant("drops unverified surplus", Repair, "verify", "repair: a replica is dropped after a good one was found")
async def _(*_: Any) -> bool:
    """surplus replicas are dropped without verifying one of the others"""
    return True


_ZONES = "zones: a chunk survives the loss of any one"


def _drop_any(original: Any, counters: Any, space: int, _scheme: Any, chunk: Any, replica: Any) -> Any:
    return original(counters, space, Replicated(1), chunk, replica)


def _keep_first(_: Any, chunk: Any, holders: list[bytes], _zones: Zones) -> tuple[bytes, ...]:
    return tuple(holders[: chunk.scheme.disks])


_DROPS_ANY = (chunks, "_is_surplus", _drop_any)
_KEEPS_FIRST = (replica_plan, "_kept", _keep_first)


@_chunk_mutant("counts disks", Zones, "is_durable", _ZONES)
def _(_: Any, self: Zones, scheme: Any, holders: Any) -> bool:
    """the writer and the state machine accept a quorum of disks in one zone"""
    return bool(len(self.by_disk.keys() & holders) >= scheme.write_quorum)


@_chunk_mutant("commits by disks", references, "is_durable", _ZONES)
def _(*_: Any) -> bool:
    """a commit counts disks, although the zones have changed since the writer chose them"""
    return True


@_chunk_mutant("drops surplus by disks", replica_plan.DiskSet, "order", _ZONES, _KEEPS_FIRST, _DROPS_ANY)
def _(_: Any, self: replica_plan.DiskSet, chunk: Any, usable: Any) -> Any:
    """the steward and the state machine keep enough replicas, in whichever zones"""
    return [disk.disk_id for _, disk in Placement(self.places).scores(chunk.chunk_id, usable)]


@_chunk_mutant("drains into one zone", replica_plan, "_kept", _ZONES, _DROPS_ANY)
def _(*arguments: Any) -> Any:
    """a draining disk gives up the last replica outside a zone"""
    return _keep_first(*arguments)
