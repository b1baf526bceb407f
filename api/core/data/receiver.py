"""Receives one request body: copies packets into buffers, cuts them into chunks, sends the chunks to disks, and
computes the digests.

The request's task copies packets into buffers, and stores the last chunk. Concurrent work runs in tasks of the writer's
nursery. So a body of up to `_SMALL_BODY_BYTES_MAX` needs no extra task, and at most one job in a thread. At most
`limits.upload_chunks_in_flight_max` chunks are in flight, including the chunk that is being filled. The first failure
of any task aborts the request.

A chunk starts in a small buffer, and moves to a whole-chunk buffer when the small buffer is full. If an upload has held
a buffer for a long time while other transfers are waiting, it stores the bytes received so far as a shorter chunk.
While memory is scarce, its next chunks then get smaller buffers that the client can fill in time.

A slow client gets buffers only while memory is plentiful. Otherwise its next chunk collects in a temporary file
(`api.core.data.spool`), and passes through the buffers once it is complete. The speed of a new upload is unknown, so
its first bytes go to that file too.

Digests are computed over the plaintext. A chunk is then compressed, encrypted, hashed for its id and erasure-coded, in
that order.
"""

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from functools import partial
from math import inf
from operator import attrgetter

import msgspec
import trio

from api.core.data.buffers import HOLD_S_MAX, SMALL_BYTES, Buffer
from api.core.data.chunk_upload import HashedChunk, UploadResources
from api.core.data.frames import SAMPLED_BYTES_MIN, compress, may_be_compressible
from api.core.data.pending_chunks import PendingChunks
from api.core.data.spool import Spool
from api.core.encryption.cipher import PartKey
from api.runtime.http.digests import INLINE_BYTES, ContentDigests, Digester
from chunkd.protocol.fingerprints import hash_and_fingerprint
from cluster.errors import Refused, Unavailable
from cluster.limits import CHUNK_BYTES, KIB, MIB, SLOW_UPLOAD_BYTES_PER_S, SMALL_WRITE_BYTES_MAX, Limits
from cluster.tasks import acquire_limiter_token, in_limited_thread, in_thread
from metaraft.protocol.compression import Frames
from metaraft.protocol.model import ChecksumAlgorithm, ChunkRef

_DIGEST_BYTES = MIB
"""The number of bytes that are collected before a thread digests them.

Digesting them takes about 3 ms, so the cost of switching to the thread is negligible.
"""

_SMALL_BODY_BYTES_MAX = 2 * MIB
"""The largest body that is received without background tasks.

Such a body is digested while its chunk is being sent to the disks, and on the event loop if all threads are busy. The
id of a chunk up to this size is also computed on the event loop, which takes BLAKE3 less than 1 ms. A thread would have
to wait for the GIL after each block.
"""

_ENCRYPTED_INLINE_BYTES = 256 * KIB
"""The largest chunk that is encrypted on the event loop. Encrypting this much takes about as long as a switch to a
thread."""

_COMPRESSED_INLINE_BYTES = 64 * KIB
"""The largest chunk that is compressed on the event loop instead of in a thread."""

_BULK_UPLOADS_MIN = 4
"""The number of concurrent large uploads at which their chunks start to bypass the page cache.

Filling the cache takes most of a daemon's CPU time, and a bulk load would evict the data that clients read.
"""

_RENEWED_AFTER_S = 1.0
"""The age at which an upload starts the task that keeps renewing its chunks' protection from garbage collection. Most
uploads finish sooner."""

_EARLY_CUT_CHUNKS_MAX = 3400
"""The number of chunks after which an upload stops storing partly filled chunks to free memory, so that a part stays
within its limit of 4,096 chunk references.

The size limit of the commit command may lower this number.
"""

_length_of = attrgetter("length")

type Packet = bytes | bytearray | memoryview
"""A piece of a request body. Its memory may be overwritten once the next piece is requested."""


