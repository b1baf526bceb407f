"""Wraps the router of the object port for browsers and people. It isolates stored pages from the console's origin,
points to the operator port, and imitates MinIO's responses if `like_minio` is set."""

import re
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from copy import replace
from urllib.parse import urlsplit

from hypercorn.typing import HTTPScope

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.buckets import Buckets
from api.core.operations.names import is_possible_bucket_name
from api.protocols.s3.auth.signature import is_signed
from api.protocols.s3.protocol.address import PathStyleHost, bucket_of_host, host_name
from api.router import Router
from api.runtime.http.messages import Handler, Request, Response, parse_query
from api.runtime.http.sandbox import sandbox_headers
from cluster.config import S3Config
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX
from trilith._protocol.ports import PortName

OPERATOR_PATHS = frozenset({b"/status", b"/metrics", b"/users", b"/console", b"/console/"})
"""The paths of the operator port that people also try on the object port."""

_CONSOLE_REDIRECT_PATHS = frozenset({b"/", b"/index.html", b"/minio", b"/minio/", b"/minio/login"})

_SERVICE_PARAMETERS = frozenset({"x-id", "max-buckets", "continuation-token", "bucket-region", "Action"})
"""The query parameters that a service-level request for `/`, such as ListBuckets, may have. Any other parameter
indicates a request for a bucket."""

_PUBLIC_HOST = re.compile(r"[\w.-]+\.[a-z][\w-]*(:80|:443)?")
"""Matches a Host header that is a public DNS name. The Host header of a proxy's upstream does not match, because it has
an IP address, a name without a dot, or a non-standard port."""


