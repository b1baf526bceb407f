"""Determines the URL path at which a browser sees the console. A reverse proxy may serve the console under a subpath,
and strips that subpath from each request.

The pages use relative URLs, and send their own path in the `x-console` header. A subpath requires `s3.console_url`,
because the same host name may also serve HTML pages from buckets, and only that setting puts those pages into a sandbox
(`api.browsers`).
"""

from urllib.parse import urlsplit

from api.runtime.http.messages import Request
from api.runtime.http.networks import CLIENT_HEADERS
from cluster.errors import Refused

_PAGES = "/console/"


class ConsoleAddress:
    """The public address of the console. `url` is the setting `s3.console_url`."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._host = parts.netloc.lower()
        self._pages = parts.path.rstrip("/") + _PAGES

    def browser_path(self, request: Request) -> str:
        """Return the URL path of the console's pages, as the browser sees it.

        Raises Refused (SignInFailed) if the browser uses a subpath that is not configured.
        """
        sent_path = request.headers.get("x-console", "")
        if not sent_path.startswith("/"):
            return self._pages if self._is_configured_host(request) else _PAGES
        if sent_path not in (_PAGES, self._pages):
            url = request.headers.get("origin", "https://HOST") + sent_path.removesuffix("console/")
            remedy = f"set s3.console_url or MINIO_BROWSER_REDIRECT_URL to {url[:300]}"
            raise Refused("SignInFailed", f"the console is served under a subpath that is not configured: {remedy}")
        return sent_path

    def redirect_location(self, request: Request) -> str:
        """Return the Location header for a redirect to the console. The location is relative if a proxy may have
        stripped an unknown subpath."""
        is_plain = self._pages == _PAGES and request.headers.keys().isdisjoint(CLIENT_HEADERS)
        if is_plain or self._is_configured_host(request):
            return self._pages
        return "../" * (request.path.count(b"/") - 1) + "console/"

    def _is_configured_host(self, request: Request) -> bool:
        return request.headers.get("host", "").lower() == self._host
