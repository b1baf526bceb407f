"""Defines the `Request` and `Response` types, which are independent of the HTTP server.

A handler does not depend on a framework: `async def handler(Request) -> Response`. A request's body is an async
iterator of bytes that the handler reads, so a slow handler slows the client down. A response's body is either bytes or
a stream. A stream is opened before the headers are sent, so an error at the first byte can still become an error
response. The stream is then read as fast as the client receives it.

Paths and queries are percent-decoded only here, and exactly once (`urllib.parse.unquote_to_bytes`). `a//b`, `../x` and
`%2F` are ordinary bytes of a name, and are never normalized.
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
"""The headers that may appear only once, because they are not lists. A request that repeats one is ambiguous, and is
refused (RFC 9110 5.3)."""

POLLED_OPERATIONS = frozenset(
    {
        "StandbyCall",
        "minio:metrics",
        *(f"operator:{subject}" for subject in ("events", "metrics", "status", "trace", "traffic")),
    }
)
"""The operations that monitoring tools, standbys and the console poll continuously."""

_INTERPRETED_HEADER = re.compile(
    "amz-sdk-.*|authorization|cache-control|content-.*|date|.*digest|expect|expires|host|idempotency-key|if-.*|origin"
    "|range|transfer-encoding|x-forwarded-proto|x-(?:amz|copy|metadata|minio)-.*|x-trilith-replica"
    "|x-trilith-batch|x-trilith-original|x-trilith-keeps-originals|x-trilith-quiet|trilith-check-content"
)
"""Matches the names of the headers that Trilith interprets. Their values must be valid UTF-8."""

_DESCRIPTIVE_HEADERS = ("content-disposition", "content-type", "x-amz-meta-")
"""The exceptions, which may also be in Latin-1. Browsers and Node.js encode the accents of a file name that way."""


class RequestBody(Protocol):
    """A request body, which can be read only once. A request body is never delimited by closing the connection (RFC
    9112 6.3)."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the pieces of the body in order.

        Raises Refused (RequestTimeout) if the client is too slow, and Refused (IncompleteBody) if the connection closes
        early.
        """
        ...


class InMemoryBody:
    """A request body that is already entirely in memory."""

    def __init__(self, body: bytes) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._body:
            yield self._body


class _NoBody:
    def __aiter__(self) -> _NoBody:
        return self

    async def __anext__(self) -> bytes:
        raise StopAsyncIteration


NO_BODY: RequestBody = _NoBody()


@runtime_checkable
class RewindableBody(Protocol):
    """An iterator over a response body that can take unsent bytes back, so that a stalled client holds no buffers."""

    def undo_progress(self, unsent: int) -> int:
        """Take back the last `unsent` bytes of the most recent piece, and yield them again with the next piece.

        The caller must stop using the piece. Returns the approximate number of bytes of memory that stay in use.
        """


@record
class ObjectOutcome:
    """The outcome for one object in a request that affects several objects. `code` is the error code, or empty on
    success."""

    key: str
    version_id: str
    code: str
    decided_by: str


class BatchedOutcome(msgspec.Struct, frozen=True):
    """How a request inside a batch has ended. The port logs it like a separate request."""

    request: Request
    status: int
    code: str
    seconds: float
    sent_bytes: int


class RequestLogFields(msgspec.Struct):
    """The fields that logs and metrics record about a request: its caller, its operation and the authorization
    decision.

    Handlers fill them in while they process the request. `operation` is always a constant from the code. `decision` is
    only converted to text when it is logged.
    """

    user: str = ""
    access_key: str = ""
    account: str = ""
    action: str = ""
    resource: str = ""
    decision: object = None
    operation: str = ""
    objects: list[ObjectOutcome] | None = None
    cache_tags: tuple[int, ...] = ()
    """The cache tags under which an edge may cache the response. Empty if the response must not be cached."""
    login: str = ""
    """The name of the user who owns the request's access key. In contrast, `user` may be a display name or a role
    session."""
    batched: list[BatchedOutcome] | None = None

    def record_action(self, action: str, resource: str) -> None:
        """Record the action and the resource of the request.

        Only the first call has an effect, because later calls are for additional permissions that the request needs.
        """
        if not self.resource:
            self.action, self.resource = action, resource

    def record_decision(self, action: str, resource: str, decision: object, *, allowed: bool) -> None:
        """Record an authorization decision. A decision about an additional permission is only recorded if it denies the
        request."""
        if not self.resource:
            self.action, self.resource, self.decision = action, resource, decision
        elif action == self.action and resource == self.resource:
            self.decision = decision
        elif not allowed:
            self.decision = f"{decision} ({action} on {resource})"

    def record_denial(self, reason: str) -> None:
        """Record that the request was denied by something other than a policy or an ACL. The reason must not contain
        secrets."""
        self.decision = f"denied: {reason}"


class Request(msgspec.Struct):
    """An HTTP request. `path` and `query` are not percent-decoded. Header names are lowercase. `scheme` is `http` or
    `https`.

    `length` is the Content-Length: None for a chunked body, and 0 if there is no body. `deadline` is a time on trio's
    clock. It is the only field that changes, and is extended by the time spent waiting for a request slot.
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
    notes: RequestLogFields = msgspec.field(default_factory=RequestLogFields)
    tls_version: str = ""
    """The TLS version of the client's connection, such as `1.3`. Empty without TLS, and behind a proxy, where it is
    unknown."""
    edge: str = ""
    """The name of the authenticated edge that forwarded the request, or empty."""
    claimed: tuple[str, ...] = ()
    """Other possible addresses of the client, taken from untrusted proxy headers (see
    `api.runtime.server.forwarded`)."""
    is_staged: bool = False
    """Whether this is a write that lets other tasks run after its signature, its authorization and its response.

    Concurrent writes then catch up with each other. They find each stage's code in the CPU caches, and commit together,
    which saves an eighth of the time. More pauses than these split the commits again (measured).
    """