class BrowserMiddleware:
    """Adds browser-specific behavior to a router. Call `handle` instead of `Router.handle`.

    `ports` contains the port numbers that this process listens on.
    """

    def __init__(self, router: Router, section: S3Config, ports: Mapping[PortName, int], buckets: Buckets) -> None:
        self._buckets = buckets
        self._router = router
        self._section = section
        self._ports = ports
        self._console = urlsplit(section.console_url)
        self._route: Handler = self._handle_like_minio if section.like_minio else router.handle
        self.handle: Handler = self._handle_and_sandbox_response if section.console_url else self._route

    async def _handle_and_sandbox_response(self, request: Request) -> Response:
        response = await self._route(request)
        is_page = request.method == "GET" and self._may_share_console_origin(request)
        return response.with_headers(sandbox_headers(response.headers)) if is_page else response

    async def point_to_operator_port(self, request: Request) -> Response:
        """Handle a request for one of the `OPERATOR_PATHS`. If the object port has nothing there, the error says where
        the path is served."""
        response, headers = await self.handle(request), request.headers
        code = response.error_code
        if code not in ("AccessDenied", "NoSuchBucket", "NoSuchPath") or request.edge:
            return response
        if is_signed(headers.get("authorization", ""), request.query) or self._router.is_bucket_or_website_host(
            headers
        ):
            return response
        hint = f"{request.path.decode()} is served on the operator port, {self._ports['operator']}"
        hint += ", which by default accepts connections only from its own host"
        if code == "NoSuchPath":
            dialect, error = self._router.rest, Refused(code, f"this is the object port; {hint}")
        else:
            dialect, error = self._router.s3, Refused(code, "Access Denied", detail={"Hint": hint})
        return dialect.error(error, request.request_id, request.method, request.path)

    def _may_share_console_origin(self, request: Request) -> bool:
        """Return whether a browser might load the response to this request from the console's origin.

        A proxy can add or drop the port in the Host header, or replace the header with the name of its upstream. So a
        host is only safe if it is known to differ from the console's host.
        """
        host, console = request.headers.get("host", "").lower(), self._console
        if (name := host_name(host)) == host_name(console.netloc):
            return True
        is_public_url = host == urlsplit(self._section.public_url).netloc and name not in ("localhost", "127.0.0.1")
        has_own_name = not console.path.strip("/") and _PUBLIC_HOST.fullmatch(host)
        return not (is_public_url or has_own_name or self._router.is_bucket_or_website_host(request.headers))

    def is_s3(self, scope: HTTPScope) -> bool:
        """Return whether a request for the path of a health check belongs to the S3 API instead.

        Unlike `Router.is_s3`, this can ignore the bucket in a host `NAME.localhost`, to behave like MinIO, which serves
        its health checks under every such host.
        """
        if self._section.like_minio and scope["raw_path"].startswith(b"/minio/"):
            kept = [
                one for one in scope["headers"] if one[0] != b"host" or not self._localhost_subdomain(one[1].decode())
            ]
            scope = {**scope, "headers": kept}
        return self._router.is_s3(scope)

    def _localhost_subdomain(self, host: str) -> str:
        """Return NAME for the host `NAME.localhost`. Return an empty string for other hosts, and for a host that is
        configured as an S3 domain or a website."""
        name = bucket_of_host(host, self._section.domains)
        is_local = host_name(host) == f"{name}.localhost" and "localhost" not in self._section.domains
        return name if name and is_local and not self._router.is_website_host({"host": host}) else ""

    async def _handle_localhost_subdomain(self, request: Request) -> Response:
        """Handle a request for `NAME.localhost`, where NAME may be a bucket or only a name for the server.

        Proxies give MinIO names such as `minio.localhost`, and put the bucket in the path. SDKs put the bucket in front
        of `localhost`. So NAME is treated as a bucket if that bucket exists, or if the request needs a bucket and has
        none in its path.
        """
        name, is_bucket = self._localhost_subdomain(host := request.headers["host"]), False
        if request.path == b"/":
            parameters = {item.partition(b"=")[0].decode("latin-1") for item in request.query.split(b"&") if item}
            is_bucket = request.method not in ("GET", "POST") or not parameters <= _SERVICE_PARAMETERS
        if not is_bucket and (is_possible_bucket_name(name) or name.endswith(ALIAS_SUFFIX)):
            with suppress_refused("NoSuchBucket"):
                await self._buckets.find(name, Call(ANONYMOUS, request.deadline, request.request_id))
                is_bucket = True
        if name and not is_bucket:
            request = replace(request, headers={**request.headers, "host": PathStyleHost(host)})
        return await self._handle_like_minio(request, is_resolved=True)

    def _handle_like_minio(self, request: Request, *, is_resolved: bool = False) -> Awaitable[Response]:
        headers = request.headers
        if not is_resolved and "host" in headers and ".localhost" in headers["host"]:
            return self._handle_localhost_subdomain(request)
        if "authorization" in headers:
            if headers["authorization"][:3] == "AWS" or not _has_third_party_credentials(request):
                return self._router.handle(request)
            request = replace(request, headers={name: headers[name] for name in headers if name != "authorization"})
        if request.method not in ("GET", "HEAD") or b"Signature=" in request.query:
            return self._router.handle(request)
        return self._handle_anonymous_read(
            replace(request, query=_drop_invalid_parameters(request.query)) if request.query else request
        )

    async def _handle_anonymous_read(self, request: Request) -> Response:
        response = await self._router.handle(request)
        if response.status == 401:  # try S3 too: a REST API 401 would hide public buckets named `objects` or `buckets`
            request.notes.resource = ""
            found = await self._router.s3.handle(request)
            return response if found.error_code in ("AccessDenied", "NoSuchBucket") else found
        if response.status in (403, 404) and (console := self._console_redirect_url(request)):
            return Response(307, (("location", console), ("cache-control", "no-store")), length=0)
        return response

    def _console_redirect_url(self, request: Request) -> str:
        """Return the console's URL if a browser seems to have opened the object port in search of the console.
        Otherwise return an empty string."""
        headers, host = request.headers, request.headers.get("host", "")
        is_person = (
            request.path in _CONSOLE_REDIRECT_PATHS
            and "Mozilla" in headers.get("user-agent", "")
            and "origin" not in headers
        )
        if not is_person or self._section.console_redirect == "off" or self._router.is_bucket_or_website_host(headers):
            return ""
        if self._section.console_url:
            is_loop = (host, request.path.decode().strip("/")) == (self._console.netloc, self._console.path.strip("/"))
            return "" if is_loop else self._section.console_url.rstrip("/") + "/"
        if request.scheme == "https" and not request.tls_version:  # a proxy has TLS, but the operator port has none
            return ""
        scheme = "https" if request.tls_version else "http"
        return f"{scheme}://{host_name(host)}:{self._ports['operator']}/" if host and not request.edge else ""


def _has_third_party_credentials(request: Request) -> bool:
    """Return whether the Authorization header is meant for a proxy or an application instead of Trilith.

    Such software adds the header to every request.
    """
    if request.path.startswith(b"/minio/"):  # a metrics scraper also sends a JWT, which is meant for Trilith
        return False
    scheme, _, value = request.headers["authorization"].lower().partition(" ")
    # Trilith's bearer tokens have the form ACCESS:SECRET.
    return (scheme == "bearer" and ":" not in value) or is_signed("", request.query)


def _drop_invalid_parameters(query: bytes) -> bytes:
    """Return the query without the repeated and undecodable parameters that trackers and cache busters add to links."""
    kept: dict[str, bytes] = {}
    for item in query.split(b"&"):
        with suppress(Refused):
            for name in parse_query(item):
                kept.setdefault(name, item)
    return b"&".join(kept.values())
