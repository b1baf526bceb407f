"""Writes: cuts a body into chunks, stores each as replicas or as a stripe, and digests the whole.

Rules:
* A body of up to `limits.inline_bytes` becomes part of the metadata and needs no chunk daemon.
* A larger body passes through a bounded number of buffers from the process's pool, however large it is and however slow
  the client or the disks are. While one chunk is stored, only the next one is received.
* An upload is refused before a byte is read if the disks that are up cannot make a chunk durable.
* Digests are compared before anything can be visible.
* The chunks are renewed until the commit. The last replicas may arrive after the commit, and are then reported to the
  metadata. A chunk that ends with too few replicas is reported to the steward.
* A body that ends early, is too long, or breaks off leaves nothing but unreferenced chunks.
"""

import os
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import islice

import trio

from api.core.data.buffers import TRIM_S, BufferPool
from api.core.data.chunk_upload import ChunkUpload, Resources
from api.core.data.late_acks import LateAcks, ShortReports
from api.core.data.nodes import Nodes
from api.core.data.pending_chunks import PendingChunks
from api.core.data.receiver import BodyReceiver, Packet, Received, check_size
from api.core.encryption.cipher import ObjectKey, PartAttempt
from api.runtime.http.digests import ContentDigests, ExpectedDigests
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.idle import tick
from cluster.limits import CHUNK_BYTES
from cluster.machine import whole_cores
from cluster.memory import memory_budget
from cluster.process import CRASHED_VARIABLE
from cluster.tasks import move_on_after_running
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.model import Body, Bucket, Checksum, ChecksumAlgorithm, Inline, Part, Parts, Scheme, is_storable

_FINISH_SHARE = 0.05
"""The share of `timings.shutdown_s` for each of the four waits in `Writer.finish`."""

_CHECK_S = 0.5
"""How often running uploads are checked."""


