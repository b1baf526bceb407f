"""Replicates one chunk: sends it to N disks, W of which must store it.

Another disk replaces one that fails (`api.data.write_targets`). The chunk is stored once the disks that have fsynced it
in this request make it durable: they are W, and survive the loss of a zone (`metaraft.protocol.zones`). Replicas that
are still in flight at that point are stragglers. Stragglers hold the chunk's buffer, so they are dropped when an upload
waits for memory. A committed chunk that ends with fewer than N replicas, or with replicas that share a zone, is
reported to the steward.
"""

import math
from dataclasses import dataclass

import trio

from api.data.buffers import Buffer, BufferPool
from api.data.late_acks import LateAcks, ShortReports
from api.data.nodes import Nodes
from api.data.write_targets import next_target, refusal
from api.http.records import record
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import TrilithError, Unavailable
from cluster.log import get_logger
from cluster.placement import cached_at
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.model import Replicated, SpaceInfo
from metaraft.protocol.zones import Zones

_log = get_logger("writer")


@dataclass(frozen=True, slots=True)
class Resources:
    """What all uploads of a process share.

    `threads` limits the threads that compute chunk ids. `digesting` limits those that compute digests; it leaves a core
    for chunk ids and for receiving, because the disks wait for both. `stragglers` has the stored chunks with replicas
    still in flight, oldest first.
    """

    nodes: Nodes
    buffers: BufferPool
    config: Config
    threads: trio.CapacityLimiter
    digesting: trio.CapacityLimiter
    nursery: trio.Nursery
    late_acks: LateAcks
    short: ShortReports
    stragglers: "dict[ChunkUpload, None]"


@record
class NamedChunk:
    """A chunk's id, hash list and bytes."""

    chunk_id: bytes
    hashes: bytes
    buffer: Buffer
    size: int


