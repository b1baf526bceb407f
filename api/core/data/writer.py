"""The write path: cuts a body into chunks, stores each chunk as replicas or as a stripe, and computes the body's
digests.

Rules:

* A body of up to `limits.inline_bytes` is stored in the metadata, and needs no chunk daemon.
* A larger body passes through a bounded number of buffers from the process's pool, however large it is and however slow
  the client or the disks are. While one chunk is being stored, only the next chunk is received.
* An upload is refused before any byte is read if the available disks cannot make a chunk durable.
* Digests are checked before anything becomes visible.
* The chunks are renewed until the commit. The last replicas may be acknowledged after the commit, and are then added to
  the metadata. A chunk that remains under-replicated is reported to the steward.
* A body that is too short, too long or interrupted leaves only unreferenced chunks behind.
"""

import os
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import islice

import msgspec
import trio

from api.core.data.buffers import SCARCE_TRIM_S, TRIM_S, BufferPool
from api.core.data.chunk_upload import ChunkUpload, UploadResources
from api.core.data.chunks_in_use import SpaceWaits
from api.core.data.late_acks import LateAckReporter, UnderReplicationReporter
from api.core.data.nodes import Nodes
from api.core.data.pending_chunks import PendingChunks
from api.core.data.receiver import BodyReceiver, Packet, ReceivedBody, check_body_size
from api.core.data.spool import SpoolFolder
from api.core.encryption.cipher import ObjectKey, PartWriteAttempt
from api.runtime.http.digests import ContentDigests, ExpectedDigests
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.idle import sleep_until_next_poll
from cluster.limits import CHUNK_BYTES
from cluster.machine import available_cores_rounded_up
from cluster.memory import memory_budget
from cluster.process import CRASHED_VARIABLE, release_freed_memory
from cluster.tasks import move_on_after_unfrozen_time
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.model import (
    Body,
    Bucket,
    Checksum,
    ChecksumAlgorithm,
    Inline,
    Part,
    Parts,
    Scheme,
    is_valid_scheme,
)

_FINISH_SHARE = 0.05
"""The fraction of `timings.shutdown_s` that each of the four waits in `Writer.finish` may take."""

_UPLOAD_CHECK_S = 0.5
"""How often running uploads are checked for chunks whose protection from garbage collection must be renewed, and for
buffers that they have held too long."""


class StoredBody:
    """A body that is stored but not committed yet. It can be committed as an object's `body`, or as a `part` of a
    multipart upload.

    `etag` is the S3 ETag without quotes. `checksums` are in the order in which they were requested. If `attempt` is
    given, the body is encrypted. `checksums` then still contain their plain values, even if the metadata rows store
    them encrypted.
    """

    def __init__(
        self,
        received: ReceivedBody,
        expected: ExpectedDigests,
        scheme: Scheme,
        chunks: PendingChunks,
        attempt: PartWriteAttempt | None = None,
    ) -> None:
        self.size: int = received.size
        self.digests: ContentDigests = received.digests
        self.checksums: dict[ChecksumAlgorithm, Checksum] = received.digests.checksums(expected.algorithms)
        self._md5, self._row_checksums, self._seal = received.digests.md5, self.checksums, b""
        if attempt is not None:
            where = received.chunks if received.inline is None else received.inline
            self._md5, self._row_checksums, self._seal = attempt.finish(self.size, where, self._md5, self.checksums)
        self.etag: str = self._md5.hex()
        self.is_committed = False
        self._inline = received.inline
        self._refs = received.chunks
        self._compressed = received.compressed
        self._scheme = scheme
        self.pending = chunks

    @property
    def body(self) -> Body:
        """The body as an object version records it: either inline bytes or a list of chunks."""
        return Parts((self.part,)) if self._inline is None else Inline(self._inline, self._seal)

    @property
    def part(self) -> Part:
        """The body's chunks as a part of a multipart upload. Must not be used for an inline body."""
        assert self._inline is None, "an inline body cannot be used as a part"
        return Part(self.size, self._md5, self._refs, self._scheme, self._row_checksums, self._seal, self._compressed)

    def chunks(self) -> tuple[StoredChunk, ...]:
        """Return the chunks with all acknowledgements that their disks have sent so far. Call this again for each
        metadata commit command that is built, because more acknowledgements may have arrived."""
        return self.pending.prepare_commit()

    async def renew_chunks_after_refused_commit(self) -> None:
        """Renew the garbage collection protection of all chunks with the current revision, after a commit was refused
        with PutAgain. Call `chunks` again afterwards.

        Raises Unavailable (PutAgain) if some chunks have been deleted. Only the client could send their bytes again.
        """
        await self.pending.renew_chunks_after_refused_commit()

    def mark_committed(self) -> None:
        """Record that the metadata command built from the last `chunks()` has been committed. Replicas that are
        acknowledged later are reported to the metadata separately."""
        self.is_committed = True
        self.pending.mark_committed()


