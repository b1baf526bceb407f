"""A small cluster for garbage collection scenarios: simulated chunk daemons, the real steward and state machine, and a
writer that takes no time."""

from collections.abc import Awaitable, Callable, Sequence
from typing import cast

import msgspec
import trio

from api.steward.process import run_maintenance_workers
from chaos.sim.chunks.client import SimulatedClient
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.daemon import Daemon, Disk
from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.world import Process, World, node_config
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import build_outcome, run_seed
from cluster.feature_level import LEVEL
from cluster.limits import Timings
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.model import DEFAULT_SPACE, ChunkRef, Part, Parts, Replicated
from metaraft.protocol.results import Failed, GarbageMarked, Result

BUCKET = "b"


class _MarkedChunkCountingMetadata(SimulatedMetadata):
    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        if isinstance(result := super().apply(command, envelope), GarbageMarked):
            self._world.counts["marked chunks"] += len(result.chunks)
        return result


class GarbageCollectionCluster:
    """A small simulated cluster in which a garbage collection scenario runs.

    `delete_call_s` has the time that each daemon needs for a delete call. The default is one operation of a spinning
    disk, as for chunks in a pack. `list_call_s` is the time that every daemon needs to list its chunks.
    """

    def __init__(self, seed: int, disks: int, horizon_s: float, transcript: Transcript | None = None) -> None:
        self.world = world = World(seed, transcript or Transcript(), VirtualClock())
        self.state = _MarkedChunkCountingMetadata(world, lambda _keys, _command: None)
        self.scheme = Replicated(disks)
        self.steward = Process(world, "steward")
        self.daemons: list[Daemon] = []
        for number in range(disks):
            disk = Disk(world.random.randbytes(16))
            self.daemons.append(
                Daemon(node_config(number, disk.disk_id, f"host{number}"), disk, self._count_deleted_replica)
            )
        self.delete_call_s = dict.fromkeys(self.daemons, 1 / 150)
        self.list_call_s = 0.0
        configured = tuple(daemon.node for daemon in self.daemons)
        world.config = msgspec.structs.replace(world.config, chunkd=configured, timings=Timings(horizon_s=horizon_s))

    def run_scenario(self, scenario: Callable[[GarbageCollectionCluster], Awaitable[None]]) -> Outcome:
        """Run a scenario while the steward runs, and return the outcome."""
        site = self

        class Client(SimulatedClient):
            async def delete(
                self, ids: Sequence[bytes], horizon: int, *, deadline: float, trace_id: str = "", space: int = 1
            ) -> list[bool]:
                await trio.sleep(site.delete_call_s[self._daemon] if ids else 0)
                return await super().delete(ids, horizon, deadline=deadline)

            async def list(
                self, after: bytes = b"", limit: int = 1000, *, deadline: float, trace_id: str = "", space: int = 1
            ) -> tuple[tuple[bytes, ...], bool]:
                await trio.sleep(site.list_call_s)
                return await super().list(after, limit, deadline=deadline)

        async def main(nursery: trio.Nursery) -> None:
            meta = MetadataClient(self.world, self.steward, self.state)
            self.nodes = Client.connect_to_all_daemons(
                self.world, self.steward, {one.name: one for one in self.daemons}, meta
            )
            await nursery.start(self.nodes.run)
            await self.nodes.wait_until_disks_registered()
            self.commit(CreateBucket(BUCKET, "owner", self.scheme))
            nursery.start_soon(run_maintenance_workers, self.world.config, self.steward.name, meta, self.nodes)
            await scenario(self)

        run_seed(self.world, main)
        return build_outcome(self.world, len(self.daemons), "disks")

    def commit[R](self, command: Command[R]) -> R:
        """Apply a command immediately, assert that it succeeds, and return its result."""
        known, key = cast(AnyCommand, command), self.world.random.randbytes(16)
        envelope = Envelope(version=LEVEL, space=DEFAULT_SPACE, key=key, not_after_ms=self.world.now_ms, command=known)
        result = self.state.apply(known, msgspec.msgpack.encode(envelope))
        assert not isinstance(result, Failed), result
        return cast(R, result)

    def store_chunk(self, chunk_id: bytes, daemons: Sequence[Daemon]) -> StoredChunk:
        """Store a chunk on these daemons, and return their acknowledgements."""
        seen = self.state.revision()
        for daemon in daemons:
            daemon.put(chunk_id, seen, daemon.disk.disk_id)
        self.world.counts["puts"] += len(daemons)
        return StoredChunk(chunk_id, 1, tuple(Ack(daemon.disk.disk_id, seen) for daemon in daemons))

    def put_object(self, key: str, ids: Sequence[bytes]) -> None:
        """Store an object of these chunks on all disks."""
        body = Parts((Part(len(ids), bytes(16), tuple(ChunkRef(one, 0, 1, 1) for one in ids), self.scheme),))
        chunks = tuple(self.store_chunk(chunk_id, self.daemons) for chunk_id in ids)
        self.commit(PutObject(BUCKET, 1, key, len(ids), "", "", body, chunks=chunks))

    def require(self, condition: object, invariant: str, message: str) -> None:
        """Stop the run with a violation of `invariant` unless `condition` is true. `message` is the message of the
        violation."""
        if not condition:
            self.world.fail(invariant, message)

    def _count_deleted_replica(self, _disk: Disk, _chunk_id: bytes) -> None:
        self.world.counts["deleted replicas"] += 1
