"""Serves presigned links at the console's own address, for a browser that does not find the object port.

That happens if a container's object port has another number outside, or a proxy forwards only the console. The content
comes from users, so it must not act with the console's origin: it is in a sandbox, never has the type of a script or a
style sheet, and is an attachment unless it is plain text. A PDF goes to the browser's viewer, which has an origin of
its own, and does not start in a sandbox.
"""

import re
from copy import replace

from api.runtime.http.messages import Handler, Request, Response, parse_query
from cluster.errors import Refused

RELAY_PATH = "/console/objects"

SIGNED_HOST = "localhost"
"""The host in the signature of these links. A proxy may change the real header."""

_TEXT = "text/plain; charset=utf-8"
_PDF = "application/pdf"
_MEDIA = re.compile(r"(image|audio|video)/[a-z0-9.+-]+")
_REQUEST_HEADERS = ("if-range", "range", "user-agent")
_RESPONSE_HEADERS = ("accept-ranges", "content-encoding", "content-range", "etag", "last-modified", "retry-after")
_PROTECTION = (
    ("x-frame-options", "SAMEORIGIN"),  # for previews
    ("cross-origin-opener-policy", "unsafe-none"),  # browsers load no sandbox with another value
)


async def relay(s3_api: Handler, request: Request) -> Response:
    """The response to a GET below `RELAY_PATH`. Only its signature authorizes it. Raises Refused (AccessDenied)."""
    if "X-Amz-Signature" not in parse_query(request.query):
        raise Refused("AccessDenied", "the console serves objects only by its own links")
    sent = {name: request.headers[name] for name in _REQUEST_HEADERS if name in request.headers} | {"host": SIGNED_HOST}
    response = await s3_api(replace(request, path=request.path.removeprefix(RELAY_PATH.encode()), headers=sent))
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
    return replace(response, headers=(*kept.items(), *_PROTECTION), late_headers=None)
