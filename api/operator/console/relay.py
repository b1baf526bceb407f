"""Serves presigned links and share links at the console's own address, for a browser that cannot reach the object port.

That happens if a container publishes the object port under another number, or if a proxy forwards only the console.
Objects are untrusted content, so they must not run with the console's origin. An object is therefore served in a
sandbox, never with the content type of a script or a style sheet, and as an attachment unless it is plain text. A PDF
opens in the browser's viewer, which has its own origin and does not start in a sandbox.
"""

import re
from collections.abc import Awaitable, Callable
from copy import replace

from api.core.operations.permissions.links import LINK_PARAMETER
from api.runtime.http.messages import Handler, Request, Response, parse_query
from cluster.errors import Refused

RELAY_PATH = "/console/objects"

SIGNED_HOST = "localhost"
"""The fixed host name in the signatures of the presigned object links that the console relays. It is fixed because a
proxy may change the real Host header."""

_TEXT = "text/plain; charset=utf-8"
_PDF = "application/pdf"
_MEDIA = re.compile(r"(image|audio|video)/[a-z0-9.+-]+")
_REQUEST_HEADERS = ("if-range", "range", "user-agent")
_RESPONSE_HEADERS = ("accept-ranges", "content-encoding", "content-range", "etag", "last-modified", "retry-after")
_SECURITY_HEADERS = (
    ("x-frame-options", "SAMEORIGIN"),  # lets the console show previews in a frame
    ("cross-origin-opener-policy", "unsafe-none"),  # browsers refuse to load a sandboxed document with any other value
)


async def relay_object(
    s3_api: Handler, links_api: Callable[[Request, str], Awaitable[Response]], request: Request
) -> Response:
    """Serve a GET request under `RELAY_PATH`. Only its signature or its link's token authorizes the request, not the
    session.

    Raises Refused (AccessDenied) if the URL has neither.
    """
    query, path = parse_query(request.query), request.path.removeprefix(RELAY_PATH.encode())
    sent = {name: request.headers[name] for name in _REQUEST_HEADERS if name in request.headers} | {"host": SIGNED_HOST}
    if LINK_PARAMETER in query:
        root = "." + "/.." * (path.count(b"/") - 1)  # relative, because a proxy may serve the console under a subpath
        response = await links_api(replace(request, path=path, headers=sent), root)
        if response.status >= 400 or path.endswith(b"/"):
            return response  # Trilith's own page, which lists a folder or explains an error
    elif "X-Amz-Signature" in query:
        response = await s3_api(replace(request, path=path, headers=sent))
    else:
        raise Refused("AccessDenied", "the console serves objects only through the links that it has created")
    found = {name.lower(): value for name, value in response.headers}
    kept = {name: found[name] for name in _RESPONSE_HEADERS if name in found}
    kind = found.get("content-type", "") if response.status < 300 else _TEXT
    kept["content-type"] = kind if kind in (_TEXT, _PDF) or _MEDIA.fullmatch(kind) else "application/octet-stream"
    if (disposition := found.get("content-disposition", "")).startswith("attachment;"):
        kept["content-disposition"] = disposition
    elif kind not in (_TEXT, _PDF):
        kept["content-disposition"] = "attachment"
    limits = "script-src 'none'" if kind == _PDF else "sandbox; default-src 'none'"
    kept["content-security-policy"] = f"{limits}; frame-ancestors 'self'"
    return replace(response, headers=(*kept.items(), *_SECURITY_HEADERS), late_headers=None)
