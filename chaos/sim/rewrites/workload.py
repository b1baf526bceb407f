"""Clients that store, copy, tag and delete objects, and an operator who keeps changing how buckets store them."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from hashlib import sha256

import trio

from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, World
from chaos.sim.rewrites.content import SimulatedContent
from cluster.errors import TrilithError
from cluster.limits import KIB, MIB
from metaraft.protocol.base import Command, Query
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketEncryption, SetScheme, SetVersioning
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.uploads import CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import ChunkRef, Coded, Inline, Part, Parts, Replicated, Which, scheme_for
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.quotas import SetQuota
from metaraft.protocol.rewriting.commands import EncryptExisting

BUCKETS = ("plain", "versioned")
KEYS = tuple("abcdef")
SCHEMES = (Replicated(2), Replicated(3), Coded(2, 1), Coded(4, 2))

_POOL = tuple(
    ChunkRef(sha256(bytes([number])).digest(), 0, size, size) for number, size in enumerate([MIB] * 20 + [KIB] * 5)
)
"""So few chunks that objects, drafts and garbage often share them."""


class Workload:
    """The clients of one process."""

    def __init__(self, world: World, meta: MetadataClient, content: SimulatedContent) -> None:
        self._world = world
        self._random = world.random
        self._meta = meta
        self._content = content

    async def create_buckets(self) -> None:
        """With a feed and a quota, which no rewrite may touch."""
        for name in BUCKETS:
            await self._commit(CreateBucket(name, "root", Replicated(3)))
            await self._commit(SwitchFeed(name, on=True))
            await self._commit(SetQuota("bucket", name, 1 << 60))
        await self._commit(SetVersioning("versioned", "enabled"))

    async def run_client(self) -> None:
        """Do one operation after the other, while the world has some left."""
        operations: list[Callable[[str, str], Awaitable[None]]] = [
            *(self._put, self._put, self._put_inline, self._upload, self._upload),
            *(self._copy, self._copy, self._tag, self._delete, self._delete),
        ]
        while self._world.take_operation():
            await self._world.clock.sleep(3 * self._random.random())
            with suppress(TrilithError):
                await self._random.choice(operations)(self._random.choice(BUCKETS), self._random.choice(KEYS))

    async def run_operator(self) -> None:
        """Change the scheme or the encryption of a bucket now and then, until cancelled."""
        while True:
            await self._world.clock.sleep(20 * self._random.random())
            name, draw = self._random.choice(BUCKETS), self._random.random()
            with suppress(TrilithError):
                if draw < 0.6:
                    await self._commit(SetScheme(name, self._random.choice(SCHEMES)))
                elif draw < 0.8:
                    await self._commit(SetBucketEncryption(name, None))
                else:
                    await self._commit(SetBucketEncryption(name, BucketEncryption("s3")))
                    await self._commit(EncryptExisting(name))

    async def _part(self, name: str) -> tuple[int, Part]:
        """The id of a bucket, and a part for it."""
        bucket = (await self._read(GetBucket(name))).bucket
        chunks = tuple(self._random.sample(_POOL, self._random.randint(1, 3)))
        size = sum(ref.length for ref in chunks)
        return bucket.bucket_id, Part(size, self._random.randbytes(16), chunks, scheme_for(bucket.scheme, size))

    async def _put(self, name: str, key: str) -> None:
        bucket_id, part = await self._part(name)
        async with self._content.stored(part.chunks, part.scheme) as pending:
            body, chunks = Parts((part,)), pending.for_commit()
            await self._commit(PutObject(name, bucket_id, key, part.size, part.md5.hex(), "", body, chunks=chunks))

    async def _put_inline(self, name: str, key: str) -> None:
        bucket_id, data = (await self._read(GetBucket(name))).bucket.bucket_id, self._random.randbytes(20)
        await self._commit(PutObject(name, bucket_id, key, len(data), data.hex(), "", Inline(data)))

    async def _upload(self, name: str, key: str) -> None:
        upload_id = (await self._commit(CreateUpload(name, key, self._random.randbytes(8), ""))).upload.upload_id
        numbers = sorted(self._random.sample(range(1, 6), self._random.randint(1, 3)))
        for number in numbers:
            bucket_id, part = await self._part(name)
            async with self._content.stored(part.chunks, part.scheme) as pending:
                await self._commit(PutPart(name, bucket_id, key, upload_id, number, "", part, pending.for_commit()))
        await self._commit(CompleteUpload(name, key, upload_id, len(numbers), tuple(numbers), ""))

    async def _copy(self, name: str, key: str) -> None:
        source = self._random.choice(BUCKETS), self._random.choice(KEYS)
        version = (await self._read(GetObject(*source))).version
        await self._world.clock.sleep(self._random.random())
        await self._commit(
            CopyObject(*source, name, key, source_revision=version.revision, encryption=version.encryption)
        )

    async def _tag(self, name: str, key: str) -> None:
        await self._commit(SetTags(name, key, {"tag": str(self._random.random())}))

    async def _delete(self, name: str, key: str) -> None:
        """Delete the newest version for good."""
        version = (await self._read(GetObject(name, key))).version
        await self._commit(DeleteObject(name, key, which=Which(None if version.null else version.revision)))

    async def _read[A](self, query: Query[A]) -> A:
        return await self._meta.read(query, deadline=trio.current_time() + TIMINGS.metadata_deadline_s)

    async def _commit[R](self, command: Command[R]) -> R:
        return await self._meta.commit(command, deadline=trio.current_time() + TIMINGS.metadata_deadline_s)
