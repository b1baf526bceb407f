"""Requests and responses as values, independent of the server.

A handler knows no framework: `async def handler(Request) -> Response`. A request's body is an async iterator of
bytes, pulled by the handler, so a slow handler slows the client. A response's body is bytes, or a stream that is
opened before the head is sent (an error at the first byte can still be sent as an error response) and pulled as the
client reads.

Paths and queries are percent-decoded here and nowhere else, exactly once (`urllib.parse.unquote_to_bytes`): `a//b`,
`../x` and `%2F` are bytes of a name, and nothing normalises them.
"""

import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import lru_cache
from typing import Protocol, runtime_checkable
from urllib.parse import unquote_to_bytes

import msgspec

from api.runtime.http.records import record
from cluster.errors import Refused

type Buffer = bytes | bytearray | memoryview
type Stream = Callable[[], AbstractAsyncContextManager[AsyncIterator[Buffer]]]
type Headers = tuple[tuple[str, str], ...]
type Handler = Callable[[Request], Awaitable[Response]]

SINGLE_HEADERS = frozenset(
    {
        "authorization",
        "content-disposition",
        "content-length",
        "content-md5",
        "content-type",
        "expires",
        "host",
        "idempotency-key",
        "if-modified-since",
        "if-range",
        "if-unmodified-since",
        "range",
        "x-copy-source",
    }
)
"""Headers that are not lists: a repeated one is ambiguous and refused (RFC 9110 5.3)."""

POLLS = frozenset(
    {"minio:metrics", *(f"operator:{subject}" for subject in ("events", "metrics", "status", "trace", "traffic"))}
)
"""The operations that monitors and the console repeat constantly."""

_READ = re.compile(
    "amz-sdk-.*|authorization|cache-control|content-.*|date|.*digest|expect|expires|host|idempotency-key|if-.*|origin"
    "|range|transfer-encoding|x-forwarded-proto|x-(?:amz|copy|metadata|minio)-.*|x-trilith-replica"
    "|x-trilith-batch|x-trilith-original|x-trilith-keeps-originals|x-trilith-quiet|trilith-check-content"
)
"""Headers that are interpreted, whose values must be text."""


class RequestBody(Protocol):
    """A body that is read once. `close_delimited` bodies do not exist for requests (RFC 9112 6.3)."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        """Pieces in order; raises Refused (RequestTimeout, IncompleteBody)."""
        ...


class WholeBody:
    """A body that is known already."""

    def __init__(self, body: bytes) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._body:
            yield self._body


class _NoBody:
    def __aiter__(self) -> "_NoBody":
        return self

    async def __anext__(self) -> bytes:
        raise StopAsyncIteration


NO_BODY: RequestBody = _NoBody()


@runtime_checkable
class Returnable(Protocol):
    """An iterator of a response's body that can take unsent bytes back, so that a client that does not read holds no
    buffers."""

    def take_back(self, unsent: int) -> int:
        """Take back the last `unsent` bytes of the last piece; they come again with the next one.

        The caller no longer uses the piece. Returns roughly how much memory stays in use.
        """


@record
class ObjectNote:
    """The outcome for one object of a request that names several. `code` is empty for success."""

    key: str
    version_id: str
    code: str
    decided_by: str


class Notes(msgspec.Struct):
    """What logs and metrics say about a request, its caller and the decision about it; noted while it is handled.
    `operation` is one of the program's constants. `decision` is only converted to text for a log."""

    user: str = ""
    access_key: str = ""
    account: str = ""
    action: str = ""
    resource: str = ""
    decision: object = None
    operation: str = ""
    objects: list[ObjectNote] | None = None
    cache_tags: tuple[int, ...] = ()
    """The tags under which an edge may keep the response; none if it may not."""
    login: str = ""
    """The name of the user whose key is behind the request. `user` may be a display name, or a role's session."""

    def attempt(self, action: str, resource: str) -> None:
        """Note what the request is about. The first call counts: later ones are for additional permissions that it
        needs."""
        if not self.resource:
            self.action, self.resource = action, resource

    def decide(self, action: str, resource: str, decision: object, *, allowed: bool) -> None:
        """Note a decision. One about an additional right only counts if it refuses the request."""
        self.attempt(action, resource)
        if action == self.action and resource == self.resource:
            self.decision = decision
        elif not allowed:
            self.decision = f"{decision} ({action} on {resource})"

    def refuse(self, reason: str) -> None:
        """Note a refusal by something other than policies and ACLs. The reason must not contain secrets."""
        self.decision = f"denied: {reason}"


