"""Creates presigned links to objects. A link points to the object port if its address is known, and otherwise to the
console's `relay`."""

import re
import time
from collections.abc import Callable, Mapping
from typing import Literal
from urllib.parse import quote

import msgspec

from api.operator.console.relay import RELAY_PATH, SIGNED_HOST
from api.operator.console.signing import SessionKey
from api.protocols.rest.bodies import json_response, read_json
from api.protocols.s3.auth.signing_key import EXPIRES_S_MAX
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused
from cluster.limits import KIB
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings
from trilith._protocol.ports import PortName
lazy from trilith._client.presigned import presigned_link

_HOST = re.compile(r"(?P<name>[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")
_TYPE = re.compile(r"[a-z]+/[A-Za-z0-9.+-]+(; ?charset=[A-Za-z0-9-]+)?")
_BODY_BYTES_MAX = 16 * KIB


class LinkBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request for a presigned link.

    * `save_as` makes browsers download the object under this file name instead of displaying it.
    * `content_type` overrides the object's content type.
    * `origin` is one of `PresignedLinks.object_port_origins`, or '' for a link through the console's relay.
    * `inline` makes browsers display an object that is stored as an attachment.
    """

    bucket: str
    key: str
    version: str | None = None
    expires_s: int = 3600
    method: Literal["GET", "PUT"] = "GET"
    save_as: str | None = None
    content_type: str | None = None
    origin: str | None = None
    inline: bool = False


class PresignedLinks:
    """Creates presigned links. `url` is the cluster's public URL, or empty. `ports` has the port numbers of this
    process."""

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

    def describe_endpoint(self, request: Request) -> dict[str, object]:
        """Return the addresses and the cluster id that the console's pages use to find the object port. If `is_public`
        is false, `url` is only a guess."""
        return {
            "url": self.origin(request),
            "is_public": bool(self._url),
            "origins": self.object_port_origins(request),
            "region": self._region,
            "cluster_id": self._cluster_id,
        }

    def origin(self, request: Request) -> str:
        """Return the base URL of the object port for S3 clients and shared links, or '' if it is unknown."""
        return self._url or self._object_port_url_on_same_host(request)

    def object_port_origins(self, request: Request) -> list[str]:
        """Return the base URLs at which this browser may reach the object port, the most likely first.

        A browser that connected directly to the operator port already reaches this host and trusts its certificate. It
        may not reach or trust the public URL.
        """
        found = (
            self._object_port_url_on_same_host(request) if self._is_direct_connection(request) else "",
            self.origin(request),
        )
        return [*dict.fromkeys(filter(None, found))]

    def _is_direct_connection(self, request: Request) -> bool:
        return request.headers.get("host", "").endswith(f":{self._ports['operator']}")

    def _object_port_url_on_same_host(self, request: Request) -> str:
        """Return the URL of the object port on the host in the request's Host header, or '' if that header is
        invalid."""
        port = self._ports["object"]
        host = _HOST.fullmatch(request.headers.get("host", ""))
        if host is None:
            return ""
        is_default = port == {"http": 80, "https": 443}[request.scheme]
        return f"{request.scheme}://{host['name'].lower()}{'' if is_default else f':{port}'}"

    async def create_link(self, request: Request, key: SessionKey) -> Response:
        """Return a link that is presigned with the credentials of the session.

        Raises Refused (MalformedJSON, InvalidArgument, InvalidKey) if the request body is invalid.
        """
        given = await read_json(request, LinkBody, _BODY_BYTES_MAX, what="a link")
        if given is None or not given.bucket or not given.key:
            raise Refused("MalformedJSON", "the request body must have the fields bucket and key")
        if not 1 <= given.expires_s <= EXPIRES_S_MAX:
            raise Refused("InvalidArgument", f"expires_s is {given.expires_s}; it must be 1 to {EXPIRES_S_MAX}")
        if given.content_type is not None and not _TYPE.fullmatch(given.content_type):
            raise Refused(
                "InvalidArgument", f"content_type is {given.content_type[:80]!r}, which is not a valid media type"
            )
        if given.origin not in (None, "", *self.object_port_origins(request)):
            raise Refused(
                "InvalidArgument", "the requested origin is not an address of the object port; reload the page"
            )
        more = {"X-Amz-Security-Token": key.token} if key.token else {}
        if given.save_as is not None:
            more["response-content-disposition"] = f"attachment; filename*=UTF-8''{quote(given.save_as, safe='')}"
        elif given.inline:
            more["response-content-disposition"] = "inline"
        if given.content_type is not None:
            more["response-content-type"] = given.content_type
        origin, relayed = given.origin, f"http://{SIGNED_HOST}"
        if origin is None and (self._url or self._is_direct_connection(request)):
            origin = self.origin(request)
        if given.method != "GET":  # only GET requests can be relayed through the console
            origin = origin or self.origin(request)
        access = ConnectionSettings(origin or relayed, key.access_key, key.secret_key)
        name = Name(given.bucket, given.key, given.version)
        url = presigned_link(access, given.method, name, given.expires_s, self._now(), more=more)
        return json_response(200, {"url": url if origin else RELAY_PATH + url.removeprefix(relayed)})
