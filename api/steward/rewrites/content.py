"""Reads the content of a version and stores it again, through the same data path as the requests of clients."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol, Self

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.data.buffers import BufferPool
from api.core.data.chunk_upload import HashedChunk
from api.core.data.pending_chunks import PendingChunks
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.encryption.cipher import ObjectKey
from api.core.kms.object_keys import NewObjectKey, ObjectKeys
from api.runtime.http.digests import ExpectedDigests
from api.runtime.workers.worker import record_step_progress
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import Timings
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Bucket, ChunkRef, Part, Parts, Scheme, Version
from metaraft.protocol.named_keys import WrappedKey
from metaraft.protocol.queries.objects import ObjectFound

_STEWARD = Principal("steward", "root")
_NO_DIGESTS = ExpectedDigests(algorithms=())
_PLACEHOLDER_ENCRYPTION = Encryption("s3", WrappedKey(b""))
"""A placeholder that marks a version as encrypted, for a reader that is given the object key directly."""

type WaitForRateLimit = Callable[[int], Awaitable[None]]
"""A rate limiter: waits until this many bytes of content may be stored."""


class RewriteContent(Protocol):
    """The operations on data and keys that a rewrite needs. It is a protocol because the simulator has neither data nor
    keys.

    The methods raise the errors of the data path. The chunks that a context manager yields count as committed if it
    exits without an error.
    """

    async def new_object_key(self, bucket: Bucket, key: str, drafted: Encryption | None) -> tuple[NewObjectKey, bool]:
        """Return a data key for encrypting an object under the bucket's encryption settings. Also return whether it is
        the key `drafted`, which an earlier attempt at the rewrite has stored. Raises Unavailable."""

    async def unwrap_object_key(self, bucket: Bucket, key: str, version: Version) -> ObjectKey:
        """Unwrap and return the object key of an encrypted version. Raises Refused (KeyUnusable), Corrupt and
        Unavailable."""

    def store(
        self, bucket: Bucket, source: Part, number: int, scheme: Scheme, key: ObjectKey | None, paced: WaitForRateLimit
    ) -> AbstractAsyncContextManager[tuple[Part, PendingChunks]]:
        """Store a part in new chunks, compressed if the bucket is configured so, and encrypted with `key`. A part that
        is already encrypted must use that same key."""

    def store_chunk_under_scheme(
        self, bucket: Bucket, source: Scheme, chunk: ChunkRef, scheme: Scheme
    ) -> AbstractAsyncContextManager[PendingChunks]:
        """Store the entire chunk that a reference points to under another redundancy scheme. The chunk keeps its id."""

    async def probe(self, bucket: Bucket, scheme: Scheme, chunk: ChunkRef) -> None:
        """Check that a chunk is readable, by reading one verified block of it."""


class StoredContent:
    """The real implementation of `RewriteContent`, which reads and writes the cluster's chunks."""

    def __init__(self, reader: Reader, writer: Writer, buffers: BufferPool, keys: ObjectKeys, timings: Timings) -> None:
        self._reader = reader
        self._writer = writer
        self._buffers = buffers
        self._keys = keys
        self._timings = timings

    async def new_object_key(self, bucket: Bucket, key: str, drafted: Encryption | None) -> tuple[NewObjectKey, bool]:
        """Return a data key for encrypting an object under the bucket's encryption settings. Also return whether it is
        the key `drafted`, which an earlier attempt at the rewrite has stored.

        The object's digests are left unencrypted, because the version keeps its ETag.
        """
        call, name = self._new_call_context(), (bucket.name, key)
        # A restored version is still encrypted if the bucket's default has been turned off since.
        choice, kept = resolve_encryption(None, bucket) or EncryptionChoice("s3"), None
        if drafted is not None:
            # The named encryption key that the earlier rewrite attempt used may have been rotated or removed since.
            with suppress(Refused, Corrupt):
                kept = await self._keys.unwrap_key_of_pending_encryption(drafted, name, call)
        try:
            return await self._keys.create_key(choice, name, call, kept or ObjectKey()), kept is not None
        except (Refused, Corrupt) as error:
            raise Unavailable(error.code, error.message) from error

    async def unwrap_object_key(self, bucket: Bucket, key: str, version: Version) -> ObjectKey:
        """Unwrap and return the object key of an encrypted version. Raises Refused (KeyUnusable) if that is refused."""
        try:
            opened = await self._keys.unwrap_version_key(version, (bucket.name, key), None, self._new_call_context())
        except Refused as error:
            raise Refused("KeyUnusable", error.message) from error
        assert opened is not None, "an encrypted version must have an object key"
        return opened

    def _new_call_context(self) -> Call:
        return Call(_STEWARD, trio.current_time() + self._timings.metadata_deadline_s, "")

    @asynccontextmanager
    async def store(
        self, bucket: Bucket, source: Part, number: int, scheme: Scheme, key: ObjectKey | None, paced: WaitForRateLimit
    ) -> AsyncIterator[tuple[Part, PendingChunks]]:
        """Read a part and store it in new chunks, encrypted with `key` if given. Yield the new part and its pending
        chunks."""
        source_key = key if source.seal else None
        async with (
            self._open_part(bucket, source, source_key) as pieces,
            self._writer.store(
                _RateLimitedIterator(pieces, paced),
                bucket=bucket,
                size=source.size,
                expected=_NO_DIGESTS,
                trace_id="",
                inline=False,
                key=key,
                number=number,
                scheme=scheme,
            ) as stored,
        ):
            part = stored.part if source_key is None else _reseal_part(source_key, number, source, stored.part)
            yield part, stored.pending
            stored.mark_committed()

    @asynccontextmanager
    async def store_chunk_under_scheme(
        self, bucket: Bucket, source: Scheme, chunk: ChunkRef, scheme: Scheme
    ) -> AsyncIterator[PendingChunks]:
        """Read a chunk and store the same bytes under another redundancy scheme. Yield the pending chunks."""
        size = chunk.chunk_bytes
        async with self._writer.open_pending_chunks(scheme, bucket.space) as pending:
            buffer = await self._buffers.acquire_for_upload(pending.buffer_bytes(size))
            try:
                await buffer.allocate_huge_pages()
                async with self._open_part(bucket, _raw_chunk_part(chunk, source, size)) as pieces:
                    filled = 0
                    async for piece in pieces:
                        buffer.view[filled : filled + len(piece)] = piece
                        filled += len(piece)
                chunk_id, hashes = await trio.to_thread.run_sync(compute_id_and_hashes, buffer.view[:size])
                if chunk_id != chunk.chunk_id:
                    raise Corrupt(
                        "BadChunk",
                        f"chunk {chunk.chunk_id.hex()} was corrupted in the steward's memory after it was read",
                    )
                upload = await pending.store(HashedChunk(chunk_id, hashes, buffer, size))
            finally:
                buffer.release()
            await upload.wait_stored()
            yield pending

    async def probe(self, bucket: Bucket, scheme: Scheme, chunk: ChunkRef) -> None:
        """Check that a chunk is readable, by reading one verified block of it."""
        async with self._open_part(bucket, _raw_chunk_part(chunk, scheme, 1)):
            record_step_progress()

    def _open_part(
        self, bucket: Bucket, part: Part, key: ObjectKey | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[memoryview]]:
        version = Version(
            0, 0, part.size, "", "", Parts((part,)), encryption=None if key is None else _PLACEHOLDER_ENCRYPTION
        )
        return self._reader.open(ObjectFound(bucket, version), 0, part.size, trace_id="", key=key)


def _raw_chunk_part(chunk: ChunkRef, scheme: Scheme, size: int) -> Part:
    """Return a part whose content is the first `size` raw bytes of a chunk, without decompression or decryption."""
    return Part(size, b"", (ChunkRef(chunk.chunk_id, 0, size, chunk.chunk_bytes),), scheme)


def _reseal_part(key: ObjectKey, number: int, old: Part, new: Part) -> Part:
    """Return the new part with a new `seal` (its encrypted key and digests). The digests come from the old part's seal,
    because they may be stored nowhere else.

    Raises Corrupt if the old part's seal was made for another part number.
    """
    before, after = (key.decrypt_part_secret(number, part.size, part.chunks, part.seal) for part in (old, new))
    return replace(new, seal=key.encrypt_part_secret(number, new.size, new.chunks, before._replace(key=after.key)))


class _RateLimitedIterator:
    """A rate-limited iterator over pieces of data. It is a class because, unlike a generator, it needs no closing."""

    def __init__(self, pieces: AsyncIterator[memoryview], paced: WaitForRateLimit) -> None:
        self._pieces = pieces
        self._paced = paced

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        piece = await anext(self._pieces)
        await self._paced(len(piece))
        return piece
