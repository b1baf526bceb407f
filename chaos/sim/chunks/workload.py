"""Clients of one API process: they store, copy, read and delete objects that share chunks from a small pool."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext

import trio

from api.core.data.writer import StoredBody
from chaos.sim.chunks.contents import ARCHIVE_POOL, POOL
from chaos.sim.chunks.invariants import InvariantChecker
from chaos.sim.chunks.uploads import Uploader
from chaos.sim.chunks.world import TIMINGS, World
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CopyPart, CreateUpload, PutPart
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.queries.uploads import ListParts

type Upload = tuple[str, str, bytes]
"""Bucket, key and id of a multipart upload."""

UPLOADS_MAX = 20
"""The number of multipart uploads that a process keeps track of. It abandons older uploads."""

KEYS = 100
"""The number of distinct keys in each bucket."""

ARCHIVE, ARCHIVE_SHARE, ARCHIVE_FILLED = "archive", 0.02, 200
"""The name of the bucket with long-lived objects, the fraction of operations that use it, and the number of initial
operations (on all buckets) during which it is filled faster."""

PAUSE_S = 0.15
"""Mean time between two operations of a client."""


class Workload:
    """The simulated clients of one API process. `buckets` has the names of all buckets except the archive bucket, which
    holds the long-lived objects."""

    def __init__(
        self, world: World, meta: MetaCalls, uploader: Uploader, checker: InvariantChecker, buckets: Sequence[str]
    ) -> None:
        self._world = world
        self._meta = meta
        self._uploader = uploader
        self._checker = checker
        self._names = buckets
        self._buckets: dict[str, Bucket] = {}
        self._uploads: list[Upload] = []
        weights: dict[Callable[[str, str], Awaitable[object]], int] = {
            self._put: 40,
            self._delete: 25,
            self._copy: 8,
            self._read: 10,
            self._create_upload: 3,
            self._put_part: 8,
            self._copy_part: 2,
            self._complete_upload: 3,
            self._abort_upload: 1,
        }
        self._operations = [operation for operation, weight in weights.items() for _ in range(weight)]

    async def run_client(self) -> None:
        """Run one random operation after another, until the simulation has no operations left."""
        world, random = self._world, self._world.random
        while True:
            await self._world.clock.sleep(2 * PAUSE_S * random.random())
            if not world.try_start_operation():
                return
            operation = random.choice(self._operations)
            share = ARCHIVE_SHARE if world.counts["operations"] > ARCHIVE_FILLED else 0.5
            bucket = ARCHIVE if world.chance(share) else random.choice(self._names)
            key = str(random.randrange(KEYS))
            scope = trio.move_on_after(0.1 * random.random()) if world.should_inject_fault(0.03) else nullcontext()
            with scope:  # some clients disconnect, at any step
                try:
                    await operation(bucket, key)
                except TrilithError as error:
                    world.counts[f"operations that failed with {error.code}"] += 1
                else:
                    world.counts["completed operations"] += 1

    async def _cached_bucket(self, name: str) -> Bucket:
        """Return a bucket's settings, usually from a cache, so that its number of copies may be out of date."""
        if name not in self._buckets or self._world.chance(0.1):
            self._buckets[name] = (await self._meta.read(GetBucket(name))).bucket
        return self._buckets[name]

    def _random_chunks(self, name: str) -> list[bytes]:
        pool = ARCHIVE_POOL if name == ARCHIVE else POOL
        return self._world.random.sample(pool, self._world.random.choice((1, 1, 1, 1, 2, 3)))

    # ---- objects

    async def _put(self, name: str, key: str) -> None:
        bucket = await self._cached_bucket(name)

        def build(stored: StoredBody) -> PutObject:
            return PutObject(
                bucket=name,
                bucket_id=bucket.bucket_id,
                key=key,
                size=stored.size,
                etag=stored.etag,
                content_type="",
                body=stored.body,
                chunks=stored.chunks(),
            )

        await self._uploader.upload(self._random_chunks(name), bucket.scheme, build)

    async def _delete(self, name: str, key: str) -> None:
        await self._meta.commit(DeleteObject(name, key))

    async def _copy(self, name: str, key: str) -> None:
        source = self._world.random.choice(self._names), str(self._world.random.randrange(KEYS))
        await self._meta.commit(CopyObject(*source, name, key))

    async def _read(self, name: str, key: str) -> None:
        """Read an object, and check that its chunks stay readable even if it is overwritten or deleted meanwhile."""
        found = await self._meta.read(GetObject(name, key))
        began = trio.current_time()
        chunk_ids = [*found.holders, *(stripe.chunk_id for stripe in found.stripes)]
        pause_s = TIMINGS.horizon_full_s / len(chunk_ids) if chunk_ids and self._world.chance(0.1) else 0.01
        for chunk_id in chunk_ids:
            await self._world.clock.sleep(pause_s * self._world.random.random())
            if not self._checker.is_chunk_readable(chunk_id):
                after = trio.current_time() - began
                self._world.fail(
                    "readability",
                    f"chunk {chunk_id.hex()[:8]} became unreadable {after:.1f} s after a read of its object began",
                )

    # ---- multipart uploads

    async def _create_upload(self, name: str, key: str) -> None:
        command = CreateUpload(name, key, self._world.random.randbytes(8), "")
        done = await self._meta.commit(command)
        self._uploads = [*self._uploads[-UPLOADS_MAX:], (name, key, done.upload.upload_id)]

    async def _put_part(self, _name: str, _key: str) -> None:
        if not self._uploads:
            return
        name, key, upload_id = self._world.random.choice(self._uploads)
        bucket = await self._cached_bucket(name)

        def build(stored: StoredBody) -> PutPart:
            return PutPart(
                bucket=name,
                bucket_id=bucket.bucket_id,
                key=key,
                upload_id=upload_id,
                number=self._world.random.randint(1, 3),
                etag="",
                part=stored.part,
                chunks=stored.chunks(),
            )

        await self._uploader.upload(self._random_chunks(name), bucket.scheme, build)

    async def _copy_part(self, source: str, source_key: str) -> None:
        if not self._uploads:
            return
        name, key, upload_id = self._world.random.choice(self._uploads)
        found = await self._meta.read(GetObject(source, source_key))
        command = CopyPart(
            bucket=name,
            key=key,
            upload_id=upload_id,
            number=4,
            etag="",
            md5=bytes(16),
            checksums={},
            source_bucket=source,
            source_key=source_key,
            source_revision=found.version.revision,
            start=0,
            stop=found.version.size // 2,
        )
        await self._meta.commit(command)

    async def _complete_upload(self, _name: str, _key: str) -> None:
        """Complete an upload with some of its parts."""
        if not self._uploads:
            return
        name, key, upload_id = self._world.random.choice(self._uploads)
        found = await self._meta.read(ListParts(name, key, upload_id))
        numbers = tuple(part.number for part in found.parts if self._world.chance(0.8))
        command = CompleteUpload(name, key, upload_id, found.upload.generation, numbers, "")
        await self._meta.commit(command)
        self._forget_upload((name, key, upload_id))

    async def _abort_upload(self, _name: str, _key: str) -> None:
        if self._uploads:
            upload = self._world.random.choice(self._uploads)
            await self._meta.commit(AbortUpload(*upload))
            self._forget_upload(upload)

    def _forget_upload(self, upload: Upload) -> None:
        if upload in self._uploads:
            self._uploads.remove(upload)