class Request(msgspec.Struct):
    """One request. `path` and `query` are raw; header names are in lower case; `scheme` is `http` or `https`.

    `length` is Content-Length, None when the body is chunked (0 when there is none). `deadline` is trio's clock.
    Only `deadline` changes, after a wait for a place.
    """

    method: str
    path: bytes
    query: bytes
    headers: Mapping[str, str]
    body: RequestBody
    length: int | None
    client: str
    request_id: str
    deadline: float
    scheme: str = "http"
    notes: Notes = msgspec.field(default_factory=Notes)
    tls_version: str = ""
    """Such as `1.3`, if the client's own connection has TLS; behind a proxy it is not known."""
    edge: str = ""
    """The name of the authenticated edge that has sent the request."""
    claimed: tuple[str, ...] = ()
    """Additional addresses that the client may have, by headers that cannot be trusted
    (`api.runtime.server.forwarded`)."""


class Response(msgspec.Struct, frozen=True):
    """One response. `length` is the size of `stream`, None if unknown.

    The `length` of a HEAD is that of the GET. `late_headers` are produced one by one while the head is sent, before
    the first piece of the stream is read; a server that cannot send a head in pieces omits them.
    """

    status: int
    headers: Headers = ()
    body: bytes = b""
    stream: Stream | None = None
    length: int | None = None
    error_code: str = ""
    late_headers: Callable[[], AsyncGenerator[Headers]] | None = None
    request_id: str = ""
    """Set by an edge to the id under which the origin has logged the request."""

    def with_headers(self, added: Headers) -> "Response":
        """The same response with additional headers."""
        return msgspec.structs.replace(self, headers=self.headers + added)


def parse_headers(raw: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Headers by lower-case name; a repeated list header is joined by commas.

    Raises Refused (InvalidHeader) when an interpreted value is not UTF-8, or a header of SINGLE_HEADERS is repeated.
    """
    fields = list(map(_decoded, raw))
    headers = dict(fields)
    return headers if len(headers) == len(fields) else _joined(fields)


@lru_cache(maxsize=32)  # a client sends most of its headers with each request
def _decoded(header: tuple[bytes, bytes]) -> tuple[str, str]:
    name = header[0].decode("latin-1")
    try:
        return name, header[1].decode()
    except UnicodeDecodeError:
        if _READ.fullmatch(name) is not None:
            raise Refused("InvalidHeader", f"the value of header {name!r} is not UTF-8") from None
        return name, header[1].decode("latin-1")  # a browser's or proxy's own: opaque (RFC 9110 5.5)


def _joined(fields: list[tuple[str, str]]) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for name, value in fields:
        if name in values and name in SINGLE_HEADERS:
            raise Refused("InvalidHeader", f"header {name!r} is given more than once; at most once is allowed")
        values.setdefault(name, []).append(value)
    return {name: ",".join(each) for name, each in values.items()}  # as S3 joins and signs them


def parse_query(raw: bytes) -> dict[str, str]:
    """Parameters of a query string; `+` is a space, as forms have it, and a name alone has the value ''.

    Raises Refused (InvalidArgument) when one is given twice or is not UTF-8.
    """
    parameters: dict[str, str] = {}
    if not raw:
        return parameters
    for item in raw.split(b"&"):
        if not item:
            continue
        raw_name, _, raw_value = item.partition(b"=")
        try:
            name = unquote_to_bytes(raw_name.replace(b"+", b" ")).decode()
            value = unquote_to_bytes(raw_value.replace(b"+", b" ")).decode()
        except UnicodeDecodeError:
            raise Refused("InvalidArgument", f"query parameter {item[:64]!r} is not UTF-8") from None
        if name in parameters:
            raise Refused("InvalidArgument", f"query parameter {name!r} is given more than once")
        parameters[name] = value
    return parameters
