"""The S3 dialect over real chunk daemons and the real state machine. The test sets the principal of each request; there
are no signatures."""

import base64
import hashlib
import zlib
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from api.core.access.principal import Principal
from api.core.operations.operations import Operations
from api.protocols.s3.buckets.buckets import BucketHandlers
from api.protocols.s3.buckets.configurations import ConfigurationHandlers
from api.protocols.s3.buckets.lifecycle import LifecycleHandlers
from api.protocols.s3.buckets.listings import ListingHandlers
from api.protocols.s3.composition import build_object_handlers
from api.protocols.s3.cross_origin import CorsHandlers
from api.protocols.s3.dialect import S3Components, S3Dialect
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.bucket_rules import BucketAccessHandlers
from api.protocols.s3.permissions.new_buckets import NewBucketAuthorizer
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.permissions.originals import ImportHeaderAuthorizer
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.runtime.http.messages import Request, parse_headers
from cluster.limits import Limits
from metaraft.protocol.client import AccessMetadata
from tests.api.local_metadata import access_over
from tests.api.local_operations import LIMITS, LocalOperations, running_operations
from tests.api.protocols.s3.dialect_client import ROOT, FixedPrincipal, NoPosts
from tests.api.protocols.s3.messages import Pieces
from tests.http_response import HttpResponse

BUCKET = "/bucket"
DOMAINS = ("s3.test",)


class Caller:
    """A client of the dialect over some operations. Methods without a bucket use `bucket`."""

    def __init__(
        self, meta: AccessMetadata, operations: Operations, limits: Limits, answers: SlowOperationResponder
    ) -> None:
        buckets = operations.buckets
        access, cors = access_over(meta, buckets), CorsHandlers(buckets)
        acls = AclResolver(access)
        handlers = {
            **BucketHandlers(
                buckets, NewBucketAuthorizer(acls), Regions(), ImportHeaderAuthorizer(meta, acls.access.authorizer)
            ).handlers_by_operation(),
            **BucketAccessHandlers(acls).handlers_by_operation(),
            **ListingHandlers(buckets, operations.listing, Regions(), access.authorizer).handlers_by_operation(),
            **ConfigurationHandlers(buckets, operations.objects).handlers_by_operation(),
            **LifecycleHandlers(operations.lifecycles).handlers_by_operation(),
            **build_object_handlers(operations, NewObjectAuthorizer(acls), limits, answers, DOMAINS),
        }
        self._authentication = FixedPrincipal()
        parts = S3Components(
            self._authentication,
            access.authorizer,
            buckets,
            cors,
            NoPosts(),
            None,
            handlers,
            DOMAINS,
            "host-1",
            Regions(),
            ImportHeaderAuthorizer(meta, acls.access.authorizer),
        )
        self.dialect = S3Dialect(parts)

    async def call(
        self,
        method: str,
        target: str | bytes,
        body: bytes | str = b"",
        headers: Mapping[str, str] | None = None,
        *,
        by: Principal = ROOT,
        length: int | None = -1,
    ) -> HttpResponse:
        """One request. `length`: the Content-Length, None for a chunked body; by default that of the body."""
        raw = target.encode() if isinstance(target, str) else target
        path, _, query = raw.partition(b"?")
        sent = body.encode() if isinstance(body, str) else body
        given = {"host": "s3.test:9000", "authorization": "verified by the caller", **(headers or {})}
        request = Request(
            method=method,
            path=path,
            query=query,
            headers=parse_headers([(name.encode(), value.encode()) for name, value in given.items()]),
            body=Pieces([sent[start : start + 65_536] for start in range(0, len(sent), 65_536)]),
            length=len(sent) if length == -1 else length,
            client="127.0.0.1",
            request_id="00000000000000a1",
            deadline=trio.current_time() + 10,
        )
        self._authentication.principal = by
        response = await self.dialect.handle(request)
        got = response.body
        if response.stream is not None and method != "HEAD":
            async with response.stream() as pieces:
                got = b"".join([bytes(piece) async for piece in pieces])
        if response.length is not None and method != "HEAD":
            assert response.length == len(got)
        fields = dict(response.headers)
        assert len(fields) == len(response.headers), "no header comes twice"
        if response.length is not None:
            fields["content-length"] = str(response.length)
        return HttpResponse(response.status, fields, got)

    async def put(self, target: str, data: bytes | str = b"", headers: Mapping[str, str] | None = None) -> HttpResponse:
        """A PUT that must succeed, on a path below the bucket."""
        answer = await self.call("PUT", f"{BUCKET}/{target}", data, headers)
        assert answer.status == 200, answer.body
        return answer

    async def get(self, target: str, headers: Mapping[str, str] | None = None) -> HttpResponse:
        """A GET on a path below the bucket."""
        return await self.call("GET", f"{BUCKET}/{target}", headers=headers)

    async def head(self, target: str, headers: Mapping[str, str] | None = None) -> HttpResponse:
        """A HEAD on a path below the bucket."""
        return await self.call("HEAD", f"{BUCKET}/{target}", headers=headers)

    async def delete(self, target: str, headers: Mapping[str, str] | None = None) -> HttpResponse:
        """A DELETE on a path below the bucket."""
        return await self.call("DELETE", f"{BUCKET}/{target}", headers=headers)

    async def versioning(self, status: str = "Enabled") -> None:
        """Set the versioning of the bucket."""
        body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
        assert (await self.call("PUT", f"{BUCKET}?versioning", body)).status == 200

    async def begin(self, key: str, headers: Mapping[str, str] | None = None) -> str:
        """Create an upload; returns its id."""
        answer = await self.call("POST", f"{BUCKET}/{key}?uploads", headers=headers)
        assert answer.status == 200, answer.body
        return answer.tree.value("UploadId") or ""

    async def upload(self, key: str, *datas: bytes, headers: Mapping[str, str] | None = None) -> HttpResponse:
        """Upload an object in parts 1, 2, ..., without checksums of parts."""
        upload = await self.begin(key, headers)
        etags = [
            (await self.put(f"{key}?partNumber={number}&uploadId={upload}", data)).headers["etag"]
            for number, data in enumerate(datas, 1)
        ]
        return await self.complete(key, upload, enumerate(etags, 1))

    async def complete(
        self, key: str, upload: str, parts: Iterable[tuple[int, str]], headers: Mapping[str, str] | None = None
    ) -> HttpResponse:
        """Complete an upload of parts by number and ETag."""
        return await self.call("POST", f"{BUCKET}/{key}?uploadId={upload}", completion(*parts), headers)


