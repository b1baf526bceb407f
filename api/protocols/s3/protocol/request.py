"""An authenticated S3 request as handlers get it: operation, caller, and the body without its framing."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Literal, Protocol

import msgspec

from api.core.access.call import Call
from api.core.access.principal import Context, Principal
from api.protocols.s3.protocol.operation import Operation
from api.runtime.http.messages import Request, RequestBody, Response, WholeBody


class Payload(Protocol):
    """The body of a request without the framing that its signature adds (`aws-chunked`)."""

    @property
    def size(self) -> int | None:
        """Length in bytes, None if unknown."""

    @property
    def sha256(self) -> bytes | None:
        """The signed SHA-256 of the whole body, None if it is not signed."""

    @property
    def announced(self) -> tuple[str, ...]:
        """Names of the announced trailers, in lower case."""

    def body(self, *, digested: bool = False) -> RequestBody:
        """The bytes, which can be read once. Raises Refused for wrong framing or signatures, and at the end for a wrong
        SHA-256. With `digested` the caller hashes the body itself and compares the result with `sha256`."""

    def trailers(self) -> Mapping[str, str]:
        """The trailers; empty until the whole body was read."""


class EnclosedPayload(WholeBody):
    """The body of a PUT inside a batch. The batch's signature has covered that whole PUT."""

    sha256 = None
    announced = ()

    @property
    def size(self) -> int:
        """Length in bytes."""
        return len(self._body)

    def body(self, *, digested: bool = False) -> RequestBody:
        """The bytes."""
        return self

    def trailers(self) -> Mapping[str, str]:
        """There are none."""
        return {}


class S3Request(msgspec.Struct, frozen=True):
    """An authenticated and authorized request. `query` has the decoded parameters; `context` is for additional
    decisions about it. `like_minio` is the cluster's setting of that name."""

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
    """How a request was signed, in the words of S3's condition keys. `signed_at`: in Unix seconds, if it is known."""

    kind: Literal["REST-HEADER", "REST-QUERY-STRING", "POST"]
    version: str
    signed_at: float | None = None


class Authenticated(msgspec.Struct, frozen=True):
    """The sender and the body of a request, and the request itself with the headers that a presigned URL has as
    parameters. `signature` is None for an anonymous one."""

    principal: Principal
    payload: Payload
    request: Request
    signature: Signature | None = None
