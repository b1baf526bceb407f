"""Where a browser has the console. A proxy may serve it below a path, and removes that path from each request.

The pages use relative URLs, and name their own path in the header `x-console`. A path needs `s3.console_url`, because
its host may also serve stored pages, and only that setting puts those pages into a sandbox (`api.browsers`).
"""

from urllib.parse import urlsplit

from api.runtime.http.messages import Request
from api.runtime.http.networks import CLIENT_HEADERS
from cluster.errors import Refused

_PAGES = "/console/"


class ConsoleAddress:
    """`url` is `s3.console_url`."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._host = parts.netloc.lower()
        self._pages = parts.path.rstrip("/") + _PAGES

    def path(self, request: Request) -> str:
        """The path of the pages in the browser. Raises Refused (SignInFailed) for a path that is not configured."""
        named = request.headers.get("x-console", "")
        if not named.startswith("/"):
            return self._pages if self._is_configured_host(request) else _PAGES
        if named not in (_PAGES, self._pages):
            url = request.headers.get("origin", "https://HOST") + named.removesuffix("console/")
            remedy = f"set s3.console_url or MINIO_BROWSER_REDIRECT_URL to {url[:300]}"
            raise Refused("SignInFailed", f"below a path, the console must know its address: {remedy}")
        return named

    def location(self, request: Request) -> str:
        """The target of a redirect to the pages. It is relative if a proxy may have removed an unknown path."""
        is_plain = self._pages == _PAGES and request.headers.keys().isdisjoint(CLIENT_HEADERS)
        if is_plain or self._is_configured_host(request):
            return self._pages
        return "../" * (request.path.count(b"/") - 1) + "console/"

    def _is_configured_host(self, request: Request) -> bool:
        return request.headers.get("host", "").lower() == self._host
