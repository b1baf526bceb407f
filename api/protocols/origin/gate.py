"""Authenticates and handles the requests of edges on the object port.

The ordinary handlers process a forwarded request, using the client's address and TLS version as reported by the edge.
This middleware then only replaces a body of unencrypted chunks with references to those chunks. The headers of an edge
are ignored unless the request has a valid edge credential.
"""

import ipaddress
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from api.core.operations.object_reads import UnencryptedRangeStream
from api.protocols.origin.calls import EVICTIONS, REPORT, EdgeReportAndEvictionHandlers
from api.protocols.origin.chunks import EdgeChunkServer
from api.protocols.origin.downloads import DOWNLOADS, EdgeDownloads
from api.protocols.origin.protocol import (
    BODY,
    CALL,
    CLAIMED,
    CLIENT,
    CREDENTIAL,
    ERROR,
    MESSAGE_BYTES_MAX,
    PREFIX,
    TAGS,
    encode,
)
from api.protocols.origin.registry import EdgeRegistry
from api.protocols.rest.errors import status_of
from api.runtime.http.cache_control import request_forbids_caching
from api.runtime.http.messages import Handler, Request, Response
from cluster.errors import Refused, TrilithError

_READ_METHODS = frozenset({"GET", "HEAD"})
"""The HTTP methods whose handlers always read the metadata, which refreshes the cached edge credentials. So for these
methods, the edge's credential is checked without an extra query, both before and after the handler."""


class EdgeRequestMiddleware:
    """Middleware in front of `handler` that handles requests from edges. `calls` maps each edge call's name to its
    handler."""

    def __init__(
        self, handler: Handler, registry: EdgeRegistry, chunks: EdgeChunkServer, own: EdgeReportAndEvictionHandlers
    ) -> None:
        self._handler = handler
        self._registry = registry
        self.chunks = chunks
        self.downloads = EdgeDownloads()
        self.calls: dict[str, Handler] = {
            "blocks": _with_request_body(chunks.get_blocks),
            "references": _with_request_body(chunks.get_references),
            DOWNLOADS: _with_request_body(self.downloads.receive_report),
            EVICTIONS: _with_request_body(own.evictions),
            REPORT: _with_request_body(own.report),
        }

    def admit(self, request: Request) -> Awaitable[Request] | None:
        """Authenticate the edge that sent a request, and return the request with the original client's address. Return
        None if the request does not come from an edge.

        Raises Refused (InvalidEdgeToken, InvalidHeader) if the edge's credential or client header is invalid.
        """
        return self._authenticate_edge(request) if CREDENTIAL in request.headers else None

    async def _authenticate_edge(self, request: Request) -> Request:
        credential = request.headers[CREDENTIAL]
        edge = await self._registry.authenticate(
            credential, request.deadline, fresh=request.method not in _READ_METHODS
        )
        if CALL in request.headers:
            return replace(request, edge=edge)
        client, scheme, tls_version = _parse_client_header(request.headers.get(CLIENT, ""))
        claimed = tuple(request.headers.get(CLAIMED, "").split())
        return replace(request, client=client, scheme=scheme, tls_version=tls_version, edge=edge, claimed=claimed)

    def handle(self, request: Request) -> Awaitable[Response]:
        """Handle a request that `admit` has returned: a client's direct request, a client's request that an edge
        forwarded, or an edge's own call to the origin."""
        if not request.edge:
            return self._handler(request)
        return self._handle_edge_call(request) if CALL in request.headers else self._handle_forwarded_request(request)

    async def _handle_forwarded_request(self, request: Request) -> Response:
        # Remove the edge's headers, because a signature error would echo any header that the client claims to have
        # signed.
        headers = {name: value for name, value in request.headers.items() if not name.startswith(PREFIX)}
        response = await self._handler(replace(request, headers=headers))
        if request.method in _READ_METHODS:
            await self._registry.authenticate(request.headers[CREDENTIAL], request.deadline, fresh=False)
        if request_forbids_caching(request.headers):  # without cache tags and chunk references, the edge caches nothing
            return response.with_headers(((BODY, "content"),))
        if request.notes.cache_tags and response.status in (200, 206, 304):
            response = response.with_headers(((TAGS, " ".join(map(str, request.notes.cache_tags))),))
        content = response.stream
        if not isinstance(content, UnencryptedRangeStream):
            return response.with_headers(((BODY, "content"),))
        body = encode(await self.chunks.build_chunk_references(request, content.found, content.span))
        return Response(
            response.status, (*response.headers, (BODY, "references")), body, None, None, response.error_code
        )

    async def _handle_edge_call(self, request: Request) -> Response:
        request.notes.operation = "EdgeCall"
        name = request.headers[CALL]
        try:
            if name not in self.calls:
                raise Refused("NotImplemented", f"the origin does not support the edge call {name[:80]!r}")
            response = await self.calls[name](request)
        except TrilithError as error:
            response = Response(status_of(error), ((ERROR, "1"),), encode(error.to_wire()), error_code=error.code)
        return response.with_headers(((BODY, "content"),))


def _with_request_body(handler: Callable[[Request, bytes], Awaitable[Response]]) -> Handler:
    async def handle(request: Request) -> Response:
        if request.length is None or request.length > MESSAGE_BYTES_MAX:
            raise Refused(
                "InvalidArgument", f"an edge call must have a Content-Length of at most {MESSAGE_BYTES_MAX} bytes"
            )
        return await handler(request, b"".join([piece async for piece in request.body]))

    return handle


def _parse_client_header(header: str) -> tuple[str, str, str]:
    """Parse the edge's client header, and return the client's address, URL scheme and TLS version."""
    address, _, rest = header.partition(" ")
    scheme, _, tls_version = rest.partition(" ")
    try:
        ipaddress.ip_address(address)
    except ValueError:
        scheme = ""
    if scheme not in ("http", "https"):
        raise Refused("InvalidHeader", f"the header {CLIENT} must contain an IP address, followed by http or https")
    return address, scheme, tls_version
