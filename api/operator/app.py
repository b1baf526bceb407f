"""The operator API: a Quart application with one blueprint per kind of resource.

A request needs the root key, or a policy that allows the action in the `@described` decorator of its route. A request
for a path that does not exist needs the root key too.
"""

from collections.abc import Awaitable, Callable, Iterable

from quart import Blueprint
from werkzeug.exceptions import MethodNotAllowed, NotFound

from api.core.access.administrators import AdminAuthorizer
from api.core.access.bearer import Authenticator
from api.operator.request import OperatorRequest, request
from api.protocols.rest.digests import with_verified_body
from api.protocols.rest.errors import error_response, no_route_error
from api.runtime.http.messages import Request, Response
from api.runtime.http.quart_adapter import AdaptedQuart, AdaptedResponse, to_quart_response
from api.runtime.openapi.blueprint import openapi_blueprint, requested_operation
from api.runtime.openapi.operations import ANY_KEY
from cluster.errors import TrilithError
from trilith._protocol.schema import ErrorBody
from trilith._protocol.signatures import ENCRYPTED

type RoutePrefixes = dict[bytes, tuple[bytes, ...]]

ROUTE_PREFIXES: RoutePrefixes = {
    b"access": (b"/access/",),
    b"backups": (b"/backups/",),
    b"checks": (b"/checks",),
    b"classes": (b"/classes",),
    b"declaration": (b"/declaration",),
    b"disks": (b"/disks",),
    b"edges": (b"/edges",),
    b"hosts": (b"/hosts",),
    b"keys": (b"/users", b"/keys"),
    b"kms": (b"/kms",),
    b"logs": (b"/logs",),
    b"metrics": (b"/metrics",),
    b"notifications": (b"/notifications/",),
    b"openapi.json": (b"/openapi.json",),
    b"promotion": (b"/promotion",),
    b"standbys": (b"/standbys",),
    b"status": (b"/status",),
    b"targets": (b"/targets",),
    b"trace": (b"/trace",),
    b"users": (b"/users", b"/keys"),
}
"""The valid first segments of request paths.

Each segment is also the name of an operation in the metrics. It maps to the path prefixes whose routes a 404 response
suggests for an unknown path that starts with the segment.
"""


_DESCRIPTION = "The API for administering a Trilith cluster. It is served on the operator port, by default 9001."


class OperatorApp(AdaptedQuart):
    """The Quart application of the operator API."""

    async def handle(self, message: Request) -> Response:
        """Handle a request. If its body was encrypted, encrypt the body of a successful response too."""
        response = await self.respond(received := OperatorRequest(message))
        if received.key is None or not response.body or response.status >= 300:
            return response
        return Response(response.status, (*response.headers, (ENCRYPTED, "true")), received.key.encrypt(response.body))


def operator_app(
    authenticator: Authenticator,
    administrators: AdminAuthorizer,
    blueprints: Iterable[Blueprint],
    route_prefixes: RoutePrefixes,
    is_exempt: Callable[[Request], Awaitable[bool]] | None = None,
) -> OperatorApp:
    """Build the operator API application. `is_exempt` selects the requests that do not authenticate with an access
    key."""
    app = OperatorApp()
    openapi = openapi_blueprint("Trilith operator API", _DESCRIPTION, ErrorBody, _describe_permission)
    for blueprint in (*blueprints, openapi):
        app.register_blueprint(blueprint)

    @app.before_request
    async def authenticate() -> None:
        message = request.message
        if is_exempt is not None and await is_exempt(message):
            return
        request.principal, request.message, request.key = await authenticator.authenticate_request(message)
        request.principal.add_to_log_fields(message.notes)
        operation = requested_operation()
        action = "" if operation is None else operation.action
        if action != ANY_KEY or request.principal.kind == "anonymous":
            await administrators.require(action, request.call(), request.context())
            request.administers = True
        request.message = with_verified_body(request.message)
        if (subject := _first_path_segment(message)) in route_prefixes:
            message.notes.operation, message.notes.user = f"operator:{subject.decode()}", request.principal.display_name

    @app.errorhandler(NotFound)
    @app.errorhandler(MethodNotAllowed)
    @app.errorhandler(TrilithError)
    async def respond_with_error(error: Exception) -> AdaptedResponse:
        message = request.message
        if not isinstance(error, TrilithError):
            prefixes = route_prefixes.get(_first_path_segment(message), [b"/" + subject for subject in route_prefixes])
            advice = f"paths begin with {b' or '.join(prefixes).decode()}"
            if _first_path_segment(message) in (b"objects", b"buckets"):
                advice = "this is the operator port, and buckets and objects are served on the object port"
            error = no_route_error(message, getattr(error, "valid_methods", ()), advice)
        return to_quart_response(error_response(error, message.request_id))

    return app


def _describe_permission(action: str) -> str:
    return f"Needs the root key, or a policy that allows `{action}`." if action else "Needs the root key."


def _first_path_segment(message: Request) -> bytes:
    return message.path[1:].partition(b"/")[0]