class ChunkUpload:
    """The upload of one chunk to its disks, under the revision and with the disks of `info`.

    `acks` maps disk id to the `seen` that the replica was stored under. The tasks run in the nursery that all uploads
    share, and hold the buffer.
    """

    def __init__(
        self, shared: Resources, chunk: NamedChunk, scheme: Replicated, info: SpaceInfo, *, space: int, trace_id: str
    ) -> None:
        self.chunk_id = chunk.chunk_id
        self.acks: dict[bytes, int] = {}
        self._size = chunk.size
        self._shared = shared
        self._chunk: NamedChunk | None = chunk
        self._scheme = scheme
        self._zones = Zones.of(info.disks)
        self._order = {node.disk_id: node for node in shared.nodes.for_put(chunk.chunk_id, info)}
        self._failing = {disk_id for disk_id, node in self._order.items() if shared.nodes.is_failing(node)}
        self._cached_at: bytes | None = None
        self._seen = info.revision
        self._space = space
        self._deadline = trio.current_time() + shared.config.timings.request_deadline_s
        self._trace_id = trace_id
        self._running: dict[bytes, trio.CancelScope] = {}
        self._errors: list[str] = []
        self._full: list[bytes] = []
        self._fastest_s = math.inf
        self._decided = trio.Event()
        self._failure: Unavailable | None = None
        self._in_commit: frozenset[bytes] = frozenset()
        self._committed = False

    def start(self) -> None:
        """Send the chunk to N disks. Keeps the buffer until all transfers have ended."""
        assert self._chunk is not None
        self._chunk.buffer.keep()
        self._proceed()
        self._cached_at = cached_at(self.chunk_id, self._size, self._running)

    async def wait_stored(self) -> None:
        """Wait until the chunk is durable. Raises Unavailable (NoSpace, TooFewDisks) once that is impossible."""
        await self._decided.wait()
        if self._failure is not None:
            raise self._failure

    @property
    def is_straggling(self) -> bool:
        """Whether the outcome is decided while further replicas are still in flight."""
        return self._decided.is_set() and bool(self._running)

    def drop(self) -> None:
        """Cancel the transfers in flight, and start no others."""
        self._order.clear()
        for scope in self._running.values():
            scope.cancel()

    def for_commit(self) -> StoredChunk:
        """The chunk with all acknowledgements so far."""
        self._in_commit = frozenset(self.acks)
        return self._stored(*self.acks)

    def committed(self) -> None:
        """Note that the last `for_commit()` is committed. All later acknowledgements are reported as late ones."""
        self._committed = True
        for disk_id in self.acks.keys() - self._in_commit:
            self._shared.late_acks.add(self._scheme, self._stored(disk_id))
        self._maybe_report_short()

    def abandon(self, *, is_refused: bool) -> None:
        """Cancel the transfers, because the upload has failed.

        Unless the upload was refused, its commit may still have taken effect. The chunk is then reported if that commit
        had fewer than N acknowledgements.
        """
        self.drop()
        if not is_refused and 0 < len(self._in_commit) < self._scheme.n:
            self._shared.short.add(self.chunk_id)

    def _maybe_report_short(self) -> None:
        if not self._committed or self._running:
            return
        if len(self.acks) < self._scheme.n or self._zones.is_crowded(self._scheme, self.acks):
            self._shared.short.add(self.chunk_id)

    def _stored(self, *disk_ids: bytes) -> StoredChunk:
        acks = tuple(Ack(disk_id=disk_id, seen=self.acks[disk_id]) for disk_id in disk_ids)
        return StoredChunk(chunk_id=self.chunk_id, size=self._size, acks=acks)

    def _proceed(self) -> None:
        """Start missing replicas, decide the outcome if possible, and release the buffer when no transfer runs."""
        chosen = [*self.acks, *self._running]
        while len(chosen) < self._scheme.n and self._order:
            node = self._order.pop(next_target(self._zones, self._scheme, chosen, [*self._order], self._failing))
            chosen.append(node.disk_id)
            self._running[node.disk_id] = scope = trio.CancelScope()
            self._shared.nursery.start_soon(self._put, node, scope)
        if not self._decided.is_set():
            if self._zones.is_durable(self._scheme, self.acks):
                self._decided.set()
                if self._shared.buffers.waiting:
                    self.drop()
                else:
                    self._shared.stragglers[self] = None
            elif not self._zones.is_durable(self._scheme, chosen):
                self._failure = self._too_few(chosen)
                self._decided.set()
                self.drop()
        if not self._running and self._chunk is not None:
            self._chunk.buffer.release()
            self._chunk = None
            self._shared.stragglers.pop(self, None)

    def _too_few(self, chosen: list[bytes]) -> Unavailable:
        reasons = "; ".join(self._errors) or "no other disk is up"
        if len(chosen) < self._scheme.write_quorum:
            text = f"a chunk is stored on {len(self.acks)} of the {self._scheme.write_quorum} disks it needs"
        else:
            text = f"a chunk needs disks in more than one zone, and only zone {self._zones.by_disk[chosen[0]]} takes it"
        return refusal(f"{text}: {reasons}", with_space=self._zones.is_durable(self._scheme, chosen + self._full))

    async def _put(self, node: ChunkClient, scope: trio.CancelScope) -> None:
        assert self._chunk is not None
        chunk = self._chunk
        acked = failed = False  # both stay false if the put is cancelled
        began = trio.current_time()
        try:
            with scope:
                acked = await self._try_put(node, chunk)
                failed = not acked
        finally:
            del self._running[node.disk_id]
            if not failed:
                self._time_put(node, trio.current_time() - began, acked=acked)
            if acked:
                self.acks[node.disk_id] = self._seen
            elif not failed:
                self._order.clear()
            if not acked and node.on_this_host:
                chunk.buffer.keep_contents()  # the daemon may still read the shared memory
            self._proceed()
            self._maybe_report_short()
        if acked and self._committed:
            self._shared.late_acks.add(self._scheme, self._stored(node.disk_id))

    def _time_put(self, node: ChunkClient, took_s: float, *, acked: bool) -> None:
        """Report the duration of a put for the detection of slow disks, if the chunk has other puts to compare."""
        if acked:
            self._fastest_s = min(self._fastest_s, took_s)
        if self._scheme.n > 1:
            self._shared.nodes.note_put(node, took_s, self._fastest_s, complete=acked)

    async def _try_put(self, node: ChunkClient, chunk: NamedChunk) -> bool:
        """Whether the node has made the chunk durable; errors are noted."""
        try:
            await node.put(
                chunk.chunk_id,
                chunk.hashes,
                chunk.buffer.view[: chunk.size],
                seen=self._seen,
                deadline=self._deadline,
                trace_id=self._trace_id,
                space=self._space,
                file=chunk.buffer.file if node.on_this_host else None,
                cached=self._cached_at in (None, node.disk_id),
            )
        except TrilithError as error:
            self._shared.nodes.back_off(node)
            self._errors.append(f"{node.name}: {error.code}: {error.message}")
            if error.code == "DiskFull":
                self._full.append(node.disk_id)
            _log.warning(
                "put_failed", node=node.name, chunk=chunk.chunk_id.hex(), code=error.code, reason=error.message
            )
            return False
        except Exception as error:  # noqa: BLE001 - a bug that one replica meets must not end all requests of the process
            self._errors.append(f"{node.name}: {type(error).__name__}")
            _log.error("put_failed", node=node.name, chunk=chunk.chunk_id.hex(), exc_info=error)
            return False
        return True
