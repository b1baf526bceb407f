"""Routes each request to the S3 API or the REST API, based on how the request is authenticated.

The path does not decide the route, so a bucket may have any name that S3 allows. IAM and STS requests are recognized as
forms without a path. MinIO's admin API recognizes its own requests.

`Authorization: Bearer`, `Basic` or `Trilith` selects the REST API. Everything else goes to the S3 API: requests with an
AWS signature in the header or the query (even an incomplete signature), forms, CORS preflights, and all requests whose
host name contains a bucket.

There is one exception. Clients such as wget send a password only after a 401 with a challenge (RFC 9110 11.6.1). So a
request without credentials goes to the REST API if its path and method exist in that API.

Transactions always go to the REST API, regardless of their authentication. Their path is not a valid bucket name.

An unsigned request for the host name of a website goes to that website. A request with the token of a shared link goes
to `api.protocols.s3.share_links`.
"""

from collections.abc import Awaitable, Mapping
from typing import Protocol

from hypercorn.typing import HTTPScope

from api.core.operations.permissions.links import LINK_PARAMETER
from api.operator.minio.admin.dialect import AdminDialect
from api.protocols.iam.dialect import is_iam_or_sts_request
from api.protocols.s3.auth.signature import is_signed
from api.protocols.s3.formats.multipart_form import is_multipart_form
from api.protocols.s3.protocol.address import bucket_of_host
from api.protocols.s3.share_links import ShareLinkHandler
from api.protocols.s3.website import WebsiteDialect
from api.runtime.http.messages import Request, Response
from cluster.errors import TrilithError
from trilith._protocol.transactions_schema import PATH as TRANSACTIONS_PATH

_REST_AUTH_SCHEMES = frozenset({"basic", "bearer", "trilith"})
_TRANSACTIONS = TRANSACTIONS_PATH.encode()
_LINK = f"{LINK_PARAMETER}=".encode()

_REST_PATH_PREFIXES = frozenset({b"objects", b"buckets"})
"""The first path segments of the REST API's routes."""

_TRUNCATED_HEAD_CODES = frozenset({"RequestHeadTooLarge", "RequestTargetTooLong"})
"""The error codes for a request whose headers were not read completely.

These errors use the S3 format, because S3 SDKs send their credentials last, so the credentials may be in the unread
part.
"""


class Dialect(Protocol):
    """The interface that the router requires of each protocol, such as the S3 API or the REST API."""

    def handle(self, request: Request) -> Awaitable[Response]:
        """Handle a request and return the response."""

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the response for an error, in the format of this protocol."""


class Router:
    """Dispatches each request on the object port to the protocol that it belongs to."""

    def __init__(
        self,
        rest: Dialect,
        s3: Dialect,
        iam: Dialect,
        admin: AdminDialect,
        website: WebsiteDialect,
        visits: ShareLinkHandler,
        domains: tuple[str, ...],
    ) -> None:
        self.rest = rest
        self.s3 = s3
        self.iam = iam
        self.admin = admin
        self._website = website
        self.visits = visits
        self._domains = domains

    def handle(self, request: Request) -> Awaitable[Response]:
        """Pass a request to the protocol that it belongs to, and return the response."""
        return self._select_protocol(request.method, request.path, request.query, request.headers).handle(request)

    def error(self, error: TrilithError, request_id: str, scope: HTTPScope) -> Response:
        """Return the error response for a request that failed outside its handler, in the format of its protocol."""
        method, path, headers = scope["method"], scope["raw_path"], _decode_headers(scope)
        is_cut = error.code in _TRUNCATED_HEAD_CODES and "authorization" not in headers
        dialect = self.s3 if is_cut else self._select_protocol(method, path, scope["query_string"], headers)
        return dialect.error(error, request_id, method, path)

    def is_s3(self, scope: HTTPScope) -> bool:
        """Return whether a request goes to the S3 API or a website regardless of its path.

        That is the case if its host name contains a bucket or a website, if it is signed, or if it is a CORS preflight.
        """
        headers = _decode_headers(scope)
        is_preflight = scope["method"] == "OPTIONS" and "origin" in headers
        return is_preflight or self._is_s3_request(scope["query_string"], headers) or self.is_website_host(headers)

    def is_bucket_or_website_host(self, headers: Mapping[str, str]) -> bool:
        """Return whether the Host header addresses a single bucket, in virtual-hosted style or as a website."""
        return self._is_bucket_host(headers) or self.is_website_host(headers)

    def is_website_host(self, headers: Mapping[str, str]) -> bool:
        """Return whether the Host header is a name under which a bucket is served as a website."""
        return self._website.bucket_for_host(headers.get("host", "")) is not None

    def _is_s3_request(self, query: bytes, headers: Mapping[str, str]) -> bool:
        return is_signed(headers.get("authorization", ""), query) or self._is_bucket_host(headers)

    def _is_bucket_host(self, headers: Mapping[str, str]) -> bool:
        return bucket_of_host(headers.get("host", ""), self._domains) is not None

    def _select_protocol(self, method: str, path: bytes, query: bytes, headers: Mapping[str, str]) -> Dialect:
        authorization = headers.get("authorization", "")
        signed = authorization[:3] == "AWS" or is_signed(authorization, query)
        if not signed and self.is_website_host(headers):
            return self._website
        if _LINK in query and not signed and method != "OPTIONS":
            return self.visits
        if len(path) <= 1 and is_iam_or_sts_request(method, path, query, headers) and not self._is_bucket_host(headers):
            return self.iam
        if path == _TRANSACTIONS and not self._is_bucket_host(headers):
            return self.rest
        if path[:7] == b"/minio/" and self.admin.is_admin_request(
            path, headers, names_bucket=self._is_bucket_host(headers)
        ):
            return self.admin
        if signed or self._is_bucket_host(headers):
            return self.s3
        scheme = authorization.strip().partition(" ")[0].lower()
        return self.rest if scheme in _REST_AUTH_SCHEMES or _needs_auth_challenge(method, path, headers) else self.s3


def _needs_auth_challenge(method: str, path: bytes, headers: Mapping[str, str]) -> bool:
    """Return whether the REST API should answer this request with a 401 challenge if it has no credentials."""
    first, _, remainder = path[1:].partition(b"/")
    if first not in _REST_PATH_PREFIXES:
        return False
    match method:
        case "DELETE" | "GET" | "PUT":
            return True
        case "HEAD":  # HEAD /objects is S3's HeadBucket of a bucket with that name
            return remainder != b""
        case "POST":
            return not is_multipart_form(headers.get("content-type", ""))
        case _:
            return False


def _decode_headers(scope: HTTPScope) -> dict[str, str]:
    """Return the request's headers as a dictionary. Also works for an incomplete or malformed request."""
    return {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
