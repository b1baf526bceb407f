"""Links to objects. They lead to the object port if its address is known, and otherwise to the console's `relay`."""

import re
import time
from collections.abc import Callable, Mapping
from typing import Literal
from urllib.parse import quote

import msgspec

from api.client.endpoint import Access
from api.client.names import Name
from api.client.presigned import presigned_link
from api.operator.console.relay import RELAY_PATH, SIGNED_HOST
from api.operator.console.signing import SessionKey
from api.protocols.rest.bodies import json_response, read_json
from api.protocols.s3.auth.signing_key import EXPIRES_S_MAX
from api.runtime.http.messages import Request, Response
from api.runtime.http.ports import PortName
from cluster.errors import Refused
from cluster.limits import KIB

_HOST = re.compile(r"(?P<name>[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")
_TYPE = re.compile(r"[a-z]+/[A-Za-z0-9.+-]+(; ?charset=[A-Za-z0-9-]+)?")
_BODY_BYTES_MAX = 16 * KIB


class LinkBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request for a link. `save_as`: browsers store the object under this name instead of showing it.
    `content_type` replaces that of the object. `origin` chooses one of `Links.origins`, or '' for the relay.
    `inline`: browsers show an object that is stored as an attachment."""

    bucket: str
    key: str
    version: str | None = None
    expires_s: int = 3600
    method: Literal["GET", "PUT"] = "GET"
    save_as: str | None = None
    content_type: str | None = None
    origin: str | None = None
    inline: bool = False


class Links:
    """Creates links. `url` is the public URL, if there is one. `ports` has the numbers of this process's ports."""

    def __init__(
        self,
        url: str,
        ports: Mapping[PortName, int],
        region: str,
        cluster_id: str,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._url = url.rstrip("/")
        self._ports = ports
        self._region = region
        self._cluster_id = cluster_id
        self._now = now

    def describe(self, request: Request) -> dict[str, object]:
        """What the pages need to find the object port. Unless the URL `is_public`, it is a guess."""
        return {
            "url": self.origin(request),
            "is_public": bool(self._url),
            "origins": self.origins(request),
            "region": self._region,
            "cluster_id": self._cluster_id,
        }

    def origin(self, request: Request) -> str:
        """The object port for clients and shared links; '' if it is not known."""
        return self._url or self._on_same_host(request)

    def origins(self, request: Request) -> list[str]:
        """Where this browser may reach the object port, the most likely first.

        A browser that has come straight to the operator port already accepts this host and its certificate, but may not
        accept or reach the public URL.
        """
        found = (self._on_same_host(request) if self._is_direct(request) else "", self.origin(request))
        return [*dict.fromkeys(filter(None, found))]

    def _is_direct(self, request: Request) -> bool:
        return request.headers.get("host", "").endswith(f":{self._ports['operator']}")

    def _on_same_host(self, request: Request) -> str:
        """The object port at the console's host; '' if the request names no valid host."""
        port = self._ports["object"]
        host = _HOST.fullmatch(request.headers.get("host", ""))
        if host is None:
            return ""
        is_default = port == {"http": 80, "https": 443}[request.scheme]
        return f"{request.scheme}://{host['name'].lower()}{'' if is_default else f':{port}'}"

    async def post(self, request: Request, key: SessionKey) -> Response:
        """A link, signed with the key of the session. Raises Refused (MalformedJSON, InvalidArgument, InvalidKey)."""
        given = await read_json(request, LinkBody, _BODY_BYTES_MAX, what="a link")
        if given is None or not given.bucket or not given.key:
            raise Refused("MalformedJSON", "the body must have bucket and key")
        if not 1 <= given.expires_s <= EXPIRES_S_MAX:
            raise Refused("InvalidArgument", f"expires_s is {given.expires_s}; it must be 1 to {EXPIRES_S_MAX}")
        if given.content_type is not None and not _TYPE.fullmatch(given.content_type):
            raise Refused("InvalidArgument", f"content_type is {given.content_type[:80]!r}, which is no media type")
        if given.origin not in (None, "", *self.origins(request)):
            raise Refused("InvalidArgument", "origin is no address of the object port; reload the page")
        more = {"X-Amz-Security-Token": key.token} if key.token else {}
        if given.save_as is not None:
            more["response-content-disposition"] = f"attachment; filename*=UTF-8''{quote(given.save_as, safe='')}"
        elif given.inline:
            more["response-content-disposition"] = "inline"
        if given.content_type is not None:
            more["response-content-type"] = given.content_type
        origin, relayed = given.origin, f"http://{SIGNED_HOST}"
        if origin is None and (self._url or self._is_direct(request)):
            origin = self.origin(request)
        if given.method != "GET":  # the relay only reads
            origin = origin or self.origin(request)
        access = Access(origin or relayed, key.access_key, key.secret_key)
        name = Name(given.bucket, given.key, given.version)
        url = presigned_link(access, given.method, name, given.expires_s, self._now(), more=more)
        return json_response(200, {"url": url if origin else RELAY_PATH + url.removeprefix(relayed)})