class Response(msgspec.Struct, frozen=True):
    """An HTTP response. `length` is the size of `stream`, or None if the size is unknown.

    For a HEAD request, `length` is the size that a GET would return. `late_headers` yields more headers while the head
    is being sent, before the first piece of the stream is read. A server that cannot send a head incrementally omits
    these headers.
    """

    status: int
    headers: Headers = ()
    body: bytes = b""
    stream: Stream | None = None
    length: int | None = None
    error_code: str = ""
    late_headers: Callable[[], AsyncGenerator[Headers]] | None = None
    request_id: str = ""
    """The request id under which the origin logged the request. Only an edge sets this field."""

    def with_headers(self, added: Headers) -> Response:
        """Return a copy of the response with additional headers."""
        return msgspec.structs.replace(self, headers=self.headers + added)


def parse_headers(raw: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Return the headers as a dictionary with lowercase names. The values of a repeated header are joined with commas.

    Raises Refused (InvalidHeader) if a header that Trilith interprets is not UTF-8, or a header in SINGLE_HEADERS is
    repeated.
    """
    fields = list(map(_decode_header, raw))
    headers = dict(fields)
    return headers if len(headers) == len(fields) else _join_repeated_headers(fields)


@lru_cache(maxsize=32)  # a client repeats most of its headers in every request
def _decode_header(header: tuple[bytes, bytes]) -> tuple[str, str]:
    name = header[0].decode("latin-1")
    try:
        return name, header[1].decode()
    except UnicodeDecodeError:
        if _INTERPRETED_HEADER.fullmatch(name) is not None and not name.startswith(_DESCRIPTIVE_HEADERS):
            raise Refused("InvalidHeader", f"the value of header {name!r} is not UTF-8") from None
        return name, header[1].decode("latin-1")  # other headers are opaque bytes (RFC 9110 5.5)


def _join_repeated_headers(fields: list[tuple[str, str]]) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for name, value in fields:
        if name in values and name in SINGLE_HEADERS:
            raise Refused("InvalidHeader", f"header {name!r} is given more than once; at most once is allowed")
        values.setdefault(name, []).append(value)
    # S3 joins repeated headers in the same way for signing.
    return {name: ",".join(each) for name, each in values.items()}


def parse_query(raw: bytes) -> dict[str, str]:
    """Return the parameters of a query string. `+` means a space, as in forms. A name without a value maps to ''.

    Raises Refused (InvalidArgument) if a parameter is repeated or is not UTF-8.
    """
    parameters: dict[str, str] = {}
    if not raw:
        return parameters
    for item in raw.split(b"&"):
        if not item:
            continue
        raw_name, _, raw_value = item.replace(b"+", b" ").partition(b"=")
        try:
            name = (unquote_to_bytes(raw_name) if b"%" in raw_name else raw_name).decode()
            value = (unquote_to_bytes(raw_value) if b"%" in raw_value else raw_value).decode()
        except UnicodeDecodeError:
            raise Refused("InvalidArgument", f"query parameter {item[:64]!r} is not UTF-8") from None
        if name in parameters:
            raise Refused("InvalidArgument", f"query parameter {name!r} is given more than once")
        parameters[name] = value
    return parameters
