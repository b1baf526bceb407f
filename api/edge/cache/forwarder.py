"""Handles a client's request at an edge: the origin answers it, and the cache supplies the chunk data.

`Cache-Status` follows RFC 9211, in which `hit` means that the origin was not contacted. So if the data was cached but
the origin authorized the request, the status is `fwd=stale; detail=hit`.

A forwarded response has the `X-Request-Id` of the request in the origin's log. The edge adds its name to `Via` in both
directions.
"""

import json
import re
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager, closing
from copy import replace
from functools import partial
from urllib.parse import quote

from api.edge.cache.cache import Cache
from api.edge.upstream.connection import ConnectionBroken, Reply
from api.edge.upstream.hosts import Upstream, origin_unreachable_error
from api.protocols.origin.protocol import BODY, MESSAGE_BYTES_MAX, PREFIX, References, decode
from api.runtime.http.messages import Headers, Request, Response
from api.runtime.http.ranges import Span
from api.runtime.http.records import record

_DROPPED_HEADERS = frozenset(
    {"connection", "content-length", "date", "keep-alive", "transfer-encoding", "x-request-id"}
)
"""Response headers from the origin that are not forwarded, because the edge's own server sets them."""

_CACHE_STATUS = {
    "hit": "fwd=stale; detail=hit",
    "partial": "fwd=partial",
    "collapsed": "fwd=miss; collapsed",
    "miss": "fwd=miss",
    "bypass": "fwd=bypass",
}

_METHODS = frozenset({"DELETE", "GET", "HEAD", "OPTIONS", "POST", "PUT"})


@record
class OriginAnswer:
    """The origin's answer to a forwarded request. `edge_headers` contains the headers that are meant only for the edge.

    If `references` is set, the response has no body yet. A response with a stream must be sent exactly once. Any other
    answer can be reused for up to `protocol.DOWNLOAD_TICKET_S`.
    """

    response: Response
    references: References | None
    edge_headers: Mapping[str, str]


class Forwarder:
    """Forwards client requests to the origin, and fills in the response bodies from the cache.

    `outcomes` counts the responses by how much of the body was cached: hit, partial, miss or bypass.
    """

    def __init__(self, name: str, upstream: Upstream, cache: Cache) -> None:
        self._name = name if re.fullmatch(r"[A-Za-z][\w.-]*", name, re.ASCII) else json.dumps(name)  # RFC 8941 3.3
        self._via = f"1.1 {quote(name, safe='')}"  # RFC 9110 7.6.3
        self._upstream = upstream
        self._cache = cache
        self.outcomes: Counter[str] = Counter()

    async def handle(self, request: Request) -> Response:
        """Forward a request to the origin, and return the response for the client. Raises the errors of
        `Upstream.forward`."""
        return self.build_response(await self.query_origin(request))

    async def query_origin(self, request: Request) -> OriginAnswer:
        """Forward a request to the origin, and return the origin's answer. Raises the errors of `Upstream.forward`."""
        request.notes.operation = request.method if request.method in _METHODS else ""
        reply = await self._upstream.forward(request, self._via)
        headers = tuple(
            one for one in reply.headers if one[0] not in _DROPPED_HEADERS and not one[0].startswith(PREFIX)
        )
        marks = {name: value for name, value in reply.headers if name.startswith(PREFIX)}
        code, request_id = reply.fields.get("x-error-code", ""), reply.fields.get("x-request-id", "")
        if marks.get(BODY) == "references":
            try:
                with closing(reply):
                    references = decode(await reply.read(MESSAGE_BYTES_MAX), References)
            except ConnectionBroken as error:
                raise origin_unreachable_error(str(error)) from error
            response = Response(reply.status, headers, b"", None, references.size, code, None, request_id)
            return OriginAnswer(response, references, marks)
        stream = partial(_stream_reply_body, reply) if reply.body is None else None
        late = reply.late_headers if reply.has_open_head else None
        response = Response(reply.status, headers, reply.body or b"", stream, reply.length, code, late, request_id)
        return OriginAnswer(response, None, marks)

    def build_response(
        self, answer: OriginAnswer, span: Span | None = None, *, status: str = "", age_s: int = 0
    ) -> Response:
        """Build the client's response from an answer of the origin, optionally with only a byte range of the body.

        If the origin was not contacted for this request, `status` supplies the parameters of the Cache-Status header.
        """
        response, references = answer.response, answer.references
        presence = "bypass" if references is None else self._cache.cached_coverage_of_body(references, span)
        outcome = "hit" if status and references is None else presence
        self.outcomes["miss" if outcome == "collapsed" else outcome] += 1
        if references is not None:
            response = replace(response, stream=partial(self._cache.open, references, span))
        if span is not None:
            response = replace(response, body=response.body[span.start : span.stop], length=span.stop - span.start)
        added: Headers = (("cache-status", f"{self._name}; {status or _CACHE_STATUS[presence]}"), ("via", self._via))
        return response.with_headers((*added, ("age", str(age_s))) if status or references else added)


@asynccontextmanager
async def _stream_reply_body(reply: Reply) -> AsyncIterator[AsyncIterator[bytes]]:
    try:
        async with aclosing(reply.iter_body_pieces()) as pieces:
            yield pieces
    except ConnectionBroken as error:
        raise origin_unreachable_error(str(error)) from error
    finally:
        reply.close()
