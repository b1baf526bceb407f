"""Routes each request to the S3 or the native dialect by its authentication.

The path does not decide, so a bucket may have any name that S3 allows. Requests of IAM and STS are forms without a
path. MinIO's admin API recognizes its own calls.

`Authorization: Bearer`, `Basic` or `Trilith` selects the native dialect. Everything else goes to S3: requests with an
AWS signature in the header or the query (even an incomplete one), forms, preflights, and all requests to a host that
names a bucket.
There is one exception. Clients such as wget send a password only after a 401 with a challenge (RFC 9110 11.6.1). So a
request without credentials goes to the native dialect if it has one of that dialect's paths and methods.

Transactions belong to the native dialect however they are authenticated. No bucket can have their path.

A request to the host of a website goes to that website, unless it has a signature. A request with the
token of a link goes to `api.protocols.s3.visits`.
"""

from collections.abc import Awaitable, Mapping
from typing import Protocol

from hypercorn.typing import HTTPScope

from api.core.operations.permissions.links import PARAMETER
from api.operator.minio.admin.dialect import AdminDialect
from api.protocols.iam.dialect import is_query_request
from api.protocols.rest.routes import TRANSACTIONS
from api.protocols.s3.auth.signature import is_signed
from api.protocols.s3.formats.multipart_form import is_form
from api.protocols.s3.protocol.address import bucket_of_host
from api.protocols.s3.website import WebsiteDialect
from api.runtime.http.messages import Request, Response
from cluster.errors import TrilithError

_NATIVE_SCHEMES = frozenset({"basic", "bearer", "trilith"})
_LINK = f"{PARAMETER}=".encode()

_NATIVE_PATHS = frozenset({b"objects", b"buckets"})
"""First segments of the native dialect's paths."""

_CUT_HEAD_CODES = frozenset({"RequestHeadTooLarge", "RequestTargetTooLong"})
"""Errors for a head that was not read to its end. S3 SDKs put their credentials at the end, so such errors go to S3."""


class Dialect(Protocol):
    """What the router needs of a dialect."""

    def handle(self, request: Request) -> Awaitable[Response]:
        """The response to a request."""

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """The response that stands for an error."""


class Router:
    """Serves all dialects on one port."""

    def __init__(
        self,
        native: Dialect,
        s3: Dialect,
        iam: Dialect,
        admin: AdminDialect,
        website: WebsiteDialect,
        visits: Dialect,
        domains: tuple[str, ...],
    ) -> None:
        self.native = native
        self.s3 = s3
        self.iam = iam
        self.admin = admin
        self._website = website
        self._visits = visits
        self._domains = domains

    def handle(self, request: Request) -> Awaitable[Response]:
        """The response to a request."""
        return self._dialect(request.method, request.path, request.query, request.headers).handle(request)

    def error(self, error: TrilithError, request_id: str, scope: HTTPScope) -> Response:
        """The response to a request that failed outside of its dialect, in the format of that dialect."""
        method, path, headers = scope["method"], scope["raw_path"], _headers(scope)
        is_cut = error.code in _CUT_HEAD_CODES and "authorization" not in headers
        dialect = self.s3 if is_cut else self._dialect(method, path, scope["query_string"], headers)
        return dialect.error(error, request_id, method, path)

    def is_s3(self, scope: HTTPScope) -> bool:
        """Whether a request belongs to S3 or a website whatever its path: by its host or signature, or as preflight."""
        headers = _headers(scope)
        is_preflight = scope["method"] == "OPTIONS" and "origin" in headers
        return is_preflight or self._is_s3(scope["query_string"], headers) or self.names_website(headers)

    def is_of_bucket(self, headers: Mapping[str, str]) -> bool:
        """Whether the host of a request stands for one bucket, or for its website."""
        return self._names_bucket(headers) or self.names_website(headers)

    def names_website(self, headers: Mapping[str, str]) -> bool:
        """Whether the request's `Host` header has a name under which a bucket is served as a website."""
        return self._website.bucket_of(headers.get("host", "")) is not None

    def _is_s3(self, query: bytes, headers: Mapping[str, str]) -> bool:
        return is_signed(headers.get("authorization", ""), query) or self._names_bucket(headers)

    def _names_bucket(self, headers: Mapping[str, str]) -> bool:
        return bucket_of_host(headers.get("host", ""), self._domains) is not None

    def _dialect(self, method: str, path: bytes, query: bytes, headers: Mapping[str, str]) -> Dialect:
        signed = is_signed(headers.get("authorization", ""), query)
        if not signed and self.names_website(headers):
            return self._website
        if _LINK in query and not signed and method != "OPTIONS":
            return self._visits
        if is_query_request(method, path, query, headers) and not self._names_bucket(headers):
            return self.iam
        if path == TRANSACTIONS and not self._names_bucket(headers):
            return self.native
        if path[:7] == b"/minio/" and self.admin.serves(path, headers, names_bucket=self._names_bucket(headers)):
            return self.admin
        if signed or self._names_bucket(headers):
            return self.s3
        scheme = headers.get("authorization", "").strip().partition(" ")[0].lower()
        return self.native if scheme in _NATIVE_SCHEMES or _is_challenged(method, path, headers) else self.s3


def _is_challenged(method: str, path: bytes, headers: Mapping[str, str]) -> bool:
    """Whether the native dialect challenges a request that has no credentials."""
    first, _, rest = path[1:].partition(b"/")
    if first not in _NATIVE_PATHS:
        return False
    match method:
        case "DELETE" | "GET" | "PUT":
            return True
        case "HEAD":  # HEAD /objects is S3's HeadBucket of a bucket with that name
            return rest != b""
        case "POST":
            return not is_form(headers.get("content-type", ""))
        case _:
            return False


def _headers(scope: HTTPScope) -> dict[str, str]:
    """Headers by name, of a request that may be incomplete or malformed."""
    return {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
