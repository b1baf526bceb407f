"""The base class for storing one chunk on its disks. The subclasses `ReplicaUpload` and `StripeUpload` choose the
disks.

A chunk is stored as several files, which are its replicas or its fragments. If a disk fails, another disk takes its
file. The chunk counts as stored once the files that were fsynced in this request make it durable
(`metaraft.protocol.zones`). Files that are still in flight at that point are stragglers. Stragglers hold the chunk's
buffer, so they are cancelled soon if an upload is waiting for memory. A committed chunk with missing or misplaced files
is reported to the steward.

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
from weakref import WeakSet

import trio

from api.core.data.buffers import Buffer, BufferPool
from api.core.data.coding.fragments import Fragment
from api.core.data.late_acks import LateAcks, ShortReports
from api.core.data.nodes import Nodes
from api.core.data.write_targets import refusal
from api.runtime.http.records import record
from chunkd.protocol.client import ChunkClient, NewFile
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
"""The number of extra candidate disks for a chunk. The candidates are twice as many disks as the chunk has files, plus
this number."""

STRAGGLER_S = 0.5
"""How long the remaining replicas or fragments of a durable chunk may take while memory is scarce. Each cancelled
transfer causes a repair."""

_log = get_logger("writer")


@dataclass(frozen=True, slots=True)
class Resources:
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
    late_acks: LateAcks
    short: ShortReports
    stragglers: "dict[ChunkUpload, None]"
    small_uploads: WeakSet[object] = field(default_factory=WeakSet)
    large_uploads: WeakSet[object] = field(default_factory=WeakSet)


@record
class NamedChunk:
    """A chunk that is ready to store, with its id, its block hashes and its bytes. For erasure coding,
    `PendingChunks.store` adds the `fragments`.

    If `cached` is false, all replicas of a large chunk and all fragments are written bypassing the page cache.
    """

    chunk_id: bytes
    hashes: bytes
    buffer: Buffer
    size: int
    fragments: Sequence[Fragment] = ()
    cached: bool = True


class Put(NamedTuple):
    """The write of one replica or fragment to one disk. `number` is the index of the fragment, or 0 for a replica."""

    number: int
    disk_id: bytes


class ChunkUpload(abc.ABC):
    """The upload of one chunk to its disks. `info` provides the metadata revision and the list of disks.

    `files` contains the id and the size of each distinct file. `acks` maps each acknowledged put to the metadata
    revision (`seen`) that was sent with it. The transfers run in the nursery that all uploads share, and hold the
    chunk's buffer.
    """

    def __init__(
        self, shared: Resources, chunk: NamedChunk, scheme: Scheme, info: SpaceInfo, *, space: int, trace_id: str
    ) -> None:
        self.chunk_id = chunk.chunk_id
        self.files = [(one.fragment_id, one.size) for one in chunk.fragments] or [(chunk.chunk_id, chunk.size)]
        self.acks: dict[Put, int] = {}
        self._size = chunk.size
        self._shared = shared
        self._chunk: NamedChunk | None = chunk
        self._scheme = scheme
        targets = shared.nodes.targets(info)
        self._zones, self._both_zones = targets.zones, targets.both_zones
        self._has_waited = False
        best = shared.nodes.for_put(chunk.chunk_id, info, scheme.pool, 2 * scheme.disks + SPARE_DISKS, scheme.per_drive)
        self._usable = {node.disk_id: node for node in best}
        self._failing = shared.nodes.failing(self._usable)
        similar = shared.small_uploads if chunk.size <= CALL_BYTES_MAX else shared.large_uploads
        self._uploads_per_disk = len(similar) * scheme.disks // max(1, len(self._zones.by_disk))
        self._seen = info.revision
        self._space = space
        self._deadline = trio.current_time() + shared.config.timings.request_deadline_s
        self._trace_id = trace_id
        # None for a small file's call, which cannot be cancelled.
        self._running: dict[Put, trio.CancelScope | Call | None] = {}
        self._errors: list[str] = []
        self._full: list[bytes] = []
        self._decided = trio.Event()
        self._durable_at = 0.0
        self._failure: Unavailable | None = None
        self._in_commit: frozenset[Put] = frozenset()
        self._committed = False

    def start(self) -> None:
        """Start sending the chunk's replicas or fragments to their disks. Holds the buffer until all transfers have
        finished."""
        assert self._chunk is not None
        self._chunk.buffer.keep()
        self._proceed()

    async def wait_stored(self) -> None:
        """Wait until the chunk is durable. Raises Unavailable (NoSpace, TooFewDisks) as soon as it cannot become
        durable."""
        await self._decided.wait()
        if self._failure is not None:
            raise self._failure

    @property
    def is_straggling(self) -> bool:
        """Whether some transfers are still in flight although the chunk is already durable or has failed."""
        return self._decided.is_set() and bool(self._running)

    def drop(self) -> None:
        """Cancel the transfers in flight, and start no others."""
        self._end_by(-inf)

    def hurry(self) -> None:
        """Start no more transfers, and cancel the running transfers soon.

        Transfers to failing disks are cancelled immediately. The others may run until `STRAGGLER_S` after the chunk
        became durable.
        """
        self._end_by(self._durable_at + STRAGGLER_S)

    def for_commit(self) -> StoredChunk:
        """Return the chunk with all acknowledgements so far, and remember that these acknowledgements are part of the
        commit."""
        self._in_commit = frozenset(self.acks)
        return self._stored()

    def committed(self) -> None:
        """Record that the result of the last `for_commit()` has been committed. All later acknowledgements are reported
        to the metadata separately."""
        self._committed = True
        for put in self.acks.keys() - self._in_commit:
            self._report_late(put)
        self._maybe_report_short()

    def abandon(self, *, is_refused: bool) -> None:
        """Cancel the transfers because the upload has failed.

        Unless the upload was refused, its commit may still have taken effect. In that case, the chunk is reported for
        repair if the commit lacked some of its files.
        """
        self.drop()
        if not is_refused and self._in_commit and not self._is_whole(self._in_commit):
            self._shared.short.add(self.files[0][0])

    # ---- implemented by each storage scheme

    @abc.abstractmethod
    def is_durable(self, zones: Zones, puts: Collection[Put]) -> bool:
        """Return whether these puts make the chunk durable enough to acknowledge the write."""

    @abc.abstractmethod
    def lack(self, zones: Zones, puts: Collection[Put]) -> str:
        """Describe how far these puts fall short of making the chunk durable, for example
        `1 of 2 required replicas`."""

    @abc.abstractmethod
    def _is_whole(self, puts: Collection[Put]) -> bool:
        """Return whether these puts store the chunk completely, so that the steward has nothing to repair."""

    @abc.abstractmethod
    def _further(self, chosen: list[Put]) -> Iterable[Put]:
        """Return the additional puts to start on the `_usable` disks. `chosen` lists the puts that are acknowledged or
        running."""

    @abc.abstractmethod
    def _too_few(self, chosen: list[Put]) -> tuple[str, list[bytes]]:
        """Return the reason why the chunk cannot become durable, and the disks that have stored or could store one of
        its files."""

    @abc.abstractmethod
    def _file(self, chunk: NamedChunk, put: Put) -> NewFile:
        """Return the replica or fragment that a put writes."""

    @abc.abstractmethod
    def _note_put(self, node: ChunkClient, took_s: float, *, acked: bool) -> None:
        """Record the duration of a put that has succeeded or was cancelled."""

    @abc.abstractmethod
    def _stored(self) -> StoredChunk:
        """Return the chunk and its acknowledgements in the form that a commit needs."""

    # ---- transfers

    def _acks_of(self, number: int) -> tuple[Ack, ...]:
        return tuple(Ack(put.disk_id, seen) for put, seen in self.acks.items() if put.number == number)

    def _report_late(self, put: Put) -> None:
        late = StoredChunk(*self.files[put.number], (Ack(put.disk_id, self.acks[put]),))
        self._shared.late_acks.add(self._scheme, late)

    def _maybe_report_short(self) -> None:
        short = self._shared.short
        if self._committed and self._running:
            short.note_sending(self, self.files[0][0])
        elif self._committed:
            short.note_sent(self)
            if not self._is_whole(self.acks):
                short.add(self.files[0][0])

    def _proceed(self) -> None:
        """Start the missing transfers, decide the outcome if possible, and release the buffer if no transfer is
        running."""
        for put in self._further([*self.acks, *self._running]) if self._usable else ():
            self._start_put(self._usable[put.disk_id], put)
        if not self._decided.is_set():
            if self.is_durable(self._zones, self.acks) and not (self._both_zones and self._awaits(self._both_zones)):
                self._decided.set()
                self._durable_at = trio.current_time()
                if self._shared.buffers.waiting:
                    self.hurry()
                elif self._chunk is not None:
                    self._shared.stragglers[self] = None
            elif not self.is_durable(self._zones, chosen := [*self.acks, *self._running]):
                text, disks = self._too_few(chosen)
                with_space = self._zones.is_durable(self._scheme, disks + self._full)
                reasons = "; ".join(self._errors) or "no other disk is up"
                self._failure = refusal(f"{text}: {reasons}", with_space=with_space)
                self._decided.set()
                self.drop()
        if not self._running:
            self._usable.clear()
        self._maybe_release()

    def _awaits(self, both_zones: Zones) -> bool:
        """Return whether to wait for the running puts, because the chunk needs them to survive the loss of either zone.

        Starts the timeout for that wait.
        """
        expected = [*self.acks, *(put for put in self._running if put.disk_id not in self._failing)]
        if self.is_durable(both_zones, self.acks) or not self.is_durable(both_zones, expected):
            return False
        if not (self._has_waited or self._shared.nursery.cancel_scope.cancel_called):
            self._has_waited = True
            self._shared.nursery.start_soon(self._limit_wait)
        return True

    async def _limit_wait(self) -> None:
        with trio.move_on_after(DOWN_S):
            await self._decided.wait()
            return
        for put in self._running:
            if node := self._usable.get(put.disk_id):
                self._shared.nodes.back_off(node)
        self._both_zones = None
        self._proceed()

    def _end_by(self, healthy_at: float) -> None:
        """Start no more transfers. Cancel transfers to failing disks immediately, and the others at the time
        `healthy_at`."""
        self._usable.clear()
        for put, transfer in self._running.items():
            deadline = -inf if put.disk_id in self._failing else healthy_at
            if isinstance(transfer, Call):
                transfer.end_by(deadline)
            elif transfer is not None:
                transfer.deadline = min(transfer.deadline, deadline)
        self._maybe_release()

    def _maybe_release(self) -> None:
        if not self._usable and self._chunk is not None and set(self._running.values()) <= {None}:
            self._chunk.buffer.release()
            self._chunk = None
            self._shared.stragglers.pop(self, None)

    def _start_put(self, node: ChunkClient, put: Put) -> None:
        assert self._chunk is not None
        new, began = self._file(self._chunk, put), trio.current_time()
        run = copy_context().run  # keeps the context, so that a replacement put counts for the same caller
        call = node.maybe_put_nowait(
            new,
            lambda error: run(self._end_call, node, put, began, error),
            seen=self._seen,
            deadline=self._deadline,
            trace_id=self._trace_id,
            space=self._space,
            uploads=self._uploads_per_disk,
        )
        if call is None:
            self._start_task(node, new, put, began, inf)
        else:
            self._running[put] = call if self.files[put.number][1] > CALL_BYTES_MAX else None

    def _end_call(self, node: ChunkClient, put: Put, began: float, error: TrilithError | None) -> None:
        failed, call = error is not None, self._running[put]
        if error is not None:
            # The writer is shutting down and cannot start tasks.
            if has_ended := self._shared.nursery.cancel_scope.cancel_called:
                self._usable.clear()
            if call is not None:
                assert self._chunk is not None, (
                    "the chunk's buffer was released while a call was still using its shared memory"
                )
                if error.code == FILE_NOT_TAKEN and not has_ended:
                    new = self._file(self._chunk, put)._replace(file=None)
                    self._start_task(node, new, put, began, inf if self._usable else call.deadline)
                    return
                self._chunk.buffer.keep_contents()  # the daemon may still read the shared memory
                # Otherwise the error only means that `_end_by` cancelled the call.
                failed = bool(self._usable) or error.code != "DeadlineExceeded"
            if failed:
                self._note_error(node, put, error)
        self._end_put(node, put, began, acked=error is None, failed=failed)

    def _start_task(self, node: ChunkClient, new: NewFile, put: Put, began: float, cancelled_at: float) -> None:
        self._running[put] = scope = trio.CancelScope(deadline=cancelled_at)
        self._shared.nursery.start_soon(self._put, node, new, put, began, scope)

    async def _put(self, node: ChunkClient, new: NewFile, put: Put, began: float, scope: trio.CancelScope) -> None:
        acked = failed = False  # both stay false if the put is cancelled
        try:
            with scope:
                await node.put(
                    **new._asdict(),
                    seen=self._seen,
                    deadline=self._deadline,
                    trace_id=self._trace_id,
                    space=self._space,
                    uploads=self._uploads_per_disk,
                )
                acked = True
        except Exception as error:  # noqa: BLE001 - a bug in a single put must not abort all requests of the process
            failed = True
            self._note_error(node, put, error)
        finally:
            if not acked and node.on_this_host and new.file is not None:
                assert self._chunk is not None, "the chunk's buffer was released while a put task was still running"
                self._chunk.buffer.keep_contents()  # the daemon may still read the shared memory
            self._end_put(node, put, began, acked=acked, failed=failed)

    def _end_put(self, node: ChunkClient, put: Put, began: float, *, acked: bool, failed: bool) -> None:
        del self._running[put]
        if failed:
            self._usable.pop(put.disk_id, None)
        else:
            self._note_put(node, trio.current_time() - began, acked=acked)
        if acked:
            self.acks[put] = self._seen
        elif not failed:
            self._usable.clear()
        self._proceed()
        self._maybe_report_short()
        if acked and self._committed:
            self._report_late(put)

    def _note_error(self, node: ChunkClient, put: Put, error: Exception) -> None:
        name = self.files[put.number][0]
        if not isinstance(error, TrilithError):
            self._errors.append(f"{node.name}: {type(error).__name__}")
            _log.error("put_failed", node=node.name, chunk=name.hex(), exc_info=error)
            return
        self._shared.nodes.back_off(node)
        self._errors.append(f"{node.name}: {error.code}: {error.message}")
        if error.code == "DiskFull":
            self._full.append(node.disk_id)
        _log.warning("put_failed", node=node.name, chunk=name.hex(), code=error.code, reason=error.message)
