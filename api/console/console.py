"""The web console at `/console/` on the operator port.

`/console/api/` needs the header `x-console`. Browsers send it for a page of another origin only if a preflight request
allows it, and none is ever allowed, so other sites cannot use a session (cross-site request forgery). Another port of
this host is another origin, but the same site: the cookie's SameSite is not enough.

The console's own pages run only its own scripts, and no content of users is served on its origin.
"""

from dataclasses import replace

from hypercorn.typing import HTTPScope

from api.access.keyring import Keyring
from api.console.files import file_response
from api.console.gate import Apis, Gate, Handler
from api.console.links import Links
from api.console.sessions import Sessions
from api.console.traffic import Traffic
from api.http.messages import Headers, Request, Response
from api.native.errors import error_response
from api.server.connection_limits import ErrorResponse
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.sealing import Sealer

PREFIX = b"/console"

_API = b"/console/api/"

_DROPPED = frozenset({"www-authenticate"})
"""It would make browsers ask for a password in a window of their own."""


class Console:
    """Handles all requests of the console."""

    def __init__(self, sessions: Sessions, gate: Gate, links: Links, traffic: Traffic) -> None:
        self._sessions = sessions
        self._gate = gate
        self.links = links
        self.traffic = traffic

    @staticmethod
    def serves(path: bytes) -> bool:
        """Whether a path is the console's, or leads there."""
        return path == b"/" or path.startswith(PREFIX)

    def before(self, otherwise: Handler) -> Handler:
        """A handler for the whole port: the console's, or `otherwise` for other paths."""

        async def handle(request: Request) -> Response:
            return await (self.handle if self.serves(request.path) else otherwise)(request)

        return handle

    async def handle(self, request: Request) -> Response:
        """The response to a request, also for an error."""
        try:
            response = await self._answer(request)
        except TrilithError as error:
            response = error_response(error, request.request_id)
        return _protected(response, self.links.origin(request))

    async def _answer(self, request: Request) -> Response:
        path = request.path
        if path in (b"/", PREFIX):
            return Response(302, (("location", "/console/"),), length=0)
        if not path.startswith(_API):
            return file_response(request, path.removeprefix(b"/console/").decode("latin-1"))
        if "x-console" not in request.headers or request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
            raise Refused("AccessDenied", "only pages of the console may send this request")
        area, slash, rest = path.removeprefix(_API).partition(b"/")
        if area == b"session":
            return await self._session(request)
        key = await self._sessions.key(request)
        match area:
            case b"rest":
                return await self._gate.rest(request, slash + rest, key)
            case b"operator":
                return await self._gate.operator(request, slash + rest, key)
            case b"s3":
                return await self._gate.s3(request, slash + rest, key)
            case b"iam" if request.method == "POST":
                return await self._gate.iam(request, key)
            case b"links" if request.method == "POST":
                return await self.links.post(request, key)
            case _:
                raise Refused("NoSuchPath", "the console has no such call")

    async def _session(self, request: Request) -> Response:
        match request.method:
            case "POST":
                return await self._sessions.sign_in(request)
            case "GET":
                return await self._sessions.get(request)
            case "DELETE":
                return self._sessions.sign_out(request)
            case _:
                raise Refused("MethodNotAllowed", "allowed: DELETE, GET, POST", detail={"allow": "DELETE, GET, POST"})


def console_errors(otherwise: ErrorResponse) -> ErrorResponse:
    """Responses to errors outside of the handlers, which protect the console's origin too."""

    def respond(error: TrilithError, request_id: str, scope: HTTPScope) -> Response:
        response = otherwise(error, request_id, scope)
        return _protected(response, "") if Console.serves(scope["raw_path"]) else response

    return respond


def _protected(response: Response, objects: str) -> Response:
    """The response with the headers of `_protection`, unless it has its own."""
    kept = tuple(header for header in response.headers if header[0] not in _DROPPED)
    names = {name for name, _ in kept}
    added = (header for header in _protection(objects) if header[0] not in names)
    return replace(response, headers=(*kept, *added))


def _protection(objects: str) -> Headers:
    """Headers of each response. `objects`: the origin of the object port, from which previews come."""
    content = (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "connect-src 'self'",
        f"img-src 'self' data: {objects}".rstrip(),
        f"media-src {objects or "'none'"}",
        f"frame-src {objects or "'none'"}",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
    return (
        ("content-security-policy", "; ".join(content)),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
        ("referrer-policy", "no-referrer"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cache-control", "no-store"),
    )


def compose_console(
    config: Config, name: str, keyring: Keyring, sealer: Sealer, apis: Apis, traffic: Traffic
) -> Console:
    """The console of the API process `name`, over its other APIs."""
    sessions = Sessions(keyring, sealer, config.cluster_id, config.timings.console_session_s)
    ports = [int(api.object_listen.rpartition(":")[2]) for api in config.api if api.name == name]
    return Console(sessions, Gate(apis), Links(config.s3.public_url, ports[0]), traffic)
