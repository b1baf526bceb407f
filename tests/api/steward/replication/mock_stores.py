"""Mocks of other stores. Each stands in front of a whole cluster, and differs from S3 as that store is reported to.

The mocks of GCS, R2, B2 and Ceph follow public reports and the documentation that these quote, not a real server.
"""

import re
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import h11
import trio

from tests.api.steward.replication.sites import site

SSE = "x-amz-server-side-encryption"
_CONDITIONS = ("if-match", "if-none-match")
_OF_ONE_HOP = ("host", "authorization", "x-amz-date", "x-amz-content-sha256", "content-length", "x-amz-security-token")


class Refusal(Exception):
    """Has the status, the code, the message, and optionally headers."""


@dataclass
class Request:
    method: str
    path: str
    query: str
    headers: dict
    body: bytes

    def has(self, *names):
        """The first header or parameter that begins with one of the names."""
        return next((one for one in (*self.headers, *self.query.split("&")) if one.startswith(names)), None)

    def drop(self, *names):
        self.headers = {name: value for name, value in self.headers.items() if not name.startswith(names)}

    @property
    def completes(self):
        return self.method == "POST" and self.has("uploadId")


async def s3(_request, _far):
    pass


async def gcs(request, _far):
    """The refused condition is documented. That it ignores the other headers is assumed, as the worst case."""
    if request.completes and request.has(*_CONDITIONS):
        raise Refusal(400, "NotImplemented", "preconditions in a multipart upload")
    if request.has("tagging", "object-lock", "legal-hold", "retention", "x-amz-checksum-crc", "x-amz-checksum-alg"):
        raise Refusal(400, "InvalidArgument", "an invalid argument")
    request.drop(*_CONDITIONS, SSE, "x-amz-tagging", "x-amz-object-lock", "x-amz-website")


async def r2(request, far):
    lacking = ("x-amz-tagging", "tagging", "x-amz-object-lock", "object-lock", "x-amz-website", SSE, "version")
    if name := request.has(*lacking):
        raise Refusal(501, "NotImplemented", f"{name} is not implemented")
    if request.completes:
        listed = (await far.s3("GET", f"{request.path}?{request.query}")).body
        sizes = [int(size) for size in re.findall(rb"<Size>(\d+)", listed)]
        if len(set(sizes[:-1])) > 1 or sizes[-1:] > sizes[:1]:
            raise Refusal(400, "InvalidPart", "the parts differ in length")


async def b2(request, _far):
    if name := request.has("x-amz-tagging", "x-amz-checksum-crc", "x-amz-checksum-alg", "x-amz-website"):
        raise Refusal(400, "InvalidArgument", f"the header {name} is not supported")
    if request.headers.get(SSE) == "aws:kms":
        raise Refusal(400, "InvalidArgument", "only AES256 is supported")
    if request.method not in ("GET", "HEAD") and (name := request.has(*_CONDITIONS, "tagging")):
        raise Refusal(501, "NotImplemented", f"{name} is not implemented")


async def ceph(request, _far):
    if "content-type" in request.headers and "content-type" not in request.headers["authorization"]:
        raise Refusal(403, "AccessDenied", "")


async def careless(request, _far):
    """Ignores headers as Garage does, merges keys as SeaweedFS does, and has MinIO's limit for metadata."""
    if request.has("tagging", "object-lock", "legal-hold", "retention"):
        raise Refusal(501, "NotImplemented", "not implemented")
    if sum(len(name + value) for name, value in request.headers.items() if name.startswith("x-amz-meta-")) > 2048:
        raise Refusal(400, "MetadataTooLarge", "too much metadata")
    request.drop(*_CONDITIONS, SSE, "x-amz-tagging", "x-amz-object-lock", "x-amz-website")
    request.path = re.sub("/+", "/", request.path)


@dataclass
class MockStore:
    """Has the bucket `data` of the site `far` at `url`. `quirks` may change, delay or refuse each request."""

    far: object
    quirks: object
    url: str = ""
    connections: int = 0
    requests: list = field(default_factory=list)

    def uploaded_bytes(self, key):
        return sum(len(one.body) for one in self.requests if (one.method, one.path) == ("PUT", f"/data/{key}"))

    async def serve(self, stream):
        self.connections += 1
        http, pieces = h11.Connection(h11.SERVER), []
        with suppress(trio.BrokenResourceError, h11.RemoteProtocolError):
            while not isinstance(event := http.next_event(), h11.ConnectionClosed):
                if event is h11.NEED_DATA:
                    http.receive_data(await stream.receive_some())
                elif not isinstance(event, h11.EndOfMessage):
                    pieces.append(event)
                else:
                    await stream.send_all(await self._respond(pieces[0], b"".join(one.data for one in pieces[1:])))
                    http, pieces = h11.Connection(h11.SERVER), []

    async def _respond(self, head, body):
        path, _, query = head.target.decode().partition("?")
        request = Request(head.method.decode(), path, query, {n.decode(): v.decode() for n, v in head.headers}, body)
        self.requests.append(request)
        try:
            await self.quirks(request, self.far)
            sent = {name: value for name, value in request.headers.items() if name not in _OF_ONE_HOP}
            answer = await self.far.s3(request.method, request.path + (query and f"?{query}"), body, sent)
            status, headers, body = answer.status, dict(answer.headers), answer.body
        except Refusal as refusal:
            status, code, message, *more = refusal.args
            headers, body = dict(*more), f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
        headers = {"content-length": len(body)} | headers
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if "x-trilith" not in name)
        return f"HTTP/1.1 {status} \r\n{lines}\r\n".encode() + (b"" if request.method == "HEAD" else body)


@asynccontextmanager
async def mock_store(quirks, tls=None):
    async with site() as far, trio.open_nursery() as nursery:
        if quirks is r2:  # it has no versions
            await far.ok("DELETE", "/data")
            await far.ok("PUT", "/data")
        store = MockStore(far, quirks)

        async def serve(stream):
            await store.serve(trio.SSLStream(stream, tls, server_side=True, https_compatible=True) if tls else stream)

        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        store.url = f"{'https://localhost' if tls else 'http://127.0.0.1'}:{listener.socket.getsockname()[1]}"
        yield store
        nursery.cancel_scope.cancel()
