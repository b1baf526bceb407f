"""Reads the content of a version and stores it again, through the same data path as the requests of clients."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol, Self

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.data.buffers import BufferPool
from api.core.data.chunk_upload import NamedChunk
from api.core.data.pending_chunks import PendingChunks
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.encryption.choice import chosen
from api.core.encryption.cipher import ObjectKey
from api.core.kms.object_keys import NewKey, ObjectKeys
from api.runtime.http.digests import ExpectedDigests
from api.runtime.workers.worker import note_progress
from chunkd.protocol.chunk_format import name_chunk
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import Timings
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Bucket, ChunkRef, Part, Parts, Scheme, Version
from metaraft.protocol.named_keys import WrappedKey
from metaraft.protocol.queries.objects import ObjectFound

_STEWARD = Principal("steward", "root")
_NO_DIGESTS = ExpectedDigests(algorithms=())
_OPENED = Encryption("s3", WrappedKey(b""))
"""Marks a version as encrypted for a reader that gets its object key."""

type Paced = Callable[[int], Awaitable[None]]
"""Waits until this many bytes of content may be stored."""


class Content(Protocol):
    """What a rewrite does with bytes and keys; the simulator has none. The methods raise the errors of the data path.

    The chunks that a context yields count as committed if it is left without an error.
    """

    async def key(self, bucket: Bucket, key: str, drafted: Encryption | None) -> tuple[NewKey, bool]:
        """An object key under the bucket's encryption, and whether it is the `drafted` one. Raises Unavailable."""

    async def open_key(self, bucket: Bucket, key: str, version: Version) -> ObjectKey:
        """The object key of an encrypted version. Raises Refused (KeyUnusable), Corrupt, Unavailable."""

    def store(
        self, bucket: Bucket, source: Part, number: int, scheme: Scheme, key: ObjectKey | None, paced: Paced
    ) -> AbstractAsyncContextManager[tuple[Part, PendingChunks]]:
        """Store a part in new chunks: compressed if the bucket says so, and encrypted with the `key`. A part that is
        encrypted already must have that key."""

    def recode(
        self, bucket: Bucket, source: Scheme, chunk: ChunkRef, scheme: Scheme
    ) -> AbstractAsyncContextManager[PendingChunks]:
        """Store the whole chunk of a reference under another scheme. It keeps its id."""

    async def probe(self, bucket: Bucket, scheme: Scheme, chunk: ChunkRef) -> None:
        """Read one verified block of a chunk."""


class StoredContent:
    """The `Content` of a cluster."""

    def __init__(self, reader: Reader, writer: Writer, buffers: BufferPool, keys: ObjectKeys, timings: Timings) -> None:
        self._reader = reader
        self._writer = writer
        self._buffers = buffers
        self._keys = keys
        self._timings = timings

    async def key(self, bucket: Bucket, key: str, drafted: Encryption | None) -> tuple[NewKey, bool]:
        """See `Content`. The key leaves digests readable, because the version keeps its ETag."""
        call, name = self._call(), (bucket.name, key)
        choice, kept = chosen(None, bucket), None
        if choice is None:
            raise Refused("NotQueued", "the bucket has stopped encrypting")
        if drafted is not None:
            with suppress(Refused, Corrupt):  # its named key was rotated or removed meanwhile
                kept = await self._keys.open_draft(drafted, name, call)
        try:
            return await self._keys.new(choice, name, call, kept or ObjectKey()), kept is not None
        except (Refused, Corrupt) as error:
            raise Unavailable(error.code, error.message) from error

    async def open_key(self, bucket: Bucket, key: str, version: Version) -> ObjectKey:
        """See `Content`."""
        try:
            opened = await self._keys.open_version(version, (bucket.name, key), None, self._call())
        except Refused as error:
            raise Refused("KeyUnusable", error.message) from error
        assert opened is not None, "the version is encrypted"
        return opened

    def _call(self) -> Call:
        return Call(_STEWARD, trio.current_time() + self._timings.metadata_deadline_s, "")

    @asynccontextmanager
    async def store(
        self, bucket: Bucket, source: Part, number: int, scheme: Scheme, key: ObjectKey | None, paced: Paced
    ) -> AsyncIterator[tuple[Part, PendingChunks]]:
        """See `Content`."""
        source_key = key if source.seal else None
        async with (
            self._open(bucket, source, source_key) as pieces,
            self._writer.store(
                _PacedPieces(pieces, paced),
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
            part = stored.part if source_key is None else _resealed(source_key, number, source, stored.part)
            yield part, stored.pending
            stored.committed()

    @asynccontextmanager
    async def recode(
        self, bucket: Bucket, source: Scheme, chunk: ChunkRef, scheme: Scheme
    ) -> AsyncIterator[PendingChunks]:
        """See `Content`."""
        size = chunk.chunk_bytes
        async with self._writer.pending(scheme, bucket.space) as pending:
            buffer = await self._buffers.acquire_for_upload(pending.buffer_bytes(size))
            try:
                await buffer.prepare()
                async with self._open(bucket, _as_stored(chunk, source, size)) as pieces:
                    filled = 0
                    async for piece in pieces:
                        buffer.view[filled : filled + len(piece)] = piece
                        filled += len(piece)
                chunk_id, hashes = await trio.to_thread.run_sync(name_chunk, buffer.view[:size])
                if chunk_id != chunk.chunk_id:
                    raise Corrupt("BadChunk", f"chunk {chunk.chunk_id.hex()} has changed in this process's memory")
                upload = await pending.store(NamedChunk(chunk_id, hashes, buffer, size))
            finally:
                buffer.release()
            await upload.wait_stored()
            yield pending

    async def probe(self, bucket: Bucket, scheme: Scheme, chunk: ChunkRef) -> None:
        """See `Content`."""
        async with self._open(bucket, _as_stored(chunk, scheme, 1)):
            note_progress()

    def _open(
        self, bucket: Bucket, part: Part, key: ObjectKey | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[memoryview]]:
        version = Version(0, 0, part.size, "", "", Parts((part,)), encryption=None if key is None else _OPENED)
        return self._reader.open(ObjectFound(bucket, version), 0, part.size, trace_id="", key=key)


def _as_stored(chunk: ChunkRef, scheme: Scheme, size: int) -> Part:
    """A part whose content is the first bytes of a chunk as they are stored, so compressed or encrypted."""
    return Part(size, b"", (ChunkRef(chunk.chunk_id, 0, size, chunk.chunk_bytes),), scheme)


def _resealed(key: ObjectKey, number: int, old: Part, new: Part) -> Part:
    """The new part with the digests from the seal of the old part, which may be stored nowhere else. Raises Corrupt if
    the old part was sealed under another number."""
    before, after = (key.open_part(number, part.size, part.chunks, part.seal) for part in (old, new))
    return replace(new, seal=key.seal_part(number, new.size, new.chunks, before._replace(key=after.key)))


class _PacedPieces:
    """Pieces that come no faster than the pace allows. Unlike a generator, it needs no closing."""

    def __init__(self, pieces: AsyncIterator[memoryview], paced: Paced) -> None:
        self._pieces = pieces
        self._paced = paced

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        piece = await anext(self._pieces)
        await self._paced(len(piece))
        return piece