class Writer:
    """Stores the uploaded bodies of one API process. `run` must be running."""

    def __init__(
        self,
        nodes: Nodes,
        meta: Metadata,
        buffers: BufferPool,
        config: Config,
        inline_bytes: Callable[[], int] | None = None,
        spools: SpoolFolder | None = None,
    ) -> None:
        """Create the writer. If `inline_bytes` is given, it returns the size limit to use instead of
        `limits.inline_bytes`. Without `spools`, slow uploads always use transfer memory."""
        self._spools = spools
        self._space_waits = SpaceWaits(nodes, meta, config.limits, config.timings)
        self.uncommitted: dict[PendingChunks, None] = {}
        self._inline_bytes = inline_bytes or (lambda: config.limits.inline_bytes)
        self._nodes = nodes
        self._buffers = buffers
        self._config = config
        self._repair_reports = UnderReplicationReporter(nodes, config)
        self._late_acks = LateAckReporter(meta, config, self._repair_reports.add, nodes.space)
        self._shared: UploadResources | None = None
        self._stragglers: dict[ChunkUpload, None] = {}
        self._uploads: dict[BodyReceiver, None] = {}
        buffers.on_shortage = self._free_buffers_for_waiting_transfers

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the background tasks of uploads: transfers to disks, digests, and reports after the commit."""
        if os.environ.pop(CRASHED_VARIABLE, ""):
            self.request_replica_scan_after_crash()
        async with trio.open_nursery() as nursery:
            cores = max(2, available_cores_rounded_up())
            self._shared = UploadResources(
                self._nodes,
                self._buffers,
                self._config,
                # The number of threads is limited by the memory budget, because compression copies a chunk.
                trio.CapacityLimiter(memory_budget.count_fitting_in_budget(8 * CHUNK_BYTES, cores)),
                trio.CapacityLimiter(cores - 1),
                nursery,
                self._late_acks,
                self._repair_reports,
                self._stragglers,
                space_waits=self._space_waits,
                spools=self._spools,
            )
            try:
                nursery.start_soon(self._late_acks.run)
                nursery.start_soon(self._repair_reports.run)
                nursery.start_soon(self._trim_buffers)
                task_status.started()
                while True:
                    await sleep_until_next_poll(_UPLOAD_CHECK_S)
                    for upload in self._uploads:
                        upload.start_gc_protection_if_due()
                    # Try again to free buffers for waiting transfers, because an upload may have exceeded its time
                    # limit for holding a buffer since the last check.
                    self._free_buffers_for_waiting_transfers(self._buffers.total_waiting_tasks)
            finally:
                self._shared = None

    async def finish(self) -> None:
        """At shutdown, report late acknowledgements and under-replicated chunks.

        Call this after the last upload, while the chunk daemons are still connected.
        """
        wait_s = _FINISH_SHARE * self._config.timings.shutdown_s
        with move_on_after_unfrozen_time(wait_s):
            await self._repair_reports.wait_for_transfers()
        await self._late_acks.finish(wait_s)
        await self._repair_reports.finish(wait_s)

    def request_replica_scan_after_crash(self) -> None:
        """Make the steward scan all chunks, because a process has crashed and may have lost transfers and their
        reports."""
        self._repair_reports.record_dropped_report()

    async def storage_class_scheme(self, name: str) -> Scheme | None:
        """Return the storage scheme of a storage class, or None for the empty name, which means STANDARD.

        Raises Refused (InvalidStorageClass) if the class is not defined.
        """
        if not name:
            return None
        info = await self._nodes.space.read()
        if name not in info.classes:
            info = await self._nodes.space.read(since=trio.current_time())
        if name not in info.classes:
            known = " or ".join((STANDARD, *info.classes))
            raise Refused("InvalidStorageClass", f"The storage class {name[:40]!r} is not defined; use {known}")
        return info.classes[name].storage_class.scheme

    def store(
        self,
        body: AsyncIterable[Packet],
        *,
        bucket: Bucket,
        size: int | None,
        expected: ExpectedDigests,
        trace_id: str,
        inline: bool = True,
        key: ObjectKey | None = None,
        number: int = 1,
        scheme: Scheme | None = None,
    ) -> AbstractAsyncContextManager[StoredBody]:
        """Return a context manager that reads and stores the entire body. Its result can be committed while the context
        is open.

        The expected digests, including those in trailers, are checked after the entire body has been read. If `inline`
        is false, even a small body is stored in chunks, as the parts of multipart uploads must be. If the context exits
        without a call of `mark_committed`, all transfers in flight are cancelled.

        If `key` is given, the body is encrypted as part `number` of that key's object. `scheme` overrides the bucket's
        scheme. The bucket's setting decides whether the body is compressed.

        Raises Refused if the body is invalid (BadDigest, IncompleteBody, EntityTooLarge), and Unavailable if disks or
        memory are lacking (NoSpace, TooFewDisks, SlowDown). Passes on the errors of the metadata client and of `body`.
        """
        if self._shared is None:
            raise Unavailable(
                "ShuttingDown", "this API process is shutting down and does not accept uploads", retry_after_s=1.0
            )
        scheme = scheme or bucket.scheme
        if not is_valid_scheme(scheme):
            raise Refused(
                "UnknownScheme",
                f"bucket {bucket.name!r} uses the storage scheme {scheme!r}, which this release does not support",
            )
        check_body_size(self._config.limits, size or 0)
        chunks = PendingChunks(self._shared, scheme, space=bucket.space, trace_id=trace_id)
        inline_max = self._inline_bytes() if inline else -1
        attempt = None if key is None else PartWriteAttempt(key, number)
        upload = BodyReceiver(
            self._shared,
            chunks,
            inline_max=inline_max,
            algorithms=expected.required_algorithms(),
            key=None if attempt is None else attempt.key,
            compressed=bucket.compression.applies_to(is_encrypted=key is not None),
            cached=inline,  # skips the page cache for parts, which nobody can read until the upload is completed
        )
        return _Storing(self, upload, chunks, body, size, expected, attempt)

    def _end_upload(self, upload: BodyReceiver, chunks: PendingChunks, *, is_committed: bool, is_refused: bool) -> None:
        del self._uploads[upload], self.uncommitted[chunks]
        upload.close()
        if not is_committed:
            chunks.abandon(is_refused=is_refused)
            if chunks.count > 1 and self._shared is not None:
                self._shared.nursery.start_soon(self._space_waits.report_abandoned_chunks, chunks.chunk_ids())

    @asynccontextmanager
    async def open_pending_chunks(self, scheme: Scheme, space: int) -> AsyncIterator[PendingChunks]:
        """Yield a `PendingChunks` for chunks that the caller hashes and stores itself.

        The chunks count as committed if the context exits without an error. Raises Unavailable if too few disks are
        available, the metadata does not respond, or the process is shutting down.
        """
        if self._shared is None:
            raise Unavailable(
                "ShuttingDown", "this API process is shutting down and does not accept uploads", retry_after_s=1.0
            )
        chunks = PendingChunks(self._shared, scheme, space=space, trace_id="")
        self.uncommitted[chunks] = None
        try:
            await chunks.check_enough_disks()
            yield chunks
        except BaseException as error:
            chunks.abandon(is_refused=isinstance(error, Refused))
            raise
        finally:
            del self.uncommitted[chunks]
        chunks.mark_committed()

    async def _trim_buffers(self) -> None:
        while True:
            await sleep_until_next_poll(SCARCE_TRIM_S if memory_budget.is_scarce else TRIM_S)
            if await self._buffers.unmap_idle_buffers() and memory_budget.is_scarce:
                release_freed_memory()

    def _free_buffers_for_waiting_transfers(self, waiting: int = 1) -> None:
        """Free one buffer for each transfer that is waiting for one. First cancel the oldest unfinished replica or
        fragment writes of chunks that are already durable. Then store slowly filling chunks before they are full."""
        for straggler in list(islice(self._stragglers, waiting)):
            del self._stragglers[straggler]
            straggler.cancel_transfers_soon()
            waiting -= 1
        for upload in self._uploads:
            if not waiting:
                return
            waiting -= upload.maybe_cut_chunk_early_nowait()


class _Storing(msgspec.Struct):
    """The context manager of `Writer.store`. One from an async generator would cost each upload ten more calls."""

    writer: Writer
    upload: BodyReceiver
    chunks: PendingChunks
    body: AsyncIterable[Packet]
    size: int | None
    expected: ExpectedDigests
    attempt: PartWriteAttempt | None
    stored: StoredBody | None = None

    async def __aenter__(self) -> StoredBody:
        self.writer._uploads[self.upload] = self.writer.uncommitted[self.chunks] = None
        try:
            received = await self.upload.receive(self.body, self.size)
            received.digests.check(self.expected)
            if self.expected.late is not None:
                received.digests.check(self.expected.late())
            self.stored = StoredBody(received, self.expected, self.chunks.scheme, self.chunks, self.attempt)
        except BaseException as error:
            self.writer._end_upload(self.upload, self.chunks, is_committed=False, is_refused=isinstance(error, Refused))
            raise
        return self.stored

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        is_committed = self.stored is not None and self.stored.is_committed
        self.writer._end_upload(
            self.upload, self.chunks, is_committed=is_committed, is_refused=isinstance(error, Refused)
        )
