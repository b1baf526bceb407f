"""Simulated uploads that use the product's data path, but do not compute digests of their bodies.

The product's own code replicates, renews and commits the chunks. An upload may be slow, be abandoned, or be cancelled
at any step.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.data.buffers import SMALL_BYTES, BufferPool
from api.core.data.chunk_upload import ChunkUpload, HashedChunk, UploadResources
from api.core.data.late_acks import LateAckReporter, UnderReplicationReporter
from api.core.data.nodes import Nodes
from api.core.data.pending_chunks import PendingChunks
from api.core.data.receiver import ReceivedBody
from api.core.data.writer import StoredBody
from api.core.operations.commits import Commits
from api.runtime.http.digests import ContentDigests, ExpectedDigests
from chaos.sim.chunks.contents import CHUNK_BYTES
from chaos.sim.chunks.damage import DamageInjector
from chaos.sim.chunks.world import World
from cluster.memory import memory_budget
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.model import ChunkRef, Scheme

_PRINCIPAL = Principal("simulated", "root")
_DIGESTS = ContentDigests({"MD5": bytes(16), "BLAKE3": bytes(32)})
_EXPECTED = ExpectedDigests(algorithms=())


class Uploader:
    """Uploads chunks through the data path of one API process. `run` must be running during uploads."""

    def __init__(self, world: World, nodes: Nodes, meta: Metadata, damage: DamageInjector) -> None:
        self._world = world
        self._nodes = nodes
        self._damage = damage
        self._under_replicated_reports = UnderReplicationReporter(nodes, world.config)
        self._late_acks = LateAckReporter(meta, world.config, self._under_replicated_reports.add)
        self._buffers = BufferPool(world.config.limits, wait_s=memory_budget.memory_wait_s(world.config.timings))
        self._stragglers: dict[ChunkUpload, None] = {}
        self._commits = Commits(meta, trio.current_time, world.config.timings.metadata_deadline_s)
        self._shared: UploadResources | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the background tasks that continue after an upload has returned, until cancelled."""
        async with trio.open_nursery() as nursery:
            threads = trio.CapacityLimiter(1)  # unused, because no digests are computed
            reports = self._late_acks, self._under_replicated_reports
            self._shared = UploadResources(
                self._nodes, self._buffers, self._world.config, threads, threads, nursery, *reports, self._stragglers
            )
            nursery.start_soon(self._late_acks.run)
            nursery.start_soon(self._under_replicated_reports.run)
            task_status.started()

    async def upload[R](
        self, chunk_ids: Sequence[bytes], scheme: Scheme, build: Callable[[StoredBody], Command[R]]
    ) -> R | None:
        """Store chunks, commit the command that references them, and return its result.

        Return None if the simulated client disconnects before the commit.
        """
        world = self._world
        with self._damage.protect_upload(chunk_ids):
            async with self._store_pending_chunks(chunk_ids, scheme) as stored:
                if world.should_inject_fault(0.03):
                    return None
                call = self._commits.with_new_deadline(Call(_PRINCIPAL, trio.current_time(), ""))
                return await self._commits.commit_with_stored_chunks(stored, lambda: build(stored), call, None)

    @asynccontextmanager
    async def _store_pending_chunks(self, chunk_ids: Sequence[bytes], scheme: Scheme) -> AsyncIterator[StoredBody]:
        """Store chunks and keep them pending (protected from garbage collection until their commit) during the context,
        like `api.core.data.writer.Writer.store`."""
        assert self._shared is not None, "Uploader.run must be started before an upload"
        pending = PendingChunks(self._shared, scheme, space=1, trace_id="")
        renewal = trio.CancelScope()
        stored: StoredBody | None = None
        try:
            await pending.check_enough_disks()
            slow = self._world.should_inject_fault(0.02)
            # The uploads that skip this branch either need no renewal (which protects their chunks from garbage
            # collection), or simulate a stalled writer.
            if slow and self._world.chance(0.5):
                self._shared.nursery.start_soon(self._renew_pending_chunks, pending, renewal)
            await self._replicate_chunks(pending, chunk_ids, slow=slow)
            refs = tuple(ChunkRef(chunk_id, 0, CHUNK_BYTES, CHUNK_BYTES) for chunk_id in chunk_ids)
            received = ReceivedBody(CHUNK_BYTES * len(refs), _DIGESTS, None, refs)
            stored = StoredBody(received, _EXPECTED, scheme, pending)
            yield stored
        finally:
            renewal.cancel()
            if stored is None or not stored.is_committed:
                pending.abandon(is_refused=False)

    async def _renew_pending_chunks(self, pending: PendingChunks, scope: trio.CancelScope) -> None:
        with scope:
            await pending.keep_protected_from_gc()

    async def _replicate_chunks(self, pending: PendingChunks, chunk_ids: Sequence[bytes], *, slow: bool) -> None:
        for chunk_id in chunk_ids:
            buffer = await self._buffers.acquire(SMALL_BYTES)
            fragments = () if self._world.stripes is None else self._world.stripes.fragments[chunk_id]
            replication = pending.start_upload(HashedChunk(chunk_id, b"", buffer, CHUNK_BYTES, fragments))
            buffer.release()
            await replication.wait_stored()
            if slow:
                await self._world.clock.sleep(2 * self._world.config.timings.horizon_s * self._world.random.random())