class ReceivedBody(msgspec.Struct, frozen=True):
    """A completely received body, with its size and digests. The bytes are in `inline`, or in `chunks` if `inline` is
    None."""

    size: int
    digests: ContentDigests
    inline: bytes | None
    chunks: tuple[ChunkRef, ...]
    compressed: bool = False


class BodyReceiver:
    """Receives and stores one request body. Call `receive` once, and then always call `close`.

    A body of more than `inline_max` bytes is stored in chunks. If `inline_max` is -1, every body is, even an empty one.
    If `key` is given, the body is encrypted. If `compressed` is true, chunks are compressed where that saves enough
    space. For `cached`, see `HashedChunk`.
    """

    def __init__(
        self,
        shared: UploadResources,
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
        self._digests_ahead = False  # true while a background task runs `_digest_in_background`
        self._digested = 0
        self._progress = trio.lowlevel.ParkingLot()
        self._refs: list[ChunkRef | None] = []
        self._storing = 0
        self._buffer: Buffer | None = None
        self._spool: Spool | None = None
        self._is_fast = False  # whether the client was fast when its speed was last measured
        self._filled = 0
        self._submitted = 0
        self._digest_until = 0
        self._held_since = 0.0
        self._paced_bytes = CHUNK_BYTES  # an estimate of how many bytes the client sends in `HOLD_S_MAX`
        self._cut_at = CHUNK_BYTES
        self._renew_after = inf
        self._scope: trio.CancelScope | None = None  # None for a body of up to `_SMALL_BODY_BYTES_MAX`
        self._tasks: set[trio.CancelScope] = set()
        self._failure: Exception | None = None
        self._closed = False

    async def receive(self, body: AsyncIterable[Packet], size: int | None) -> ReceivedBody:
        """Receive and store the entire body. `size` is the announced size, or None if it is unknown.

        Raises the same errors as `Writer.store`.
        """
        self._announced = size
        if size is not None:
            self._pending.choose_scheme_for_size(size)
        if size is not None and size <= self._inline_max:
            return await self._receive(body, size)
        # A small body gets no cancel scope, because aborting its upload early would save little.
        if size is not None and size <= _SMALL_BODY_BYTES_MAX:
            await self._prepare_to_store_chunks()
            return await self._receive(body, size)
        with trio.CancelScope() as self._scope:
            if size is not None or self._inline_max < 0:
                await self._prepare_to_store_chunks()
            return await self._receive(body, size)
        assert self._failure is not None, "the upload cancelled itself without recording a failure"
        raise self._failure

    def close(self) -> None:
        """Cancel the upload's background tasks and release its buffers. Replicas that are in flight are not
        affected."""
        self._closed, self._spool = True, None
        for scope in self._tasks:
            scope.cancel()
        if self._buffer is not None:
            self._buffer.release()
            self._buffer = None
        while self._to_digest:
            self._to_digest.pop()[0].release()

    def start_gc_protection_if_due(self) -> None:
        """Start the background task that keeps the upload's chunks from being garbage collected, if the upload has been
        running for a long time."""
        if trio.current_time() >= self._renew_after:
            self._renew_after = inf
            self._shared.large_uploads.discard(self._pending)
            self._spawn_background_task(self._pending.keep_protected_from_gc)

    def maybe_cut_chunk_early_nowait(self) -> bool:
        """Store the bytes received so far as a shorter chunk if they have held a buffer for too long, and return
        whether that happened.

        Call this only while memory is scarce. The small buffer for a chunk's first bytes is only released if another
        upload is waiting for such a buffer.
        """
        buffer = self._buffer
        # A buffer is empty while its first bytes are being read from a spool.
        if buffer is None or not self._filled or trio.current_time() < self._held_since + HOLD_S_MAX:
            return False
        if (buffer.size == SMALL_BYTES and not buffer.has_waiters) or not self._may_cut_chunk_early():
            return False
        self._paced_bytes = max(MIB, self._filled // MIB * MIB)
        self._is_fast = False
        self._finish_current_chunk_nowait()
        return True

    def _may_cut_chunk_early(self) -> bool:
        full_chunks_max = self._limits.put_bytes_max // CHUNK_BYTES
        chunks_max = self._pending.max_chunks_per_commit(compressed=self._compressed)
        return len(self._refs) < min(_EARLY_CUT_CHUNKS_MAX, chunks_max - full_chunks_max)

    # ---- methods that run in the request's task

    async def _receive(self, body: AsyncIterable[Packet], size: int | None) -> ReceivedBody:
        inline = await self._consume_body(body, size)
        if inline is None:
            if size is None and not self._refs:
                self._pending.choose_scheme_for_size(self._size)
            if self._buffer is not None:
                # The last chunk is stored in this task instead of a background task.
                await self._finish_current_chunk(self._buffer)()
            while self._storing:
                await self._progress.park()
            if self._failure is not None:  # this task may have woken up before a background task's failure cancelled it
                raise self._failure
        else:
            self._digester.update(inline)
            if self._key is not None:
                inline = self._key.apply_keystream(0, inline)
        assert inline is not None or self._digested == self._size, (
            "the body was stored before all of its bytes were digested"
        )
        chunks = tuple(filter(None, self._refs))
        assert inline is not None or sum(map(_length_of, chunks)) == self._size, "chunks do not add up to the body"
        return ReceivedBody(self._size, self._digester.digests(), inline, chunks, self._compressed)

    async def _prepare_to_store_chunks(self) -> None:
        """Prepare to store the body in chunks: check that enough disks are available, and schedule the periodic renewal
        that protects the uncommitted chunks from garbage collection.

        Raises Unavailable (NoSpace, TooFewDisks) if too few disks can accept a chunk.
        """
        self._pending.is_small = (self._announced or self._size) <= SMALL_WRITE_BYTES_MAX
        try:
            await self._pending.check_enough_disks()
        except Unavailable as error:
            await self._pending.wait_for_space(error, trio.current_time())
        self._renew_after = trio.current_time() + _RENEWED_AFTER_S

    async def _consume_body(self, body: AsyncIterable[Packet], size: int | None) -> bytes | None:
        """Consume all packets of the body. Return the bytes if the body is small enough to be stored inline, and
        otherwise None."""
        head = bytearray()
        inline = self._inline_max >= 0 if size is None else size <= self._inline_max
        async for packet in body:
            self._size += len(packet)
            if size is None:
                check_body_size(self._limits, self._size)
            elif self._size > size:
                raise Refused("IncompleteBody", f"the request body is longer than its declared size of {size} bytes")
            if not inline:
                await self._copy_into_chunks(memoryview(packet))
                del packet  # a slow client must not hold its last packet while it sends the next one
                continue
            head += packet
            if len(head) > self._inline_max:
                inline = False
                await self._prepare_to_store_chunks()
                await self._copy_into_chunks(memoryview(head))
                head = bytearray()
        if size is not None and self._size < size:
            raise Refused("IncompleteBody", f"the body ended after {self._size} of {size} bytes")
        if self._spool is not None:
            await self._empty_spool(self._spool)
        return bytes(head) if inline else None

    async def _copy_into_chunks(self, data: memoryview, *, may_spool: bool = True) -> None:
        while data:
            if self._spool is not None:
                data = await self._copy_into_spool(self._spool, data)
                continue
            buffer = self._buffer
            needs_buffer = buffer is None or self._filled == buffer.size
            if needs_buffer and may_spool and self._size != self._announced and await self._maybe_start_spool():
                continue
            if buffer is None:
                buffer = await self._begin_chunk()
            elif self._filled == buffer.size:
                buffer = await self._move_to_chunk_buffer(buffer)
            part = data[: min(buffer.size, self._cut_at) - self._filled]
            data = data[len(part) :]
            buffer.view[self._filled : self._filled + len(part)] = part
            self._filled += len(part)
            if self._scope is not None and self._filled - self._submitted >= _DIGEST_BYTES:
                self._queue_bytes_for_digest()
                if self._to_digest and not self._digests_ahead:
                    self._digests_ahead = True
                    self._spawn_background_task(self._digest_in_background)
            if self._filled == self._cut_at:
                self._paced_bytes = min(CHUNK_BYTES, 2 * self._cut_at)
                self._finish_current_chunk_nowait()
            elif self._shared.buffers.chunk_buffer_waiters:
                self.maybe_cut_chunk_early_nowait()

    async def _maybe_start_spool(self) -> bool:
        """Continue the current chunk in a spool if memory is scarce and the client may be slow. Return whether that
        happened."""
        small, folder = self._buffer, self._shared.spools
        waited_s = 0.0 if small is None else trio.current_time() - self._held_since
        if small is not None:
            self._is_fast = self._filled > waited_s * SLOW_UPLOAD_BYTES_PER_S
        if self._is_fast or folder is None or self._shared.buffers.has_memory_for_slow_uploads:
            return False
        if (spool := folder.maybe_start_spool()) is None:
            return False
        if small is not None:
            self._held_since = inf  # the small buffer must not be stored as a partly filled chunk while this task waits
            if not await spool.append(small.view[: self._filled]):
                return False
            self._buffer, self._filled, spool.waited_s = None, 0, waited_s
            small.release()
        self._spool = spool
        return True

    async def _copy_into_spool(self, spool: Spool, data: memoryview) -> memoryview:
        """Append bytes to the spool, and return those that it did not take. Empty the spool if its chunk is complete,
        the client is fast, or the drive refuses the bytes."""
        part = data[: CHUNK_BYTES - spool.size]
        is_written = await spool.append(part)
        self._is_fast = spool.size > SMALL_BYTES + spool.waited_s * SLOW_UPLOAD_BYTES_PER_S
        if self._is_fast or spool.size == CHUNK_BYTES or not is_written:
            await self._empty_spool(spool)
        return data[len(part) :] if is_written else data

    async def _empty_spool(self, spool: Spool) -> None:
        self._spool, self._paced_bytes = None, CHUNK_BYTES
        while spool.size:
            # Get the buffer before the bytes, so that an upload holds no piece of the spool while it waits.
            if self._buffer is None:
                await self._begin_chunk()
            elif self._filled == self._buffer.size:
                await self._move_to_chunk_buffer(self._buffer)
            await self._copy_into_chunks(await spool.take(SMALL_BYTES), may_spool=False)

    async def _begin_chunk(self) -> Buffer:
        """Wait until the upload may have another chunk in flight, then acquire a small buffer for that chunk."""
        while self._storing >= max(1, self._limits.upload_chunks_in_flight_max):
            await self._progress.park()
        if self._refs:
            self._pending.cancel_leftover_transfers(self._limits.upload_stragglers_max)
        self._buffer = await self._shared.buffers.acquire_for_upload(SMALL_BYTES)
        self._held_since = trio.current_time()
        return self._buffer

    async def _move_to_chunk_buffer(self, small: Buffer) -> Buffer:
        """Move the chunk's bytes from the small buffer to a whole-chunk buffer."""
        assert not self._submitted, "a small buffer was submitted for digesting before its chunk was cut"
        if trio.current_time() > self._held_since + HOLD_S_MAX / 2:
            self._paced_bytes = MIB
        if not self._refs and self._renew_after < inf:
            self._shared.large_uploads.add(self._pending)
        self._held_since = inf  # the small buffer must not be stored as a partly filled chunk while this task waits
        length = self._cut_at = self._chunk_length()
        if self._announced is not None:
            length = min(length, self._announced - self._digest_until)
        large = await self._shared.buffers.acquire_for_upload(self._pending.buffer_bytes(length))
        try:
            await large.allocate_huge_pages()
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
        """Return the length at which to end the current chunk.

        While memory is scarce, the chunk is shortened so that the client can fill it before it has held the buffer for
        too long, and so that three such chunks with their parity fit in the buffer pool.
        """
        buffers = self._shared.buffers
        if not (
            (buffers.total_waiting_tasks or buffers.lent_bytes > buffers.bytes_max // 2) and self._may_cut_chunk_early()
        ):
            return CHUNK_BYTES
        length = self._paced_bytes
        while length > MIB and self._pending.buffer_bytes(length) > max(CHUNK_BYTES, buffers.bytes_max // 3):
            length -= MIB
        return length

    # ---- methods that run in background tasks

    def _finish_current_chunk_nowait(self) -> None:
        """Finish the current chunk at its current length, and store it in a background task."""
        if self._buffer is not None:
            self._spawn_background_task(self._finish_current_chunk(self._buffer))

    def _finish_current_chunk(self, buffer: Buffer) -> Callable[[], Awaitable[None]]:
        """Finish the chunk in the current buffer, and return a function that stores the chunk."""
        self._queue_bytes_for_digest()
        length, self._buffer, self._filled, self._submitted = self._filled, None, 0, 0
        self._refs.append(None)
        self._storing += 1
        return partial(self._store_chunk, buffer, length, len(self._refs) - 1, self._digest_until)

    def _queue_bytes_for_digest(self) -> None:
        """Queue the bytes received since the last call, for `_digest_queued_bytes` to add to the body's digests. A
        small amount is added immediately instead."""
        buffer, start, stop = self._buffer, self._submitted, self._filled
        assert buffer is not None
        self._submitted = stop
        self._digest_until += stop - start
        if start == stop:
            return
        if self._to_digest or self._is_digesting or stop - start > INLINE_BYTES:
            self._to_digest.append((buffer.retain(), start, stop))
        else:
            self._digester.update(buffer.view[start:stop])
            self._digested += stop - start

    async def _digest_in_background(self) -> None:
        await self._digest_queued_bytes(inf)
        self._digests_ahead = False

    async def _digest_queued_bytes(self, until: float) -> None:
        """Add the queued bytes up to the offset `until` to the body's digests, or wait while another task does so."""
        while self._digested < until and (self._to_digest or self._is_digesting):
            if self._is_digesting:
                await self._progress.park()
                continue
            if self._scope is None and not self._shared.digesting.available_tokens:
                # Digest on the event loop, because waiting for a thread would leave this core idle while the digest
                # threads are the bottleneck.
                self._digest_on_event_loop()
                return
            self._is_digesting = True
            taken: list[tuple[Buffer, int, int]] = []
            try:
                await acquire_limiter_token(self._shared.digesting)
                try:  # hash all queued bytes in one go, so that concurrent uploads finish one after another
                    taken, self._to_digest = self._to_digest, []
                    await in_thread(self._digest_buffers, views := [one.view[start:stop] for one, start, stop in taken])
                    self._digested += sum(map(len, views))
                finally:
                    self._shared.digesting.release()
            finally:
                self._is_digesting = False
                for buffer, _, _ in taken:
                    buffer.release()
                self._progress.unpark_all()

    def _digest_on_event_loop(self) -> None:
        while self._to_digest:
            buffer, start, stop = self._to_digest.pop(0)
            self._digester.update(buffer.view[start:stop])
            self._digested += stop - start
            buffer.release()

    def _digest_buffers(self, views: list[memoryview]) -> None:
        for view in views:
            self._digester.update(view)

    async def _store_chunk(self, buffer: Buffer, length: int, number: int, digest_until: int) -> None:
        """Compress, encrypt, hash and store one chunk. Wait until the chunk is durable and its bytes are included in
        the body's digests. The next chunk may then start."""
        try:
            shrinks, frames = self._compressed, None
            if shrinks and length >= SAMPLED_BYTES_MIN:
                shrinks = await in_limited_thread(self._shared.threads, may_be_compressible, buffer.view[:length])
            if shrinks or self._key is not None:
                encoded, frames = await self._compress_and_encrypt(buffer, length, digest_until, shrinks=shrinks)
                buffer.release()
                buffer = encoded
            view = buffer.view[: length if frames is None else frames.chunk_bytes]
            if len(view) <= _SMALL_BODY_BYTES_MAX:
                chunk_id, hashes, fingerprints = hash_and_fingerprint(view)
            else:
                chunk_id, hashes, fingerprints = await in_limited_thread(
                    self._shared.threads, hash_and_fingerprint, view
                )
            self._refs[number] = ChunkRef(chunk_id, 0, length, frames or length)
            cached = self._cached and len(self._shared.large_uploads) < _BULK_UPLOADS_MIN
            if self._size > SMALL_WRITE_BYTES_MAX and (number or self._pending.is_small):
                await self._pending.wait_while_disks_are_full()
            chunk = HashedChunk(chunk_id, hashes, buffer, len(view), cached=cached, fingerprints=fingerprints)
            upload = await self._pending.store(chunk)
            if self._digested < digest_until:
                await self._digest_queued_bytes(digest_until)
            try:
                await upload.wait_stored()
            except Unavailable as error:
                await self._pending.store_again(chunk, upload, error)
        finally:
            buffer.release()
            self._storing -= 1
            if self._progress:
                self._progress.unpark_all()

    async def _compress_and_encrypt(
        self, plain: Buffer, length: int, digest_until: int, *, shrinks: bool
    ) -> tuple[Buffer, Frames | None]:
        """Compress a chunk if `shrinks` is true, and encrypt it if there is a key.

        Returns the buffer with the bytes to store, which the caller must release, and the frames of a compressed chunk.
        Overwriting the chunk in place has to wait until the body's digests have read it, which takes longer than
        storing the chunk. So a second buffer is used while memory is plentiful.
        """

        def encode(content: memoryview, into: memoryview) -> Frames | None:
            frames = compress(content, into) if shrinks else None
            if self._key is not None:
                data = content if frames is None else into[: frames.chunk_bytes]
                self._key.apply_keystream_into(digest_until - length, data, into[: len(data)])
            return frames

        spare = self._shared.buffers.maybe_acquire_same_kind_of_buffer(plain) if self._digested < digest_until else None
        into = spare or plain.retain()
        try:
            if into is not plain and into.size > SMALL_BYTES:
                await into.allocate_huge_pages()
            if into is plain:
                await self._digest_queued_bytes(digest_until)
            views = plain.view[:length], into.view
            if length <= (_COMPRESSED_INLINE_BYTES if shrinks else _ENCRYPTED_INLINE_BYTES):
                frames = encode(*views)
            else:
                frames = await in_limited_thread(self._shared.threads, encode, *views)
            return (plain if frames is None and self._key is None else into).retain(), frames
        finally:
            into.release()

    def _spawn_background_task(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` in a background task, which is cancelled when the upload is closed."""
        scope = trio.CancelScope()
        self._tasks.add(scope)
        self._shared.nursery.start_soon(self._run_background_work, work, scope)

    async def _run_background_work(self, work: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
        if self._closed:
            scope.cancel()
        ended = False
        try:
            with scope:
                await work()
            ended = True
        except Exception as error:  # noqa: BLE001 - passed to the request's task, which raises it
            self._fail_upload(error)
            ended = True
        finally:
            self._tasks.discard(scope)
            if not ended:
                self._fail_upload(Unavailable("ShuttingDown", "this process is shutting down", retry_after_s=1.0))

    def _fail_upload(self, error: Exception) -> None:
        if self._failure is None:
            self._failure = error
            if self._scope is not None:
                self._scope.cancel()


def check_body_size(limits: Limits, size: int) -> None:
    """Check that a body does not exceed the size limit of a single request. Raises Refused (EntityTooLarge)
    otherwise."""
    if size > limits.put_bytes_max:
        text = (
            f"the request body has {size} bytes or more, but a single request may have at most {limits.put_bytes_max} "
            "bytes"
        )
        raise Refused("EntityTooLarge", text, limit={"put_bytes_max": limits.put_bytes_max})
