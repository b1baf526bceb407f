"""Serves the static website of a bucket.

Each page is an anonymous GetObject request to the S3 API, so permissions, conditions, ranges and CORS work as in S3.
The query is ignored. Unlike in the S3 API, a missing key that would be publicly readable returns 404 even without the
permission to list the bucket. Source: S3, 'Website endpoints'.

Routing rules without `HttpErrorCodeReturnedEquals` are evaluated before the page is read, and the others after the read
has failed. The first matching rule applies. A redirect's target is only a path unless the rule or the object names a
host or a protocol, so a visitor stays on the host name of a CDN.

The website is selected by the Host header, so a proxy, a CDN or an edge must pass that header on unchanged. The scripts
of a website run on its own origin, never on that of the console.
"""

from copy import replace
from functools import lru_cache
from http import HTTPStatus
from urllib.parse import quote, unquote_to_bytes
lazy import html

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.buckets import Buckets
from api.core.operations.settings.website import WEBSITE, Redirect, Website
from api.protocols.s3.dialect import S3Dialect
from api.protocols.s3.formats.headers import REDIRECT
from api.protocols.s3.protocol.address import client_url_scheme, host_name
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import Headers, Request, Response
from cluster.errors import Refused, TrilithError

_CONDITION_AND_RANGE_HEADERS = frozenset({"range", "if-range", *CONDITION_HEADERS})
_VALIDATORS = frozenset({"etag", "last-modified", "accept-ranges", "cache-control", "expires"})
_METHODS = "GET, HEAD, OPTIONS"
_URL_SAFE_CHARACTERS = "/:@!$&'()*+,;="


@lru_cache(maxsize=16)
def website_bucket(host: str, websites: tuple[str, ...]) -> str | None:
    """Return the bucket whose website is served under this Host header, or None."""
    name = host_name(host)
    if name in websites:
        return name
    domains = [entry[1:] for entry in websites if entry.startswith("*.") and name.endswith(entry[1:])]
    return name.removesuffix(max(domains, key=len)) if domains else None


