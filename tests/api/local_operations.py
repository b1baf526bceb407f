"""The operations over real chunk daemons and the real state machine in memory."""

import hashlib
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.object_keys import ObjectKeys
from api.core.kms.service import KeyService
from api.core.operations.operations import Operations
from api.core.operations.values import (
    MetadataChanges,
    NewObject,
    ObjectDescription,
    ObjectToCopy,
    RequestedPart,
    WriteResult,
)
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import Digester, ExpectedDigests
from api.runtime.http.ranges import Span
from cluster.limits import Limits
from cluster.sealing import Sealer
from metaraft.protocol.model import ChecksumAlgorithm, Replicated, Upload, VersionSelector
from metaraft.protocol.queries.objects import ObjectFound
from tests.api.chunk_daemons import NOTHING_EXPECTED, ChunkDaemons, running_daemons
from tests.api.local_metadata import FakeMetadata, authorizer_over
from tests.api.protocols.s3.messages import Pieces
from tests.replicas import replicas_below

PLAIN = NewObject(ObjectDescription("text/plain", {}, {}))
UNCHANGED = NewObject(MetadataChanges())
PART_BYTES_MIN = 1000
LIMITS = Limits(disk_reserve_bytes=0, part_bytes_min=PART_BYTES_MIN)


class Body(Pieces):
    """A request body in packets of one size."""

    def __init__(self, data: bytes, packet_bytes: int = 65536) -> None:
        super().__init__(data[start : start + packet_bytes] for start in range(0, len(data), packet_bytes))


class Caller:
    """Calls operations as root, with defaults for the most common ones."""

    def __init__(self, do: Operations) -> None:
        self.do = do

    def call(self, idempotency: str | None = None) -> Call:
        """A call of root."""
        return Call(Principal("root", "root"), trio.current_time() + 10, "", idempotency)

    async def put(self, key: str, data: bytes, bucket: str = "bucket", new: NewObject = PLAIN) -> WriteResult:
        """Write an object."""
        return await self.do.objects.put(
            bucket,
            key,
            new,
            Body(data),
            size=len(data),
            expected=NOTHING_EXPECTED,
            condition=NO_CONDITION,
            call=self.call(),
        )

    async def find(
        self,
        key: str,
        bucket: str = "bucket",
        *,
        version: VersionSelector | None = None,
        offset: int = 0,
        part: int | None = None,
    ) -> ObjectFound:
        """A version as a GET finds it."""
        return await self.do.objects.find(
            bucket, key, self.call(), with_holders=True, version=version, offset=offset, part=part
        )

    async def get(self, key: str, bucket: str = "bucket", version: VersionSelector | None = None) -> bytes:
        """Read a version."""
        return await self.content(await self.find(key, bucket, version=version))

    async def content(self, found: ObjectFound, start: int = 0, stop: int | None = None) -> bytes:
        """Read a span of a version that was found."""
        span = Span(start, found.version.size if stop is None else stop)
        content = self.do.objects.open_content(found, span, self.call())
        if isinstance(content, bytes):
            return content
        data = bytearray()
        async with content() as pieces:
            async for piece in pieces:
                data += piece
        return bytes(data)

    async def copy(
        self,
        source: ObjectToCopy,
        key: str,
        bucket: str = "bucket",
        new: NewObject = UNCHANGED,
        *,
        algorithm: ChecksumAlgorithm | None = None,
        idempotency: str | None = None,
    ) -> WriteResult:
        """Copy an object without a condition."""
        conditions = {"source_condition": NO_CONDITION, "condition": NO_CONDITION}
        call = self.call(idempotency)
        return await self.do.objects.copy(source, (bucket, key), new, call=call, algorithm=algorithm, **conditions)

    async def begin(self, key: str, bucket: str = "bucket") -> Upload:
        """Create an upload without a checksum."""
        return await self.do.uploads.create(bucket, key, PLAIN, None, self.call())

    async def part(
        self,
        upload: Upload,
        number: int,
        data: bytes,
        bucket: str = "bucket",
        algorithms: tuple[ChecksumAlgorithm, ...] = (),
    ) -> RequestedPart:
        """Write a part; returns what names it in the completion."""
        stored = await self.do.upload_parts.put(
            bucket,
            upload.key,
            upload.upload_id,
            number,
            Body(data),
            size=len(data),
            expected=ExpectedDigests(algorithms=algorithms),
            call=self.call(),
        )
        return RequestedPart(number, f'"{stored.etag}"')

    async def complete(self, upload: Upload, *parts: RequestedPart, bucket: str = "bucket") -> WriteResult:
        """Complete an upload without a condition."""
        return await self.do.uploads.complete(
            bucket, upload.key, upload.upload_id, parts, condition=NO_CONDITION, call=self.call()
        )

    async def upload(self, key: str, *datas: bytes, bucket: str = "bucket") -> WriteResult:
        """Upload an object in parts 1, 2, ..."""
        upload = await self.begin(key, bucket)
        parts = [await self.part(upload, number, data, bucket) for number, data in enumerate(datas, 1)]
        return await self.complete(upload, *parts, bucket=bucket)


async def _no_warnings(*_):
    return []


class LocalOperations(Caller):
    """The operations of one API process over `meta` and the daemons of `disks`, with a bucket `bucket`."""

    def __init__(self, disks: ChunkDaemons, meta: FakeMetadata) -> None:
        super().__init__(
            Operations.build(
                meta,
                disks.writer,
                disks.reader,
                ObjectKeys(KeyService(meta, Sealer(bytes(32)))),
                authorizer_over(meta),
                scheme=Replicated(3),
                limits=disks.config.limits,
                clock=trio.current_time,
                check_route=_no_warnings,
                commit_s=10,
            )
        )
        self.disks = disks
        self.meta = meta

    def chunks_on_disks(self) -> set[str]:
        """The ids of all chunks on any disk."""
        return {replica.name for replica in replicas_below(Path(self.disks.config.base))}


@asynccontextmanager
async def running_operations(
    root: Path,
    *,
    nodes: int = 3,
    limits: Limits = LIMITS,
    up: bool = True,
    most_s: float = 60,
    zones: str = "",
    **timings: float,
) -> AsyncGenerator[LocalOperations]:
    """The operations over `nodes` daemons; `up`: whether they run."""
    meta = FakeMetadata()
    running = range(nodes if up else 0)
    async with running_daemons(
        root, nodes=nodes, limits=limits, metadata=meta, up=running, most_s=most_s, zones=zones, **timings
    ) as disks:
        for number in running:  # a daemon that connects late is registered before its first status
            await disks.nodes.wait_for_first_status(disks.clients[number].name)
        found = LocalOperations(disks, meta)
        await found.do.buckets.create("bucket", found.call())
        yield found


def etag_of(*datas: bytes) -> str:
    """The ETag of an object with these parts, as documented by S3."""
    digests = b"".join(hashlib.md5(data).digest() for data in datas)
    return f"{hashlib.md5(digests).hexdigest()}-{len(datas)}"


def digest(algorithm: ChecksumAlgorithm, data: bytes) -> bytes:
    """The digest of some bytes."""
    digester = Digester((algorithm,))
    digester.update(data)
    return digester.digests().values[algorithm]
