"""The types for an authenticated S3 request as handlers receive it: its operation, its caller and its decoded body."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Literal, Protocol

import msgspec

from api.core.access.call import Call
from api.core.access.principal import Context, Principal
from api.protocols.s3.protocol.operation import Operation
from api.runtime.http.messages import InMemoryBody, Request, RequestBody, Response


class Payload(Protocol):
    """The body of a request without the framing that its signature adds (`aws-chunked`)."""

    @property
    def size(self) -> int | None:
        """The length of the decoded body in bytes, or None if it is unknown."""

    @property
    def sha256(self) -> bytes | None:
        """The signed SHA-256 of the entire body, or None if the body is not signed in one piece."""

    @property
    def announced(self) -> tuple[str, ...]:
        """The lower-case names of the trailers that x-amz-trailer announces."""

    def body(self, *, digested: bool = False) -> RequestBody:
        """Return the body stream, which can be read only once.

        The stream raises Refused for invalid framing or chunk signatures, and at its end for a wrong SHA-256. With
        `digested`, the caller must hash the body itself and compare the result with `sha256`.
        """

    def trailers(self) -> Mapping[str, str]:
        """Return the trailing headers. They are empty until the entire body has been read."""


class InMemoryPayload(InMemoryBody):
    """The in-memory body of a PUT inside a batch. It needs no verification, because the batch's signature covers the
    entire PUT."""

    sha256 = None
    announced = ()

    @property
    def size(self) -> int:
        """The length of the body in bytes."""
        return len(self._body)

    def body(self, *, digested: bool = False) -> RequestBody:
        """Return the body as a stream."""
        return self

    def trailers(self) -> Mapping[str, str]:
        """Return an empty mapping, because a PUT inside a batch has no trailers."""
        return {}


class S3Request(msgspec.Struct, frozen=True):
    """An authenticated and authorized S3 request. `query` has the decoded parameters, and `context` is for additional
    authorization checks. `like_minio` is the setting `s3.like_minio`."""

    request: Request
    operation: Operation
    bucket: str
    key: str
    query: Mapping[str, str]
    call: Call
    payload: Payload
    context: Context = msgspec.field(default_factory=Context)
    like_minio: bool = False

    @property
    def headers(self) -> Mapping[str, str]:
        """The request's headers by lower-case name."""
        return self.request.headers


type Handler = Callable[[S3Request], Awaitable[Response]]


class Signature(msgspec.Struct, frozen=True):
    """How a request was signed, as values of the condition keys `s3:authType` and `s3:signatureversion`. `signed_at` is
    in Unix seconds, or None if unknown."""

    kind: Literal["REST-HEADER", "REST-QUERY-STRING", "POST"]
    version: str
    signed_at: float | None = None


class AuthenticatedRequest(msgspec.Struct, frozen=True):
    """The result of authentication: the caller, the body, and the request including any headers from the query of a
    presigned URL. `signature` is None for an anonymous request."""

    principal: Principal
    payload: Payload
    request: Request
    signature: Signature | None = None
