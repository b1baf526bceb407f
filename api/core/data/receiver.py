"""Receives one body: packets into buffers, buffers into chunks, chunks to disks, all bytes into digests.

The request's task copies packets into buffers, and stores the last chunk. Work that must go on meanwhile runs in tasks
of the writer's nursery, so a body of up to `_ONE_JOB_BYTES` needs no task, and at most one job of a thread. At most
`limits.upload_chunks_in_flight_max` chunks are in flight, including the one being filled. The first failure of any task
ends the request.

A chunk starts in a small buffer, and moves to a whole-chunk buffer when the small one is full. If an upload has held a
buffer for long while other transfers wait, it stores the bytes so far as a shorter chunk. While memory is short, its
next chunks then get buffers that it can fill in time.
Digests are of the plain bytes. A chunk is then compressed, encrypted, named and coded, in that order.
"""

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from functools import partial
from math import inf

import trio

from api.core.data.buffers import HELD_S, SMALL_BYTES, Buffer
from api.core.data.chunk_upload import NamedChunk, Resources
from api.core.data.frames import SAMPLED_BYTES_MIN, compress, may_shrink
from api.core.data.pending_chunks import PendingChunks
from api.core.encryption.cipher import PartKey
from api.runtime.http.digests import INLINE_BYTES, ContentDigests, Digester
from api.runtime.http.records import record
from chunkd.protocol.chunk_format import name_chunk
from cluster.errors import Refused, Unavailable
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits
from cluster.tasks import in_limited_thread, in_thread, take_token
from metaraft.protocol.compression import Frames
from metaraft.protocol.model import ChecksumAlgorithm, ChunkRef

_DIGEST_BYTES = MIB
"""Bytes that a thread digests at once.

They take about 3 ms, so the cost of the switch to the thread does not matter.
"""

_ONE_JOB_BYTES = 2 * MIB
"""A body up to this size is digested while its chunk is on the way to the disks, and on the event loop if all
threads are busy. A chunk up to this size is named without a thread, which takes BLAKE3 under 1 ms. A thread would
wait for the interpreter's lock after each block."""

_ENCRYPTED_INLINE_BYTES = 256 * KIB
"""A chunk up to this size is encrypted without a thread, which takes about as long as a switch to a thread."""

_COMPRESSED_INLINE_BYTES = 64 * KIB
"""A chunk up to this size is compressed without a thread."""

_BULK_UPLOADS_MIN = 4
"""While at least this many large uploads run, their chunks are written past the page cache. Filling the cache
takes most of a daemon's CPU time, and a bulk load would displace what clients read."""

_RENEWED_AFTER_S = 1.0
"""Age at which an upload starts the task that renews its chunks. Most uploads end sooner."""

_SHORT_CHUNKS_MAX = 3400
"""After this many chunks an upload cuts no more short ones, so that a part stays within its 4,096 references.

The size of the command may end it sooner.
"""


type Packet = bytes | bytearray | memoryview
"""A piece of a body; it may be overwritten once the next one is requested."""


@record
class Received:
    """A whole body with its size and digests. The bytes are in `inline`, or in `chunks` if `inline` is None."""

    size: int
    digests: ContentDigests
    inline: bytes | None
    chunks: tuple[ChunkRef, ...]
    compressed: bool = False