class LocalDialect(Caller):
    """A client of the dialect over `do`."""

    def __init__(self, do: LocalOperations, limits: Limits, answers: SlowOperationResponder) -> None:
        super().__init__(do.meta, do.do, limits, answers)
        self.do = do


def completion(*parts: tuple[int, str] | tuple[int, str, str]) -> str:
    """The document that completes an upload. A third text has more elements of the part."""
    inner = "".join(
        f"<Part><PartNumber>{part[0]}</PartNumber><ETag>{part[1]}</ETag>{''.join(part[2:])}</Part>" for part in parts
    )
    return f"<CompleteMultipartUpload>{inner}</CompleteMultipartUpload>"


@asynccontextmanager
async def running_dialect(root: Path, *, limits: Limits = LIMITS, disks: bool = True) -> AsyncGenerator[LocalDialect]:
    """The dialect over three daemons in a folder. Without `disks` none runs, so only small objects can be stored."""
    async with running_operations(root, limits=limits, up=disks) as do, trio.open_nursery() as nursery:
        answers = SlowOperationResponder("host-1")
        await nursery.start(answers.run)
        yield LocalDialect(do, limits, answers)
        nursery.cancel_scope.cancel()


def b64(raw: bytes) -> str:
    """Base64, as in checksum headers."""
    return base64.b64encode(raw).decode()


def md5(data: bytes) -> str:
    """The value of Content-MD5."""
    return b64(hashlib.md5(data).digest())


def crc32(data: bytes) -> str:
    """The value of the CRC32 header."""
    return b64(zlib.crc32(data).to_bytes(4, "big"))


def sha256(data: bytes) -> str:
    """The value of the SHA-256 header."""
    return b64(hashlib.sha256(data).digest())


def sha1(data: bytes) -> str:
    """The value of the SHA-1 header."""
    return b64(hashlib.sha1(data).digest())
