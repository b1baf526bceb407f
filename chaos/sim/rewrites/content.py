"""Content without bytes. A chunk is only an id, and an encrypted chunk remembers which plain chunk it stands for and
under which part key. Seals, uploads and acknowledgements are the product's."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from hashlib import sha256

from api.data.buffers import SMALL_BYTES, BufferPool
from api.data.chunk_upload import NamedChunk
from api.data.coding.fragments import Fragment
from api.data.pending_chunks import PendingChunks
from api.data.writer import Writer
from api.encryption.cipher import ObjectKey, PartKey, PartSecret
from api.kms.object_keys import NewKey
from api.steward.rewrites.content import Paced
from chaos.sim.chunks.world import World
from cluster.errors import Unavailable
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Bucket, ChunkRef, Coded, Part, Scheme
from metaraft.protocol.named_keys import WrappedKey

type Ciphertexts = dict[bytes, tuple[bytes, bytes]]
"""By the id of an encrypted chunk: the id of the plain chunk, and the part key."""


class SimulatedContent:
    """An `api.steward.rewrites.content.Content` for one process. Rows have object keys unwrapped."""

    def __init__(self, world: World, writer: Writer, buffers: BufferPool, ciphertexts: Ciphertexts) -> None:
        self._world = world
        self._writer = writer
        self._buffers = buffers
        self._ciphertexts = ciphertexts

    @asynccontextmanager
    async def stored(self, chunks: Sequence[ChunkRef], scheme: Scheme) -> AsyncIterator[PendingChunks]:
        """Store chunks. Some writers then stall until their acknowledgements are void."""
        async with self._writer.pending(scheme, 1) as pending:
            for ref in chunks:
                buffer = await self._buffers.acquire(SMALL_BYTES)
                upload = pending.replicate(NamedChunk(ref.chunk_id, b"", buffer, ref.length, _fragments(ref, scheme)))
                buffer.release()
                await upload.wait_stored()
            if self._world.disturbed(0.01):
                await self._world.clock.sleep(2 * self._world.config.timings.horizon_s * self._world.random.random())
            yield pending

    async def key(self, _bucket: Bucket, _key: str, drafted: Encryption | None, /) -> tuple[NewKey, bool]:
        """The key service is sometimes unavailable, and sometimes cannot open a draft's key any more."""
        await self._world.clock.sleep(self._world.delay())
        if self._world.disturbed(0.01):
            raise Unavailable("VaultUnavailable", "the key service does not respond")
        kept = None if drafted is None or self._world.disturbed(0.5) else drafted.key.sealed
        secret = kept or self._world.random.randbytes(32)
        return NewKey(ObjectKey(secret), Encryption("s3", WrappedKey(secret))), kept is not None

    @asynccontextmanager
    async def encrypt(
        self, _bucket: Bucket, source: Part, number: int, scheme: Scheme, key: ObjectKey, paced: Paced, /
    ) -> AsyncIterator[tuple[Part, PendingChunks]]:
        """Store a new chunk for each chunk of a part."""
        await paced(source.size)
        secret = self._world.random.randbytes(32)
        chunks = []
        for place, ref in enumerate(source.chunks):
            chunks.append(ChunkRef(sha256(secret + bytes([place])).digest(), 0, ref.length, ref.length))
            self._ciphertexts[chunks[-1].chunk_id] = ref.chunk_id, secret
        seal = key.seal_part(number, source.size, chunks, PartSecret(PartKey(secret), source.md5, b""))
        async with self.stored(chunks, scheme) as pending:
            yield Part(source.size, source.md5, tuple(chunks), scheme, seal=seal), pending

    @asynccontextmanager
    async def recode(
        self, _bucket: Bucket, _source: Scheme, chunk: ChunkRef, scheme: Scheme, /
    ) -> AsyncIterator[PendingChunks]:
        """Store a chunk under another scheme."""
        async with self.stored((chunk,), scheme) as pending:
            yield pending

    async def probe(self, _bucket: Bucket, _scheme: Scheme, _chunk: ChunkRef, /) -> None:
        """No fault destroys a file here."""
        self._world.counts["chunks of resumed drafts"] += 1
        await self._world.clock.sleep(self._world.delay())


def files_of(chunk: ChunkRef, scheme: Scheme) -> list[bytes]:
    """The ids of a chunk's fragments, or its own id if it is replicated."""
    if not isinstance(scheme, Coded):
        return [chunk.chunk_id]
    return [sha256(chunk.chunk_id + bytes([scheme.k, scheme.m, index])).digest() for index in range(scheme.disks)]


def _fragments(chunk: ChunkRef, scheme: Scheme) -> list[Fragment]:
    ids = files_of(chunk, scheme) if isinstance(scheme, Coded) else []
    return [Fragment(fragment_id, b"", memoryview(b""), b"tail") for fragment_id in ids]
