"""The S3 dialect over metadata in memory. The test sets the principal of each request; there are no signatures."""

from collections.abc import Callable, Iterable

import trio

from api.core.access.principal import ANONYMOUS, Principal
from api.core.operations.buckets import Buckets
from api.core.operations.listings import Listing
from api.protocols.s3.auth.payload import parse_payload_header
from api.protocols.s3.auth.signed_body import open_body
from api.protocols.s3.buckets.buckets import BucketHandlers
from api.protocols.s3.buckets.configurations import ConfigurationHandlers
from api.protocols.s3.buckets.listings import ListingHandlers
from api.protocols.s3.cross_origin import CorsHandlers
from api.protocols.s3.dialect import S3Components, S3Dialect
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.bucket_rules import BucketAccessHandlers
from api.protocols.s3.permissions.new_buckets import NewBucketAuthorizer
from api.protocols.s3.permissions.originals import ImportHeaderAuthorizer
from api.protocols.s3.protocol.request import AuthenticatedRequest, Handler
from api.runtime.http.messages import Request, Response, parse_headers
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from metaraft.protocol.results import Result
from tests.api.local_metadata import FakeMetadata, access_over
from tests.http_response import HttpResponse

ROOT = Principal("ROOTKEY", "root", "root")
ALICE = Principal("a" * 64, "user", "Alice")
BOB = Principal("b" * 64, "user", "Bob")


class _Body:
    """A body in pieces."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)

    def __aiter__(self) -> _Body:
        return self

    async def __anext__(self) -> bytes:
        await trio.lowlevel.checkpoint()
        for piece in self._pieces:
            return piece
        raise StopAsyncIteration


class FixedPrincipal:
    """Authentication that returns the principal set by the test."""

    def __init__(self) -> None:
        self.principal = ANONYMOUS

    async def authenticate(self, request: Request, bucket: str | None) -> AuthenticatedRequest:
        """The principal that the test has set."""
        del bucket
        await trio.lowlevel.checkpoint()
        body = open_body(request, parse_payload_header(request.headers), None)
        return AuthenticatedRequest(self.principal, body, request)


class NoPosts:
    """Browser uploads are not part of these tests."""

    async def answer(self, request: Request, bucket: str) -> Response:
        """Fail the test."""
        raise AssertionError(f"a form for {bucket}: {request}")


class Dialect:
    """The dialect over operations on buckets, and a client of it."""

    def __init__(
        self,
        meta: AccessMetadata,
        buckets: Buckets,
        listing: Listing,
        region: str | None = None,
    ) -> None:
        self._authentication = FixedPrincipal()
        regions, acls = Regions(region), AclResolver(access_over(meta, buckets))
        cors = CorsHandlers(buckets)
        self.handlers: dict[str, Handler] = {
            **BucketHandlers(
                buckets, NewBucketAuthorizer(acls), regions, ImportHeaderAuthorizer(meta, acls.access.authorizer)
            ).handlers_by_operation(),
            **BucketAccessHandlers(acls).handlers_by_operation(),
            **ListingHandlers(buckets, listing, regions, acls.access.authorizer).handlers_by_operation(),
            **ConfigurationHandlers(buckets, None).handlers_by_operation(),
        }
        parts = S3Components(
            self._authentication,
            acls.access.authorizer,
            buckets,
            cors,
            NoPosts(),
            None,  # nobody listens for events
            self.handlers,
            ("s3.test",),
            "host-1",
            regions,
            ImportHeaderAuthorizer(meta, acls.access.authorizer),
        )
        self._dialect = S3Dialect(parts)

    async def call(
        self, method: str, target: str, body: bytes | str = b"", *, by: Principal = ROOT, **headers: str
    ) -> HttpResponse:
        """One request; headers are named with underscores for hyphens."""
        sent = body.encode() if isinstance(body, str) else body
        fields = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
        return await self.send(method, target.encode(), sent, fields, by=by)

    async def send(
        self, method: str, target: bytes, body: bytes, fields: Iterable[tuple[bytes, bytes]], *, by: Principal = ROOT
    ) -> HttpResponse:
        """One request in bytes. Raises Refused (InvalidHeader), as the port does before any dialect."""
        path, _, query = target.partition(b"?")
        request = Request(
            method=method,
            path=path,
            query=query,
            headers={"host": "test"} | parse_headers(fields),
            body=_Body([body[:1], body[1:]]),
            length=len(body),
            client="127.0.0.1",
            request_id="00000000000000ab",
            deadline=trio.current_time() + 5,
        )
        self._authentication.principal = by
        response = await self._dialect.handle(request)
        assert response.stream is None
        if response.length is not None and method != "HEAD":
            assert response.length == len(response.body)
        return HttpResponse(response.status, dict(response.headers), response.body)


class MemoryDialect(Dialect):
    """The dialect over metadata that the test can change."""

    def __init__(
        self,
        region: str | None = None,
        *,
        meta: FakeMetadata | None = None,
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self.meta = meta or FakeMetadata()
        buckets = Buckets(self.meta, Replicated(3), trio.current_time)
        super().__init__(self.meta, buckets, Listing(self.meta, clock), region)

    def do(self, command: Command) -> Result:
        """Apply a command to the metadata."""
        return self.meta.state.do(command)

    def bucket(self, name: str = "bucket", owner: Principal = ROOT) -> None:
        """Create a bucket without the dialect."""
        self.do(CreateBucket(name, owner.name, Replicated(3)))
