"""The base class for storing one chunk on its disks. The subclasses `ReplicaUpload` and `StripeUpload` choose the
disks.

A chunk is stored as several files, which are its replicas or its fragments. If a disk fails, another disk takes its
file. The chunk counts as stored once the files that were fsynced in this request make it durable
(`metaraft.protocol.zones`). Files that are still in flight at that point are stragglers. Stragglers hold the chunk's
buffer, so they are cancelled soon if an upload is waiting for memory. A committed chunk with missing or misplaced files
is reported to the steward.

A disk whose put has timed out may only be spinning up. It is tried again until the chunk is durable, for as long as
`Nodes.may_wait_for_drive` allows.

In a cluster with two zones, the files in one zone can make a chunk durable. The upload still waits for its files in the
other zone, unless their disks are failing or do not respond for `DOWN_S`.

A small file, or a file for a daemon on this host, is sent with a callback-based call instead of a task. The call for a
small file has its own copy of the bytes, so it is never cancelled.
"""

import abc
from collections.abc import Collection, Iterable, Sequence
from contextvars import copy_context
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

import msgspec
import trio

from api.core.data.buffers import Buffer, BufferPool
from api.core.data.chunks_in_use import SpaceWaits
from api.core.data.coding.fragments import Fragment
from api.core.data.late_acks import LateAckReporter, UnderReplicationReporter
from api.core.data.nodes import STALL_RETRY_S, TIMEOUT_CODES, Nodes
from api.core.data.spool import SpoolFolder
from api.core.data.write_targets import write_refused_error
from chunkd.protocol.client import ChunkClient, ChunkToPut
from chunkd.protocol.failure_detector import DOWN_S
from chunkd.protocol.messages import CALL_BYTES_MAX
from cluster.config import Config
from cluster.errors import TrilithError, Unavailable
from cluster.log import get_logger
from cluster.rpc.client import FILE_NOT_TAKEN, Call
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.model import Scheme, SpaceInfo
from metaraft.protocol.zones import Zones

SPARE_DISKS = 10
"""The number of extra candidate disks for a chunk. The number of candidates is twice the number of the chunk's replicas
or fragments, plus this number."""

STRAGGLER_S = 0.5
"""How long the remaining replica or fragment transfers of a chunk that is already durable may run while memory is
scarce. After that they are cancelled, and each cancelled transfer causes a repair."""

_log = get_logger("writer")


@dataclass(frozen=True, slots=True)
class UploadResources:
    """The resources that all uploads of a process share.

    * `threads` limits the threads that compute chunk ids and parity.
    * `digesting` limits the threads that compute digests. It leaves one core for chunk ids and for receiving, because
      the disks wait for both.
    * `stragglers` contains the durable chunks that still have files in flight, oldest first.
    * `small_uploads` contains the uploads of a single small chunk, from the arrival of their bytes until their commit.
      So a stalled client does not count.
    * `large_uploads` contains the uploads that have outgrown their first buffer, until their commit but for at most
      about a second.

    The chunk daemons use the numbers of small and large uploads to group their writes (`chunkd.put_groups`).
    """

    nodes: Nodes
    buffers: BufferPool
    config: Config
    threads: trio.CapacityLimiter
    digesting: trio.CapacityLimiter
    nursery: trio.Nursery
    late_acks: LateAckReporter
    repair_reports: UnderReplicationReporter
    stragglers: dict[ChunkUpload, None]
    small_uploads: set[object] = field(default_factory=set)
    large_uploads: set[object] = field(default_factory=set)
    space_waits: SpaceWaits | None = None
    spools: SpoolFolder | None = None


class HashedChunk(msgspec.Struct, frozen=True):
    """A chunk that is ready to store, with its id, its block hashes and its bytes. For erasure coding,
    `PendingChunks.store` adds the `fragments`.

    If `cached` is false, all replicas of a large chunk and all fragments are written bypassing the page cache. For
    `fingerprints`, see `chunkd.protocol.fingerprints`.
    """

    chunk_id: bytes
    hashes: bytes
    buffer: Buffer
    size: int
    fragments: Sequence[Fragment] = ()
    cached: bool = True
    fingerprints: bytes = b""


