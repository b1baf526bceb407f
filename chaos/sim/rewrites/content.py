"""Simulated object content without real bytes.

A chunk is only an id. For each rewritten chunk, the simulator records the original chunk and the key that encrypts its
part of the object. Seals (the authentication data of encrypted parts), uploads and acknowledgements use the product's
own code.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from hashlib import sha256

from api.core.data.buffers import SMALL_BYTES, BufferPool
from api.core.data.chunk_upload import HashedChunk
from api.core.data.coding.fragments import Fragment
from api.core.data.pending_chunks import PendingChunks
from api.core.data.writer import Writer
from api.core.encryption.cipher import ObjectKey, PartKey, PartSecret
from api.core.kms.object_keys import NewObjectKey
from api.steward.rewrites.content import WaitForRateLimit
from chaos.sim.chunks.world import World
from cluster.errors import Unavailable
from metaraft.protocol.compression import FRAME_BYTES, Frames
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Bucket, ChunkRef, ErasureCoded, Part, Scheme, Version
from metaraft.protocol.named_keys import WrappedKey

type Ciphertexts = dict[bytes, tuple[bytes, bytes]]
"""Maps the id of a rewritten chunk to the id of its original chunk and, if it is encrypted, to the encryption key of
its part of the object."""


class SimulatedContent:
    """A simulated `api.steward.rewrites.content.RewriteContent` for one process. The objects' encryption keys are
    stored unwrapped in the metadata."""

    def __init__(self, world: World, writer: Writer, buffers: BufferPool, ciphertexts: Ciphertexts) -> None:
        self._world = world
        self._writer = writer
        self._buffers = buffers
        self._ciphertexts = ciphertexts

    @asynccontextmanager
    async def store_pending_chunks(self, chunks: Sequence[ChunkRef], scheme: Scheme) -> AsyncIterator[PendingChunks]:
        """Store chunks, and yield them as pending (stored, but not yet committed to the metadata). Some writers stall
        first, until the daemons' acknowledgements of these chunks have expired."""
        async with self._writer.open_pending_chunks(scheme, 1) as pending:
            for ref in chunks:
                buffer = await self._buffers.acquire(SMALL_BYTES)
                named = HashedChunk(ref.chunk_id, b"", buffer, ref.chunk_bytes, _dummy_fragments(ref, scheme))
                upload = pending.start_upload(named)
                buffer.release()
                await upload.wait_stored()
            if self._world.should_inject_fault(0.01):
                await self._world.clock.sleep(2 * self._world.config.timings.horizon_s * self._world.random.random())
            yield pending

    async def new_object_key(
        self, _bucket: Bucket, _key: str, drafted: Encryption | None, /
    ) -> tuple[NewObjectKey, bool]:
        """Return an object's encryption key, and whether it is the key that an unfinished earlier rewrite (the draft)
        already uses.

        The simulated key service is sometimes unavailable, and sometimes cannot unwrap the draft's key.
        """
        await self._world.clock.sleep(self._world.random_message_delay())
        if self._world.should_inject_fault(0.01):
            raise Unavailable("VaultUnavailable", "the key service does not respond")
        kept = None if drafted is None or self._world.should_inject_fault(0.5) else drafted.key.sealed
        secret = kept or self._world.random.randbytes(32)
        return NewObjectKey(ObjectKey(secret), Encryption("s3", WrappedKey(secret))), kept is not None

    async def unwrap_object_key(self, _bucket: Bucket, _key: str, version: Version, /) -> ObjectKey:
        """Return the object's encryption key, which the simulator stores unwrapped in the version's metadata."""
        assert version.encryption is not None
        return ObjectKey(version.encryption.key.sealed)

    @asynccontextmanager
    async def store(
        self,
        bucket: Bucket,
        source: Part,
        number: int,
        scheme: Scheme,
        key: ObjectKey | None,
        paced: WaitForRateLimit,
        /,
    ) -> AsyncIterator[tuple[Part, PendingChunks]]:
        """Rewrite a part of an object by storing a new chunk for each of its chunks, and yield the new part and the
        chunks that are not committed yet."""
        await paced(source.size)
        secret, compressed = (
            self._world.random.randbytes(32),
            bucket.compression.applies_to(is_encrypted=key is not None),
        )
        chunks, seal = [], b""
        for position, ref in enumerate(source.chunks):
            stored = _frames_compressed_to_half(ref.length) if compressed else ref.length
            chunks.append(ChunkRef(sha256(secret + bytes([position])).digest(), 0, ref.length, stored))
            original, _ = self._ciphertexts.get(ref.chunk_id, (ref.chunk_id, b""))
            self._ciphertexts[chunks[-1].chunk_id] = original, b"" if key is None else secret
        if key is not None:
            seal = key.encrypt_part_secret(number, source.size, chunks, PartSecret(PartKey(secret), source.md5, b""))
        async with self.store_pending_chunks(chunks, scheme) as pending:
            yield Part(source.size, source.md5, tuple(chunks), scheme, seal=seal, compressed=compressed), pending

    @asynccontextmanager
    async def store_chunk_under_scheme(
        self, _bucket: Bucket, _source: Scheme, chunk: ChunkRef, scheme: Scheme, /
    ) -> AsyncIterator[PendingChunks]:
        """Store a chunk with another replication or erasure coding scheme."""
        async with self.store_pending_chunks((chunk,), scheme) as pending:
            yield pending

    async def probe(self, _bucket: Bucket, _scheme: Scheme, _chunk: ChunkRef, /) -> None:
        """Simulate checking that a chunk of a resumed, unfinished rewrite still exists. The check is counted and always
        succeeds, because this simulator destroys no files."""
        self._world.counts["chunks of resumed drafts"] += 1
        await self._world.clock.sleep(self._world.random_message_delay())


def file_ids_of_chunk(chunk: ChunkRef, scheme: Scheme) -> list[bytes]:
    """Return the ids of a chunk's fragments, or the chunk's own id if it is replicated."""
    if not isinstance(scheme, ErasureCoded):
        return [chunk.chunk_id]
    return [sha256(chunk.chunk_id + bytes([scheme.k, scheme.m, index])).digest() for index in range(scheme.disks)]


def _frames_compressed_to_half(size: int) -> Frames:
    return Frames.from_frame_lengths(size, (min(FRAME_BYTES, size - at) // 2 for at in range(0, size, FRAME_BYTES)))


def _dummy_fragments(chunk: ChunkRef, scheme: Scheme) -> list[Fragment]:
    ids = file_ids_of_chunk(chunk, scheme) if isinstance(scheme, ErasureCoded) else []
    return [Fragment(fragment_id, b"", memoryview(b""), b"tail") for fragment_id in ids]