class Stored:
    """A body that is stored and not yet committed: as a `body` of its own, or as a `part` of an upload.

    `etag` is the S3 ETag without quotes. `checksums` are in the order in which they were requested. With
    `attempt` the body is encrypted; `checksums` then have their values even if its rows do not.
    """

    def __init__(
        self,
        received: Received,
        expected: ExpectedDigests,
        scheme: Scheme,
        chunks: PendingChunks,
        attempt: PartAttempt | None = None,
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
        """Where the bytes are, as part of a version."""
        return Parts((self.part,)) if self._inline is None else Inline(self._inline, self._seal)

    @property
    def part(self) -> Part:
        """The chunks, as a part of an upload has them. Only for a body that is not inline."""
        assert self._inline is None, "this body is not in chunks"
        return Part(self.size, self._md5, self._refs, self._scheme, self._row_checksums, self._seal, self._compressed)

    def chunks(self) -> tuple[StoredChunk, ...]:
        """The chunks with all acknowledgements so far: call it each time a command is built."""
        return self.pending.for_commit()

    async def put_again(self) -> None:
        """Renew all chunks under the present revision, after a commit was refused with PutAgain; then call `chunks`
        again.

        Raises Unavailable (PutAgain) if some chunks are gone. Only the client could send them again.
        """
        await self.pending.put_again()

    def committed(self) -> None:
        """Note that the command built from the last `chunks()` is committed. Later replicas are reported separately."""
        self.is_committed = True
        self.pending.committed()


class Writer:
    """The writer of one API process. `run` must be running."""

    def __init__(
        self,
        nodes: Nodes,
        meta: Metadata,
        buffers: BufferPool,
        config: Config,
        inline_bytes: Callable[[], int] | None = None,
    ) -> None:
        """`inline_bytes` returns the limit that takes the place of `limits.inline_bytes`."""
        self._inline_bytes = inline_bytes or (lambda: config.limits.inline_bytes)
        self._nodes = nodes
        self._buffers = buffers
        self._config = config
        self._short = ShortReports(nodes, config)
        self._late_acks = LateAcks(meta, config, self._short.add)
        self._shared: Resources | None = None
        self._stragglers: dict[ChunkUpload, None] = {}
        self._uploads: dict[BodyReceiver, None] = {}
        buffers.on_shortage = self._free_memory

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the background tasks of uploads: transfers to disks, digests, and reports after the commit."""
        if os.environ.pop(CRASHED_VARIABLE, ""):
            self.note_crash()
        async with trio.open_nursery() as nursery:
            cores = max(2, whole_cores())
            self._shared = Resources(
                self._nodes,
                self._buffers,
                self._config,
                trio.CapacityLimiter(memory_budget.count(8 * CHUNK_BYTES, cores)),  # compression copies a chunk
                trio.CapacityLimiter(cores - 1),
                nursery,
                self._late_acks,
                self._short,
                self._stragglers,
            )
            try:
                nursery.start_soon(self._late_acks.run)
                nursery.start_soon(self._short.run)
                nursery.start_soon(self._trim_buffers)
                task_status.started()
                while True:
                    await tick(_CHECK_S)
                    for upload in self._uploads:
                        upload.renew_if_long()
                    self._free_memory(self._buffers.all_waiting)  # an upload may have held a buffer for too long by now
            finally:
                self._shared = None

    async def finish(self) -> None:
        """Report late and missing replicas. Call it after the last upload, while the nodes are connected."""
        wait_s = _FINISH_SHARE * self._config.timings.shutdown_s
        with move_on_after_running(wait_s):
            await self._short.wait_sent()
        await self._late_acks.finish(wait_s)
        await self._short.finish(wait_s)

    def note_crash(self) -> None:
        """Have the steward count all chunks, because a process has died with its last transfers and their reports."""
        self._short.note_dropped()

    async def class_scheme(self, name: str) -> Scheme | None:
        """The scheme of a storage class; None for the empty name of STANDARD. Raises Refused (InvalidStorageClass)."""
        if not name:
            return None
        info = await self._nodes.space.read()
        if name not in info.classes:
            info = await self._nodes.space.read(since=trio.current_time())
        if name not in info.classes:
            known = " or ".join((STANDARD, *info.classes))
            raise Refused("InvalidStorageClass", f"The storage class {name[:40]!r} is not defined; use {known}")
        return info.classes[name].storage_class.scheme

    @asynccontextmanager
    async def store(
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
    ) -> AsyncIterator[Stored]:
        """Read the whole body and store it; the result can be committed while the context is open.

        The expected digests, and the late ones that follow the body, are compared when all of it was read. If `inline`
        is false, even a small body is stored in chunks, as parts of multipart uploads must be. Raises Refused
        (BadDigest, IncompleteBody, EntityTooLarge), Unavailable (NoSpace, TooFewDisks, SlowDown, what the metadata
        raises), and whatever the body raises. If the context is left without `committed`, all transfers in flight are
        cancelled.

        With a `key` the body is encrypted, as the part `number` of that key's object. A `scheme` takes the place of the
        bucket's. The bucket decides whether the body is compressed.
        """
        if self._shared is None:
            raise Unavailable("ShuttingDown", "this process takes no uploads now", retry_after_s=1.0)
        scheme = scheme or bucket.scheme
        if not is_storable(scheme):
            raise Refused(
                "UnknownScheme", f"bucket {bucket.name!r} has the scheme {scheme!r}, which this release lacks"
            )
        check_size(self._config.limits, size or 0)
        chunks = PendingChunks(self._shared, scheme, space=bucket.space, trace_id=trace_id)
        if size is not None:
            chunks.fit(size)
        inline_max = self._inline_bytes() if inline else -1
        attempt = None if key is None else PartAttempt(key, number)
        upload = BodyReceiver(
            self._shared,
            chunks,
            inline_max=inline_max,
            algorithms=expected.needed(),
            key=None if attempt is None else attempt.key,
            compressed=bucket.compression.covers(is_encrypted=key is not None),
            cached=inline,  # nobody can read a part before its whole object is complete
        )
        stored: Stored | None = None
        is_refused = False
        self._uploads[upload] = None
        try:
            received = await upload.receive(body, size)
            received.digests.check(expected)
            if expected.late is not None:
                received.digests.check(expected.late())
            stored = Stored(received, expected, chunks.scheme, chunks, attempt)
            yield stored
        except Refused:
            is_refused = True
            raise
        finally:
            del self._uploads[upload]
            upload.close()
            if stored is None or not stored.is_committed:
                chunks.drop(is_refused=is_refused)

    @asynccontextmanager
    async def pending(self, scheme: Scheme, space: int) -> AsyncIterator[PendingChunks]:
        """Chunks that the caller names and stores. They count as committed if the context is left without an error.
        Raises Unavailable as `store`."""
        if self._shared is None:
            raise Unavailable("ShuttingDown", "this process takes no uploads now", retry_after_s=1.0)
        chunks = PendingChunks(self._shared, scheme, space=space, trace_id="")
        try:
            await chunks.check_disks()
            yield chunks
        except BaseException as error:
            chunks.drop(is_refused=isinstance(error, Refused))
            raise
        chunks.committed()

    async def _trim_buffers(self) -> None:
        while True:
            await tick(TRIM_S)
            await self._buffers.trim()

    def _free_memory(self, waiting: int = 1) -> None:
        """Free a buffer for each waiting transfer: end the oldest stragglers, or cut slowly filling chunks short."""
        for straggler in list(islice(self._stragglers, waiting)):
            del self._stragglers[straggler]
            straggler.hurry()
            waiting -= 1
        for upload in self._uploads:
            if not waiting:
                return
            waiting -= upload.maybe_cut_nowait()
