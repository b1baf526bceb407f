"""Simulated clients that store, copy, tag, transition and delete objects, and an operator who keeps changing buckets
and storage classes."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from hashlib import sha256

from msgspec.structs import replace

from api.core.data.coding.bucket_schemes import buckets_by_scheme
from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.configuration import parse
from chaos.sim.chunks.world import World
from chaos.sim.rewrites.content import SimulatedContent
from cluster.errors import TrilithError
from cluster.limits import KIB, MIB
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.classes import CLASS_NAMES, describe_disk_shortage
from metaraft.protocol.commands.buckets import (
    CreateBucket,
    SetBucketEncryption,
    SetCompression,
    SetScheme,
    SetVersioning,
)
from metaraft.protocol.commands.classes import AddClass, RemoveClass, SetClassDisks
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.lifecycle import ApplyExpiries, Expiry, SetLifecycle
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, PutObject, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.commands.uploads import CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import (
    ChunkRef,
    ErasureCoded,
    Inline,
    Part,
    Parts,
    Replicated,
    Scheme,
    VersionSelector,
    scheme_for_part,
)
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.objects import GetObject

BUCKETS = ("plain", "versioned")
KEYS = tuple("abcdef")
SCHEMES = (Replicated(2), Replicated(3), ErasureCoded(2, 1), ErasureCoded(4, 2))
CLASSES: dict[str, Scheme] = {"STANDARD_IA": Replicated(2), "GLACIER_IR": ErasureCoded(2, 1)}

_RULE = {"Filter": {}, "Status": "Enabled", "Transitions": [{"Days": 0, "StorageClass": "STANDARD_IA"}]}
"""A lifecycle rule that no worker evaluates. It exists only because a transition requires its bucket to have rules."""

_POOL = tuple(
    ChunkRef(sha256(bytes([number])).digest(), 0, size, size) for number, size in enumerate([MIB] * 20 + [KIB] * 5)
)
"""The chunks that simulated objects are made of. There are so few that the same chunk is often part of an object, of an
unfinished rewrite and of the garbage."""

type ClientOperation = Callable[[str, str], Awaitable[None]]
"""One client operation, which is called with a bucket name and a key."""


class Workload:
    """The clients and operators of one API process in the rewrite simulation."""

    def __init__(self, world: World, meta: MetaCalls, content: SimulatedContent) -> None:
        self._world = world
        self._random = world.random
        self._meta = meta
        self._content = content

    async def create_buckets(self) -> None:
        """Create the buckets, each with a change feed and a quota that no rewrite may affect."""
        for name in BUCKETS:
            await self._meta.commit(CreateBucket(name, "root", Replicated(3)))
            await self._meta.commit(SwitchFeed(name, on=True))
            await self._meta.commit(SetQuota("bucket", name, 1 << 60))
            await self._meta.commit(SetLifecycle(name, stored.encode(parse({"Rules": [_RULE]}))))
        await self._meta.commit(SetVersioning("versioned", "enabled"))

    def client_operations(self) -> list[ClientOperation]:
        """Return the operations from which a client picks at random. Repeated entries are picked more often."""
        return [
            *(self._put, self._put, self._put_inline_object, self._multipart_upload, self._multipart_upload),
            *(self._copy, self._copy, self._set_tags, self._transition_storage_class, self._delete, self._delete),
        ]

    def operator_tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """Return the operator tasks that run alongside the clients."""
        return [self._run_operator, self._run_storage_class_operator]

    async def finish(self) -> None:
        """Give all disks to the STANDARD storage class if it has too few for a bucket's erasure coding, because
        fragments that do not fit on the class's disks are never moved.

        The API refuses such an erasure coding scheme, but the simulated operators commit it directly.
        """
        space = (await self._meta.read(GetSpace())).space
        if any(describe_disk_shortage(scheme, space.disks) for scheme in await buckets_by_scheme(self._meta)):
            for name in space.classes:
                await self._meta.commit(SetClassDisks(name, ()))

    async def run_client(self) -> None:
        """Run one random operation after another, until the simulation has no operations left."""
        while self._world.try_start_operation():
            await self._world.clock.sleep(3 * self._random.random())
            with suppress(TrilithError):
                await self._random.choice(self.client_operations())(
                    self._random.choice(BUCKETS), self._random.choice(KEYS)
                )

    async def _run_operator(self) -> None:
        """Change the redundancy scheme, the compression or the encryption of a bucket at random intervals, until
        cancelled."""
        while True:
            await self._world.clock.sleep(20 * self._random.random())
            name, draw = self._random.choice(BUCKETS), self._random.random()
            with suppress(TrilithError):
                if draw < 0.2:
                    await self._meta.commit(SetCompression(name, Compression(draw < 0.14, draw < 0.08, existing=True)))
                elif draw < 0.6:
                    await self._meta.commit(SetScheme(name, self._random.choice(SCHEMES)))
                elif draw < 0.8:
                    await self._meta.commit(SetBucketEncryption(name, None))
                else:
                    await self._meta.commit(SetBucketEncryption(name, BucketEncryption("s3")))
                    await self._meta.commit(EncryptExisting(name))

    async def _run_storage_class_operator(self) -> None:
        """Add a storage class, change its disks or try to remove it at random intervals, until cancelled."""
        while True:
            name, scheme = self._random.choice([*CLASSES.items()])
            with suppress(TrilithError):
                disks = (await self._meta.read(GetSpace())).space.disks
                zones = sorted({disk.zone for disk in disks}) if self._random.random() < 0.7 else []
                own = tuple(self._random.choice([one.disk_id for one in disks if one.zone == zone]) for zone in zones)
                commands = AddClass(name, scheme, own), SetClassDisks(name, own), RemoveClass(name)
                for command in commands[: 3 if self._random.random() < 0.3 else 2]:
                    with suppress(TrilithError):
                        await self._meta.commit(command)
                        self._world.counts[f"{type(command).__name__} applied"] += 1
            await self._world.clock.sleep(30 * self._random.random())

    def _random_storage_class(self) -> str:
        return self._random.choice(("", "", "", "", *CLASSES))

    async def _random_part(self, name: str, storage_class: str) -> tuple[int, Part]:
        """Return the id of a bucket, and an object part of random chunks in the redundancy scheme of the bucket or the
        storage class."""
        bucket, scheme = (await self._meta.read(GetBucket(name))).bucket, CLASSES.get(storage_class)
        scheme = bucket.scheme if scheme is None else replace(scheme, pool=CLASS_NAMES.index(storage_class))
        chunks = tuple(self._random.sample(_POOL, self._random.randint(1, 3)))
        size = sum(ref.length for ref in chunks)
        return bucket.bucket_id, Part(size, self._random.randbytes(16), chunks, scheme_for_part(scheme, size))

    async def _put(self, name: str, key: str) -> None:
        bucket_id, part = await self._random_part(name, storage_class := self._random_storage_class())
        async with self._content.store_pending_chunks(part.chunks, part.scheme) as pending:
            command = PutObject(name, bucket_id, key, part.size, part.md5.hex(), "", Parts((part,)))
            await self._meta.commit(replace(command, chunks=pending.prepare_commit(), storage_class=storage_class))

    async def _put_inline_object(self, name: str, key: str) -> None:
        bucket_id, data = (await self._meta.read(GetBucket(name))).bucket.bucket_id, self._random.randbytes(20)
        await self._meta.commit(PutObject(name, bucket_id, key, len(data), data.hex(), "", Inline(data)))

    async def _multipart_upload(self, name: str, key: str) -> None:
        await self._meta.commit(await self._stage_multipart_upload(name, key))

    async def _stage_multipart_upload(self, name: str, key: str) -> CompleteUpload:
        command = CreateUpload(name, key, self._random.randbytes(8), "", storage_class=self._random_storage_class())
        upload_id = (await self._meta.commit(command)).upload.upload_id
        numbers = sorted(self._random.sample(range(1, 6), self._random.randint(1, 3)))
        for number in numbers:
            bucket_id, part = await self._random_part(name, command.storage_class)
            async with self._content.store_pending_chunks(part.chunks, part.scheme) as pending:
                await self._meta.commit(
                    PutPart(name, bucket_id, key, upload_id, number, "", part, pending.prepare_commit())
                )
        return CompleteUpload(name, key, upload_id, len(numbers), tuple(numbers), upload_id.hex())

    async def _copy(self, name: str, key: str) -> None:
        await self._meta.commit(
            await self._build_copy_command(self._random.choice(BUCKETS), self._random.choice(KEYS), name, key)
        )

    async def _build_copy_command(self, source_bucket: str, source_key: str, name: str, key: str) -> CopyObject:
        version = (await self._meta.read(GetObject(source_bucket, source_key))).version
        await self._world.clock.sleep(self._random.random())
        command = CopyObject(source_bucket, source_key, name, key, source_revision=version.revision)
        return replace(command, encryption=version.encryption, storage_class=self._random_storage_class())

    async def _transition_storage_class(self, name: str, key: str) -> None:
        """Transition a version to a random storage class, as a lifecycle rule does."""
        found = await self._meta.read(GetObject(name, key))
        await self._world.clock.sleep(self._random.random())
        expiry = Expiry("current", key, 0, found.version.revision, storage_class=self._random.choice([*CLASSES]))
        done = await self._meta.commit(ApplyExpiries(name, found.bucket.lifecycle, (expiry,)))
        self._world.counts["transitions"] += done.moved

    async def _set_tags(self, name: str, key: str) -> None:
        await self._meta.commit(SetTags(name, key, {"tag": str(self._random.random())}))

    async def _delete(self, name: str, key: str) -> None:
        """Permanently delete the newest version of a key."""
        version = (await self._meta.read(GetObject(name, key))).version
        await self._meta.commit(
            DeleteObject(name, key, which=VersionSelector(None if version.null else version.revision))
        )
