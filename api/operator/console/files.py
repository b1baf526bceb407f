"""Serves the static files of the console, gzip-compressed and with an ETag that browsers revalidate on every use."""

import gzip
import hashlib
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from api.runtime.http.messages import Headers, Request, Response
from cluster.errors import Refused

_FOLDER = Path(__file__).parent / "static"

_CONTENT_TYPES: Mapping[str, str] = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}


def file_response(request: Request, path: str) -> Response:
    """Return the response for the static file at `path`, which is relative to `/console/`.

    Raises Refused (NoSuchPath) for an unknown file, and Refused (MethodNotAllowed) for a method other than GET or HEAD.
    """
    known = _static_files()
    if path not in known:
        raise Refused("NoSuchPath", "the console has no such page")
    if request.method not in ("GET", "HEAD"):
        message = f"the method {request.method} is not allowed for a page of the console"
        raise Refused("MethodNotAllowed", message, detail={"allow": "GET, HEAD"})
    body, etag = _gzip_with_etag(known[path])
    headers: Headers = (("cache-control", "no-cache"), ("etag", etag), ("vary", "Accept-Encoding"))
    if request.headers.get("if-none-match", "").removeprefix("W/") == etag:  # a compressing proxy makes the ETag weak
        return Response(304, headers)
    headers += (("content-type", _CONTENT_TYPES[known[path].suffix]),)
    if "gzip" in request.headers.get("accept-encoding", ""):
        return Response(200, (*headers, ("content-encoding", "gzip")), body, length=len(body))
    plain = gzip.decompress(body)
    return Response(200, headers, plain, length=len(plain))


@cache
def _static_files() -> Mapping[str, Path]:
    """Return all static files by URL path. Requests are looked up in this mapping, so they cannot reach any other
    file."""
    found = {file.relative_to(_FOLDER).as_posix(): file for file in _FOLDER.rglob("*") if file.suffix in _CONTENT_TYPES}
    return {"": found["index.html"], **found}


@cache
def _gzip_with_etag(file: Path) -> tuple[bytes, str]:
    content = file.read_bytes()
    return gzip.compress(content, 6, mtime=0), f'"{hashlib.sha256(content).hexdigest()[:32]}"'
