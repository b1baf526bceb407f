"""Links to objects. They lead to the object port, because content from users must not have the console's origin."""

import re
import time
from collections.abc import Callable
from typing import Literal
from urllib.parse import quote

import msgspec

from api.client.endpoint import Access
from api.client.names import Name
from api.client.presigned import presigned_link
from api.console.signing import SessionKey
from api.http.messages import Request, Response
from api.native.bodies import json_response, read_json
from api.s3.auth.signing_key import EXPIRES_S_MAX
from cluster.errors import Refused
from cluster.limits import KIB

_HOST = re.compile(r"(?P<name>[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")
_TYPE = re.compile(r"[a-z]+/[A-Za-z0-9.+-]+(; ?charset=[A-Za-z0-9-]+)?")
_BODY_BYTES_MAX = 16 * KIB


class LinkBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request for a link. `save_as`: browsers store the object under this name instead of showing it.
    `content_type` replaces that of the object."""

    bucket: str
    key: str
    version: str | None = None
    expires_s: int = 3600
    method: Literal["GET", "PUT"] = "GET"
    save_as: str | None = None
    content_type: str | None = None


class Links:
    """Creates links. `url` is the address of the object port if it is configured; else it is the console's host with
    `port`, which is set when the port is open."""

    def __init__(self, url: str, port: int, region: str, now: Callable[[], float] = time.time) -> None:
        self._url = url.rstrip("/")
        self.port = port
        self.region = region
        self._now = now

    def origin(self, request: Request) -> str:
        """The object port as the browser reaches it; '' if the request names no valid host."""
        if self._url:
            return self._url
        host = _HOST.fullmatch(request.headers.get("host", ""))
        if host is None:
            return ""
        is_default = self.port == {"http": 80, "https": 443}[request.scheme]
        return f"{request.scheme}://{host['name'].lower()}{'' if is_default else f':{self.port}'}"

    async def post(self, request: Request, key: SessionKey) -> Response:
        """A link, signed with the key of the session. Raises Refused (MalformedJSON, InvalidArgument, InvalidKey)."""
        given = await read_json(request, LinkBody, _BODY_BYTES_MAX, what="a link")
        if given is None or not given.bucket or not given.key:
            raise Refused("MalformedJSON", "the body must have bucket and key")
        if not 1 <= given.expires_s <= EXPIRES_S_MAX:
            raise Refused("InvalidArgument", f"expires_s is {given.expires_s}; it must be 1 to {EXPIRES_S_MAX}")
        if given.content_type is not None and not _TYPE.fullmatch(given.content_type):
            raise Refused("InvalidArgument", f"content_type is {given.content_type[:80]!r}, which is no media type")
        more = {"X-Amz-Security-Token": key.token} if key.token else {}
        if given.save_as is not None:
            more["response-content-disposition"] = f"attachment; filename*=UTF-8''{quote(given.save_as, safe='')}"
        if given.content_type is not None:
            more["response-content-type"] = given.content_type
        access = Access(self.origin(request), key.access_key, key.secret_key)
        name = Name(given.bucket, given.key, given.version)
        url = presigned_link(access, given.method, name, given.expires_s, self._now(), more=more)
        return json_response(200, {"url": url})