class DiskPut(NamedTuple):
    """The write of one replica or fragment to one disk. `number` is the index of the fragment, or 0 for a replica."""

    number: int
    disk_id: bytes


class ChunkUpload(abc.ABC):
    """The upload of one chunk to its disks. `info` provides the metadata revision and the list of disks.

    `files` contains the id and the size of each distinct file to store (the replica, or each fragment). `acks` maps
    each put that a disk has acknowledged to the metadata revision (`seen`) that was sent with it. The transfers run in
    the nursery that all uploads share, and hold the chunk's buffer.
    """

    def __init__(
        self, shared: UploadResources, chunk: HashedChunk, scheme: Scheme, info: SpaceInfo, *, space: int, trace_id: str
    ) -> None:
        self.chunk_id = chunk.chunk_id
        self.files = [(one.fragment_id, one.size) for one in chunk.fragments] or [(chunk.chunk_id, chunk.size)]
        self.acks: dict[DiskPut, int] = {}
        self._size = chunk.size
        self._shared = shared
        self._chunk: HashedChunk | None = chunk
        self._scheme = scheme
        targets = shared.nodes.write_targets(info)
        self._zones, self._both_zones = targets.zones, targets.both_zones
        self._has_waited = False
        self._disks = disks = scheme.disks
        self._began = trio.current_time()
        best = shared.nodes.candidate_daemons_for_write(
            chunk.chunk_id, info, scheme.pool, 2 * disks + SPARE_DISKS, scheme.files_per_drive_max, self._began
        )
        self._usable = {node.disk_id: node for node in best}
        self._failing = shared.nodes.failing_disks([*self._usable][-1:], self._began)
        if self._failing:  # failing disks come last, so the others need a look only now
            self._failing = shared.nodes.failing_disks(self._usable, self._began)
        similar = shared.small_uploads if chunk.size <= CALL_BYTES_MAX else shared.large_uploads
        self._uploads_per_disk = len(similar) * disks // max(1, len(self._zones.by_disk))
        self._seen = info.revision
        self._space = space
        self._deadline = self._began + shared.config.timings.request_deadline_s
        self._trace_id = trace_id
        # The value is None for the put of a small replica or fragment, which cannot be cancelled.
        self._running: dict[DiskPut, trio.CancelScope | Call | None] = {}
        self._timed_out: set[bytes] = set()  # the disks that will be tried again
        self._errors: dict[str, str] = {}  # the last error of each daemon
        self._full: list[bytes] = []
        self._is_decided = False
        self._decided = trio.Event()
        self._durable_at = 0.0
        self._failure: Unavailable | None = None
        self._in_commit: frozenset[DiskPut] = frozenset()
        self._committed = False

    def start(self) -> None:
        """Start sending the chunk's replicas or fragments to their disks. Holds the buffer until all transfers have
        finished."""
        assert self._chunk is not None
        self._chunk.buffer.retain()
        self._advance_upload(self._began)

    async def wait_stored(self) -> None:
        """Wait until the chunk is durable. Raises Unavailable (NoSpace, TooFewDisks) as soon as it cannot become
        durable."""
        await self._decided.wait()
        if self._failure is not None:
            raise self._failure

    @property
    def has_leftover_transfers(self) -> bool:
        """Whether some transfers are still in flight although the chunk is already durable or has failed."""
        return self._is_decided and bool(self._running)

    def cancel_transfers(self) -> None:
        """Cancel the transfers in flight, and start no others."""
        self._cancel_transfers_at(-inf)

    def cancel_transfers_soon(self) -> None:
        """Start no more transfers, and cancel the running transfers soon.

        Transfers to failing disks are cancelled immediately. The others may run until `STRAGGLER_S` after the chunk
        became durable.
        """
        self._cancel_transfers_at(self._durable_at + STRAGGLER_S)

    def prepare_commit(self) -> StoredChunk:
        """Return the chunk with all acknowledgements so far, and remember that these acknowledgements are part of the
        commit."""
        self._in_commit = frozenset(self.acks)
        return self._to_stored_chunk()

    def mark_committed(self) -> None:
        """Record that the result of the last `prepare_commit()` has been committed. All later acknowledgements are
        reported to the metadata separately."""
        self._committed = True
        for put in self.acks.keys() - self._in_commit:
            self._report_late_ack(put)
        self._report_replication()

    def abandon(self, *, is_refused: bool) -> None:
        """Cancel the transfers because the upload has failed.

        Unless the upload was refused, its metadata commit may still have taken effect. In that case, the chunk is
        reported for repair if the commit lacked some of its replicas or fragments.
        """
        self.cancel_transfers()
        if not is_refused and self._in_commit and not self._is_fully_stored(self._in_commit):
            self._shared.repair_reports.add(self.files[0][0])

    # ---- implemented by each storage scheme

    @abc.abstractmethod
    def is_durable(self, zones: Zones, puts: Collection[DiskPut]) -> bool:
        """Return whether these puts make the chunk durable enough to acknowledge the write."""

    @abc.abstractmethod
    def describe_durability_shortfall(self, zones: Zones, puts: Collection[DiskPut]) -> str:
        """Describe how far these puts fall short of making the chunk durable, for example
        `1 of 2 required replicas`."""

    @abc.abstractmethod
    def _is_fully_stored(self, puts: Collection[DiskPut]) -> bool:
        """Return whether these puts store the chunk completely, so that the steward has nothing to repair."""

    @abc.abstractmethod
    def _additional_puts_to_start(self, chosen: list[DiskPut]) -> Iterable[DiskPut]:
        """Return the additional puts to start on the `_usable` disks. `chosen` lists the puts that are acknowledged or
        running."""

    @abc.abstractmethod
    def _explain_too_few_disks(self, chosen: list[DiskPut]) -> tuple[str, list[bytes]]:
        """Return the reason why the chunk cannot become durable, and the disks that have stored or could store one of
        its replicas or fragments."""

    @abc.abstractmethod
    def _file_for_put(self, chunk: HashedChunk, put: DiskPut) -> ChunkToPut:
        """Return the replica or fragment that a put writes."""

    @abc.abstractmethod
    def _record_put_duration(self, node: ChunkClient, began: float, *, acked: bool) -> None:
        """Record the duration of a put that has succeeded or was cancelled."""

    @abc.abstractmethod
    def _to_stored_chunk(self) -> StoredChunk:
        """Return the chunk and its disks' acknowledgements in the form that a metadata commit needs."""

    # ---- transfers of replicas and fragments to disks

    def _acks_for_file(self, number: int) -> tuple[Ack, ...]:
        return tuple([Ack(put.disk_id, seen) for put, seen in self.acks.items() if put.number == number])

    def _report_late_ack(self, put: DiskPut) -> None:
        late = StoredChunk(*self.files[put.number], (Ack(put.disk_id, self.acks[put]),))
        self._shared.late_acks.add(self._scheme, late)

    def _report_replication(self) -> None:
        """Report a committed chunk to the steward if it stays under-replicated."""
        repair_reports = self._shared.repair_reports
        if self._running:
            repair_reports.record_transfers_in_flight(self, self.files[0][0])
        else:
            repair_reports.record_transfers_finished(self)
            if not self._is_fully_stored(self.acks):
                repair_reports.add(self.files[0][0])

    def _advance_upload(self, now: float) -> None:
        """Start the missing transfers, and fail the upload if the chunk cannot become durable with them."""
        for put in self._additional_puts_to_start([*self.acks, *self._running]) if self._usable else ():
            self._start_put(self._usable[put.disk_id], put, now)
        chosen = [*self.acks, *self._running]
        if not (self._is_decided or self._timed_out or self.is_durable(self._zones, chosen)):
            text, disks = self._explain_too_few_disks(chosen)
            with_space = self._zones.is_durable(self._scheme, disks + self._full)
            reasons = "; ".join(map(": ".join, self._errors.items())) or "no other disk is up"
            self._failure = write_refused_error(f"{text}: {reasons}", is_for_lack_of_space=with_space)
            self._is_decided = True
            self._decided.set()
            self.cancel_transfers()
        self._check_outcome()

    def _check_outcome(self) -> None:
        """End the wait for the chunk if it is durable, and release the buffer if no transfer can need it."""
        if (
            self.acks
            and not self._is_decided
            and self.is_durable(self._zones, self.acks)
            and not (self._both_zones and self._should_wait_for_both_zones(self._both_zones))
        ):
            self._is_decided = True
            self._decided.set()
            self._timed_out.clear()
            if self._running:
                self._durable_at = trio.current_time()
                if self._shared.buffers.chunk_buffer_waiters:
                    self.cancel_transfers_soon()
                elif self._chunk is not None:
                    self._shared.stragglers[self] = None
        if not (self._running or self._timed_out):
            self._usable.clear()
        if not self._usable:
            self._maybe_release_buffer()

    def _should_wait_for_both_zones(self, both_zones: Zones) -> bool:
        """Return whether to wait for the running puts, because without them the chunk would not survive the loss of
        either zone of a two-zone cluster.

        Starts the timeout for that wait.
        """
        expected = [*self.acks, *(put for put in self._running if put.disk_id not in self._failing)]
        if self.is_durable(both_zones, self.acks) or not self.is_durable(both_zones, expected):
            return False
        if not (self._has_waited or self._shared.nursery.cancel_scope.cancel_called):
            self._has_waited = True
            self._shared.nursery.start_soon(self._time_out_wait_for_second_zone)
        return True

    async def _time_out_wait_for_second_zone(self) -> None:
        with trio.move_on_after(DOWN_S):
            await self._decided.wait()
            return
        for put in self._running:
            if node := self._usable.get(put.disk_id):
                self._shared.nodes.back_off_from_daemon(node)
        self._both_zones = None
        self._advance_upload(trio.current_time())

    async def _retry_when_drive_responds(self, node: ChunkClient) -> None:
        nodes = self._shared.nodes
        while True:
            await trio.sleep(STALL_RETRY_S)
            if node.disk_id not in self._timed_out or not nodes.may_wait_for_drive(node, self._began):
                break
            if not nodes.is_stalled(node):
                self._usable[node.disk_id] = node
                self._deadline = trio.current_time() + self._shared.config.timings.request_deadline_s
                break
        self._timed_out.discard(node.disk_id)
        if not self._is_decided:
            self._advance_upload(trio.current_time())

    def _cancel_transfers_at(self, healthy_at: float) -> None:
        """Start no more transfers. Cancel transfers to failing disks immediately, and the others at the time
        `healthy_at`."""
        self._usable.clear()
        self._timed_out = set()
        for put, transfer in self._running.items():
            deadline = -inf if put.disk_id in self._failing else healthy_at
            if isinstance(transfer, Call):
                transfer.shorten_deadline(deadline)
            elif transfer is not None:
                transfer.deadline = min(transfer.deadline, deadline)
        self._maybe_release_buffer()

    def _maybe_release_buffer(self) -> None:
        if not (self._usable or self._timed_out) and self._chunk is not None and set(self._running.values()) <= {None}:
            self._chunk.buffer.release()
            self._chunk = None
            self._shared.stragglers.pop(self, None)

    def _start_put(self, node: ChunkClient, put: DiskPut, began: float) -> None:
        assert self._chunk is not None
        new = self._file_for_put(self._chunk, put)
        # Copy the context variables, so that a retry on another disk counts towards the same caller's fair share of
        # resources.
        run = copy_context().run
        call = node.maybe_put_nowait(
            new,
            lambda error: run(self._on_put_call_finished, node, put, began, error),
            seen=self._seen,
            now=began,
            deadline=self._deadline,
            trace_id=self._trace_id,
            space=self._space,
            uploads=self._uploads_per_disk,
        )
        if call is None:
            self._start_put_task(node, new, put, began, inf)
        else:
            self._running[put] = call if self.files[put.number][1] > CALL_BYTES_MAX else None

    def _on_put_call_finished(self, node: ChunkClient, put: DiskPut, began: float, error: TrilithError | None) -> None:
        failed, call = error is not None, self._running[put]
        if error is not None:
            # The writer is shutting down and cannot start tasks.
            if is_stopping := self._shared.nursery.cancel_scope.cancel_called:
                self._usable.clear()
            if call is not None:
                assert self._chunk is not None, (
                    "the chunk's buffer was released while a call was still using its shared memory"
                )
                if error.code == FILE_NOT_TAKEN and not is_stopping:
                    new = msgspec.structs.replace(self._file_for_put(self._chunk, put), file=None)
                    self._start_put_task(node, new, put, began, inf if self._usable else call.deadline)
                    return
                # The chunk daemon may still be reading this buffer through shared memory.
                self._chunk.buffer.prevent_reuse()
                # If no usable disks remain, DeadlineExceeded only means that `_cancel_transfers_at` cancelled the call.
                failed = bool(self._usable) or error.code != "DeadlineExceeded"
            if failed:
                self._record_put_error(node, put, error)
        self._on_put_finished(node, put, began, acked=error is None, failed=failed)

    def _start_put_task(
        self, node: ChunkClient, new: ChunkToPut, put: DiskPut, began: float, cancelled_at: float
    ) -> None:
        self._running[put] = scope = trio.CancelScope(deadline=cancelled_at)
        self._shared.nursery.start_soon(self._put, node, new, put, began, scope)

    async def _put(
        self, node: ChunkClient, new: ChunkToPut, put: DiskPut, began: float, scope: trio.CancelScope
    ) -> None:
        acked = failed = False  # both stay false if the put is cancelled
        try:
            with scope:
                await node.put(
                    **msgspec.structs.asdict(new),
                    seen=self._seen,
                    deadline=self._deadline,
                    trace_id=self._trace_id,
                    space=self._space,
                    uploads=self._uploads_per_disk,
                )
                acked = True
        except Exception as error:  # noqa: BLE001 - a bug in a single put must not abort all requests of the process
            failed = True
            self._record_put_error(node, put, error)
        finally:
            if not acked and node.on_this_host and new.file is not None:
                assert self._chunk is not None, "the chunk's buffer was released while a put task was still running"
                # The chunk daemon may still be reading this buffer through shared memory.
                self._chunk.buffer.prevent_reuse()
            self._on_put_finished(node, put, began, acked=acked, failed=failed)

    def _on_put_finished(self, node: ChunkClient, put: DiskPut, began: float, *, acked: bool, failed: bool) -> None:
        del self._running[put]
        if failed:
            self._usable.pop(put.disk_id, None)
        else:
            self._record_put_duration(node, began, acked=acked)
        if acked:
            self.acks[put] = self._seen
        elif not failed:
            self._usable.clear()
        if acked and not (self._failing or self._errors):
            self._check_outcome()  # the same disks are chosen as before, so the plan stands
        else:
            self._advance_upload(trio.current_time())
        if self._committed:
            self._report_replication()
            if acked:
                self._report_late_ack(put)

    def _record_put_error(self, node: ChunkClient, put: DiskPut, error: Exception) -> None:
        name = self.files[put.number][0]
        if not isinstance(error, TrilithError):
            self._errors[node.name] = type(error).__name__
            _log.error("put_failed", node=node.name, chunk=name.hex(), exc_info=error)
            return
        self._shared.nodes.back_off_from_daemon(node)
        self._errors[node.name] = f"{error.code}: {error.message}"
        if error.code == "DiskFull":
            self._full.append(node.disk_id)
        elif (
            error.code in TIMEOUT_CODES
            and node.disk_id in self._usable
            and not (self._is_decided or self._shared.nursery.cancel_scope.cancel_called)
            and self._shared.nodes.may_wait_for_drive(node, self._began)
        ):
            self._timed_out.add(node.disk_id)
            self._shared.nursery.start_soon(self._retry_when_drive_responds, node)
        _log.warning("put_failed", node=node.name, chunk=name.hex(), code=error.code, reason=error.message)