class BodyReceiver:
    """One body being received. `receive` is called once; then `close`, whatever happened.

    A body of more than `inline_max` bytes goes to chunks. With -1 every body does, even an empty one. With a `key`
    the body is stored encrypted. With `compressed` its chunks are compressed where that saves enough. For `cached`,
    see `NamedChunk`.
    """

    def __init__(
        self,
        shared: Resources,
        pending: PendingChunks,
        *,
        inline_max: int,
        algorithms: Iterable[ChecksumAlgorithm],
        key: PartKey | None = None,
        compressed: bool = False,
        cached: bool = True,
    ) -> None:
        self._shared = shared
        self._limits = shared.config.limits
        self._pending = pending
        self._key = key
        self._compressed = compressed
        self._cached = cached
        self._inline_max = inline_max
        self._size = 0
        self._announced: int | None = None
        self._digester = Digester(algorithms)
        self._to_digest: list[tuple[Buffer, int, int]] = []
        self._is_digesting = False
        self._digests_ahead = False  # a background task runs `_digest_ahead`
        self._digested = 0
        self._progress = trio.lowlevel.ParkingLot()
        self._refs: list[ChunkRef | None] = []
        self._storing = 0
        self._buffer: Buffer | None = None
        self._filled = 0
        self._submitted = 0
        self._digest_until = 0
        self._held_since = 0.0
        self._paced_bytes = CHUNK_BYTES  # about what the client sends in `HELD_S`
        self._cut_at = CHUNK_BYTES
        self._renew_after = inf
        self._scope: trio.CancelScope | None = None  # None for a body of up to `_ONE_JOB_BYTES`
        self._tasks: set[trio.CancelScope] = set()
        self._failure: Exception | None = None
        self._closed = False

    async def receive(self, body: AsyncIterable[Packet], size: int | None) -> Received:
        """Take the whole body of `size` bytes (None: until it ends). Raises what `Writer.store` raises."""
        self._announced = size
        if size is not None and size <= self._inline_max:
            return await self._receive(body, size)
        if size is not None and size <= _ONE_JOB_BYTES:  # a failure of a task would save little of it
            await self._expect_chunks()
            return await self._receive(body, size)
        with trio.CancelScope() as self._scope:
            if size is not None or self._inline_max < 0:
                await self._expect_chunks()
            return await self._receive(body, size)
        assert self._failure is not None, "only a failure cancels an upload from inside"
        raise self._failure

    def close(self) -> None:
        """End the upload's tasks. Replicas in flight are not affected."""
        self._closed = True
        for scope in self._tasks:
            scope.cancel()
        if self._buffer is not None:
            self._buffer.release()
            self._buffer = None
        while self._to_digest:
            self._to_digest.pop()[0].release()

    def renew_if_long(self) -> None:
        """Begin to renew the chunks of an upload that takes long."""
        if trio.current_time() >= self._renew_after:
            self._renew_after = inf
            self._shared.large_uploads.discard(self._pending)
            self._spawn(self._pending.renew_forever)

    def maybe_cut_nowait(self) -> bool:
        """Store the bytes so far as a shorter chunk, if they have held a buffer for long. Call it only while memory is
        short. A first buffer is given up only for another upload."""
        buffer = self._buffer
        if buffer is None or trio.current_time() < self._held_since + HELD_S:
            return False
        if (buffer.size == SMALL_BYTES and not buffer.is_wanted) or not self._may_shorten():
            return False
        self._paced_bytes = max(MIB, self._filled // MIB * MIB)
        self._cut_nowait()
        return True

    def _may_shorten(self) -> bool:
        whole_chunks_max = self._limits.put_bytes_max // CHUNK_BYTES
        chunks_max = self._pending.chunks_max(compressed=self._compressed)
        return len(self._refs) < min(_SHORT_CHUNKS_MAX, chunks_max - whole_chunks_max)

    # ---- in the request's task

    async def _receive(self, body: AsyncIterable[Packet], size: int | None) -> Received:
        inline = await self._fill(body, size)
        if inline is None:
            if not self._refs:
                self._pending.fit(self._size)
            if self._buffer is not None:
                await self._cut(self._buffer)()  # the last chunk needs no task
            while self._storing:
                await self._progress.park()
            if self._failure is not None:  # the wake-up may have come before the failure's cancellation
                raise self._failure
        else:
            self._digester.update(inline)
            if self._key is not None:
                inline = self._key.apply(0, inline)
        assert inline is not None or self._digested == self._size, "not all bytes are digested"
        chunks = tuple(ref for ref in self._refs if ref is not None)
        assert inline is not None or sum(ref.length for ref in chunks) == self._size, "chunks do not add up to the body"
        return Received(self._size, self._digester.digests(), inline, chunks, self._compressed)

    async def _expect_chunks(self) -> None:
        """Raises Unavailable (NoSpace, TooFewDisks) if too few disks can take a chunk."""
        await self._pending.check_disks()
        self._renew_after = trio.current_time() + _RENEWED_AFTER_S

    async def _fill(self, body: AsyncIterable[Packet], size: int | None) -> bytes | None:
        """Take all packets; returns the bytes if they are few enough to be kept inline."""
        head = bytearray()
        inline = self._inline_max >= 0 if size is None else size <= self._inline_max
        async for packet in body:
            self._size += len(packet)
            if size is None:
                check_size(self._limits, self._size)
            elif self._size > size:
                raise Refused("IncompleteBody", f"the body is longer than the {size} bytes that were announced")
            if not inline:
                await self._take(memoryview(packet))
                continue
            head += packet
            if len(head) > self._inline_max:
                inline = False
                await self._expect_chunks()
                await self._take(memoryview(head))
                head = bytearray()
        if size is not None and self._size < size:
            raise Refused("IncompleteBody", f"the body ended after {self._size} of {size} bytes")
        return bytes(head) if inline else None

    async def _take(self, data: memoryview) -> None:
        while data:
            buffer = self._buffer
            if buffer is None:
                buffer = await self._begin()
            elif self._filled == buffer.size:
                buffer = await self._grow(buffer)
            part = data[: min(buffer.size, self._cut_at) - self._filled]
            data = data[len(part) :]
            buffer.view[self._filled : self._filled + len(part)] = part
            self._filled += len(part)
            if self._scope is not None and self._filled - self._submitted >= _DIGEST_BYTES:
                self._submit()
                if self._to_digest and not self._digests_ahead:
                    self._digests_ahead = True
                    self._spawn(self._digest_ahead)
            if self._filled == self._cut_at:
                self._paced_bytes = min(CHUNK_BYTES, 2 * self._cut_at)
                self._cut_nowait()
            elif self._shared.buffers.waiting:
                self.maybe_cut_nowait()

    async def _begin(self) -> Buffer:
        """Begin a chunk, once there is a slot for it."""
        while self._storing >= max(1, self._limits.upload_chunks_in_flight_max):
            await self._progress.park()
        self._pending.drop_stragglers(self._limits.upload_stragglers_max)
        self._buffer = await self._shared.buffers.acquire_for_upload(SMALL_BYTES)
        self._held_since = trio.current_time()
        return self._buffer

    async def _grow(self, small: Buffer) -> Buffer:
        """Move the chunk's bytes from the small buffer to a whole-chunk buffer."""
        assert not self._submitted, "a small buffer is not digested before it is cut"
        if trio.current_time() > self._held_since + HELD_S / 2:
            self._paced_bytes = MIB
        if not self._refs and self._renew_after < inf:
            self._shared.large_uploads.add(self._pending)
        self._held_since = inf  # the small buffer must not be cut during the wait
        length = self._cut_at = self._chunk_length()
        if self._announced is not None:
            length = min(length, self._announced - self._digest_until)
        large = await self._shared.buffers.acquire_for_upload(self._pending.buffer_bytes(length))
        try:
            await large.prepare()
        except BaseException:
            large.release()
            raise
        self._buffer = large
        self._held_since = trio.current_time()
        try:
            large.view[: self._filled] = small.view[: self._filled]
        finally:
            small.release()
        return large

    def _chunk_length(self) -> int:
        """Where the present chunk ends. While memory is short, the client must fill the chunk in time, and the pool
        must have room for three such chunks with their parity."""
        buffers = self._shared.buffers
        if not ((buffers.all_waiting or buffers.lent_bytes > buffers.bytes_max // 2) and self._may_shorten()):
            return CHUNK_BYTES
        length = self._paced_bytes
        while length > MIB and self._pending.buffer_bytes(length) > max(CHUNK_BYTES, buffers.bytes_max // 3):
            length -= MIB
        return length

    # ---- in background tasks

    def _cut_nowait(self) -> None:
        """End the chunk here, and store it."""
        if self._buffer is not None:
            self._spawn(self._cut(self._buffer))

    def _cut(self, buffer: Buffer) -> Callable[[], Awaitable[None]]:
        """End the chunk in the present buffer, and return the work that stores it."""
        self._submit()
        length, self._buffer, self._filled, self._submitted = self._filled, None, 0, 0
        self._refs.append(None)
        self._storing += 1
        return partial(self._store, buffer, length, len(self._refs) - 1, self._digest_until)

    def _submit(self) -> None:
        """Digest the bytes that came since the last call if they are few, and otherwise leave them to `_digest`."""
        buffer, start, stop = self._buffer, self._submitted, self._filled
        assert buffer is not None
        self._submitted = stop
        self._digest_until += stop - start
        if start == stop:
            return
        is_next = not self._to_digest and not self._is_digesting
        self._to_digest.append((buffer.keep(), start, stop))
        if is_next and stop - start <= INLINE_BYTES:
            self._digest_here()

    async def _digest_ahead(self) -> None:
        await self._digest(inf)
        self._digests_ahead = False

    async def _digest(self, until: float) -> None:
        """Have the body digested up to this offset, as far as it is submitted. One task at a time does the work."""
        while self._digested < until and (self._to_digest or self._is_digesting):
            if self._is_digesting:
                await self._progress.park()
                continue
            if self._scope is None and not self._shared.digesting.available_tokens:
                self._digest_here()  # a wait would leave this core idle while the threads are the bottleneck
                return
            self._is_digesting = True
            taken: list[tuple[Buffer, int, int]] = []
            try:
                await take_token(self._shared.digesting)
                try:  # one turn takes all waiting bytes, so uploads finish one by one
                    taken, self._to_digest = self._to_digest, []
                    await in_thread(self._digest_all, views := [one.view[start:stop] for one, start, stop in taken])
                    self._digested += sum(map(len, views))
                finally:
                    self._shared.digesting.release()
            finally:
                self._is_digesting = False
                for buffer, _, _ in taken:
                    buffer.release()
                self._progress.unpark_all()

    def _digest_here(self) -> None:
        while self._to_digest:
            buffer, start, stop = self._to_digest.pop(0)
            self._digester.update(buffer.view[start:stop])
            self._digested += stop - start
            buffer.release()

    def _digest_all(self, views: list[memoryview]) -> None:
        for view in views:
            self._digester.update(view)

    async def _store(self, buffer: Buffer, length: int, number: int, digest_until: int) -> None:
        """Store one chunk, and wait until it is digested; then its slot is free for the next."""
        try:
            shrinks, frames = self._compressed, None
            if shrinks and length >= SAMPLED_BYTES_MIN:
                shrinks = await in_limited_thread(self._shared.threads, may_shrink, buffer.view[:length])
            if shrinks or self._key is not None:
                encoded, frames = await self._encode(buffer, length, digest_until, shrinks=shrinks)
                buffer.release()
                buffer = encoded
            view = buffer.view[: length if frames is None else frames.chunk_bytes]
            if len(view) <= _ONE_JOB_BYTES:
                chunk_id, hashes = name_chunk(view)
            else:
                chunk_id, hashes = await in_limited_thread(self._shared.threads, name_chunk, view)
            self._refs[number] = ChunkRef(chunk_id, 0, length, frames or length)
            cached = self._cached and len(self._shared.large_uploads) < _BULK_UPLOADS_MIN
            upload = await self._pending.store(NamedChunk(chunk_id, hashes, buffer, len(view), cached=cached))
            await self._digest(digest_until)
            await upload.wait_stored()
        finally:
            buffer.release()
            self._storing -= 1
            self._progress.unpark_all()

    async def _encode(
        self, plain: Buffer, length: int, digest_until: int, *, shrinks: bool
    ) -> tuple[Buffer, Frames | None]:
        """Compress a chunk if it `shrinks`, and encrypt it if there is a key. Returns the buffer with the bytes to
        store, which the caller must release.

        Working in place must wait for the digests, which take longer than storing the chunk. So a second buffer is
        used while memory is plentiful.
        """

        def encode(content: memoryview, into: memoryview) -> Frames | None:
            frames = compress(content, into) if shrinks else None
            if self._key is not None:
                data = content if frames is None else into[: frames.chunk_bytes]
                self._key.apply_into(digest_until - length, data, into[: len(data)])
            return frames

        spare = self._shared.buffers.maybe_acquire_like(plain) if self._digested < digest_until else None
        into = spare or plain.keep()
        try:
            if into is not plain and into.size > SMALL_BYTES:
                await into.prepare()
            if into is plain:
                await self._digest(digest_until)
            views = plain.view[:length], into.view
            if length <= (_COMPRESSED_INLINE_BYTES if shrinks else _ENCRYPTED_INLINE_BYTES):
                frames = encode(*views)
            else:
                frames = await in_limited_thread(self._shared.threads, encode, *views)
            return (plain if frames is None and self._key is None else into).keep(), frames
        finally:
            into.release()

    def _spawn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` in a background task, until it ends or the upload is closed."""
        scope = trio.CancelScope()
        self._tasks.add(scope)
        self._shared.nursery.start_soon(self._run, work, scope)

    async def _run(self, work: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
        if self._closed:
            scope.cancel()
        ended = False
        try:
            with scope:
                await work()
            ended = True
        except Exception as error:  # noqa: BLE001 - carried to the request's task, which raises it
            self._fail(error)
            ended = True
        finally:
            self._tasks.discard(scope)
            if not ended:
                self._fail(Unavailable("ShuttingDown", "this process is shutting down", retry_after_s=1.0))

    def _fail(self, error: Exception) -> None:
        if self._failure is None:
            self._failure = error
            if self._scope is not None:
                self._scope.cancel()


def check_size(limits: Limits, size: int) -> None:
    """Raises Refused (EntityTooLarge) for a body that no single request may have."""
    if size > limits.put_bytes_max:
        text = f"a body has at most {limits.put_bytes_max} bytes, this one has {size} or more"
        raise Refused("EntityTooLarge", text, limit={"put_bytes_max": limits.put_bytes_max})