class WebsiteDialect:
    """Handles the requests to the website hosts in `websites`. Its methods never raise a TrilithError."""

    def __init__(self, s3: S3Dialect, buckets: Buckets, websites: tuple[str, ...]) -> None:
        self._s3 = s3
        self._buckets = buckets
        self._websites = websites

    def bucket_for_host(self, host: str) -> str | None:
        """Return the bucket whose website is served under this Host header, or None."""
        return website_bucket(host, self._websites)

    async def handle(self, request: Request) -> Response:
        """Handle a website request. Errors are returned as HTML pages, not raised."""
        try:
            response = await self._serve_website_request(request)
        except TrilithError as error:
            response = self.error(error, request.request_id, request.method, request.path)
        request.notes.operation = "Website"
        return response

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the HTML page for an error."""
        return _error_page(self._s3.error(error, request_id, "HEAD", path), request_id, method)

    async def _serve_website_request(self, request: Request) -> Response:
        bucket = self.bucket_for_host(request.headers.get("host", "")) or ""
        if request.method == "OPTIONS":
            return await self._read_object(request, bucket, b"")
        if request.method not in ("GET", "HEAD"):
            raise Refused(
                "MethodNotAllowed", f"a website allows only the methods {_METHODS}", detail={"allow": _METHODS}
            )
        website = await WEBSITE.get(self._buckets, bucket, Call(ANONYMOUS, request.deadline, request.request_id))
        if website is None:
            raise Refused("NoSuchWebsiteConfiguration", "the bucket has no website configuration")
        key = unquote_to_bytes(request.path[1:])
        if website.redirect_all is not None:
            return _redirect_to_key(request, website.redirect_all, key)
        return _apply_routing_rules(request, website, key, None) or await self._serve_page(
            request, website, bucket, key
        )

    async def _serve_page(self, request: Request, website: Website, bucket: str, key: bytes) -> Response:
        index, is_folder = (website.index or "").encode(), not key or key.endswith(b"/")
        page_key = key + index if is_folder else key
        page = described = await self._read_object(request, bucket, page_key)
        if page.status in (412, 416):  # a redirect comes before conditions and ranges (RFC 9110 13.2.1)
            described = await self._read_object(_without_conditional_headers(request, "HEAD"), bucket, page_key)
        if (target := dict(described.headers).get(REDIRECT)) is not None:
            return _redirect_response(301, target)
        if page.status < 400:
            return page
        if page.status in (403, 404) and not is_folder:
            folder = await self._read_object(_without_conditional_headers(request, "HEAD"), bucket, key + b"/" + index)
            if folder.status == 200:
                return _redirect_to_key(request, Redirect(status=302), key + b"/")
            page = folder if folder.status >= 500 else page  # report the server error, because the folder may exist
        if redirect := _apply_routing_rules(request, website, key, page.status):
            return redirect
        if website.error is not None and page.status in (403, 404):
            own = await self._read_object(
                _without_conditional_headers(request, request.method), bucket, website.error.encode()
            )
            if own.status == 200:  # drop the error document's ETag, dates and caching headers
                headers = tuple(header for header in own.headers if header[0] not in _VALIDATORS)
                return replace(own, status=page.status, headers=headers, error_code=page.error_code)
        return _error_page(page, request.request_id, request.method)

    async def _read_object(self, request: Request, bucket: str, key: bytes) -> Response:
        """Read a key anonymously through the S3 API. The Authorization header is dropped, because it may be the
        password of a proxy."""
        headers = {name: value for name, value in request.headers.items() if name not in ("host", "authorization")}
        path = f"/{quote(bucket, safe='')}/{quote(key)}".encode()
        return await self._s3.respond(replace(request, path=path, query=b"", headers=headers), shows_missing=True)


def _without_conditional_headers(request: Request, method: str) -> Request:
    headers = {name: value for name, value in request.headers.items() if name not in _CONDITION_AND_RANGE_HEADERS}
    return replace(request, method=method, headers=headers)


def _apply_routing_rules(request: Request, website: Website, key: bytes, error: int | None) -> Response | None:
    """Return the redirect of the first routing rule that matches the key and `error`, or None.

    `error` is the HTTP status of reading the key, or None before the key is read.
    """
    for rule in website.rules:
        prefix, to = (rule.prefix or "").encode(), rule.redirect
        if rule.error == error and key.startswith(prefix):
            if to.key is not None:
                return _redirect_to_key(request, to, to.key.encode())
            return _redirect_to_key(request, to, key if to.prefix is None else to.prefix.encode() + key[len(prefix) :])
    return None


def _redirect_to_key(request: Request, to: Redirect, key: bytes) -> Response:
    """Return a redirect response to a key. A key from the rule may include a query or a fragment, as single-page
    applications use.

    The Location has no host unless the rule needs one, because a CDN in front may use another host name than this
    request.
    """
    path = quote(key, _URL_SAFE_CHARACTERS)
    if (written := to.key or to.prefix) is not None:
        path = quote(written, _URL_SAFE_CHARACTERS + "?#%") + quote(key[len(written.encode()) :], _URL_SAFE_CHARACTERS)
    if request.query and "?" not in path and "#" not in path:
        path += "?" + quote(request.query, _URL_SAFE_CHARACTERS + "?%")
    if not (to.protocol or to.host):  # a leading `/` of the key is encoded, or browsers would read `//name` as a host
        return _redirect_response(to.status or 301, f"/%2F{path[1:]}" if path.startswith("/") else f"/{path}")
    origin = f"{to.protocol or client_url_scheme(request)}://{to.host or request.headers['host']}"
    return _redirect_response(to.status or 301, f"{origin}/{path}")


def _redirect_response(status: int, location: str) -> Response:
    return Response(status, (("location", quote(location, _URL_SAFE_CHARACTERS + "?#%[]")),), length=0)


def _error_page(failed: Response, request_id: str, method: str) -> Response:
    """Convert an S3 error response to an HTML page. The message is left out, because it may reveal the bucket's access
    rules."""
    title = f"{failed.status} {HTTPStatus(failed.status).phrase}"
    code = dict(failed.headers).get("x-error-code", "")
    body = (
        f'<!doctype html>\n<html lang="en"><title>{title}</title><h1>{title}</h1>\n'
        f"<ul><li>Code: {html.escape(code)}</li><li>RequestId: {html.escape(request_id)}</li></ul></html>\n"
    ).encode()
    kept: Headers = tuple(header for header in failed.headers if header[0] != "content-type")
    headers = (("content-type", "text/html; charset=utf-8"), *kept)
    return Response(failed.status, headers, b"" if method == "HEAD" else body, None, len(body), failed.error_code)
