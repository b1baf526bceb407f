"""The operator API: a Quart application with one blueprint per kind of resource.

A request needs the root key, or a policy that allows the action in the `@described` decorator of its route. A request
for a path that does not exist needs the root key too.
"""

from collections.abc import Awaitable, Callable, Iterable

from quart import Blueprint
from werkzeug.exceptions import MethodNotAllowed, NotFound

from api.core.access.administrators import AdminAuthorizer
from api.core.access.bearer import Authenticator
from api.operator.adapter import AdaptedQuart, OperatorResponse, request, to_quart_response
from api.protocols.rest.errors import error_response, no_route_error
from api.runtime.http.messages import Request
from api.runtime.openapi.operations import ANY_KEY, openapi_operation_of
from cluster.errors import TrilithError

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
    b"status": (b"/status",),
    b"targets": (b"/targets",),
    b"trace": (b"/trace",),
    b"users": (b"/users", b"/keys"),
}
"""The valid first segments of request paths.

Each segment is also the name of an operation in the metrics. It maps to the path prefixes whose routes a 404 response
suggests for an unknown path that starts with the segment.
"""


def operator_app(
    authenticator: Authenticator,
    administrators: AdminAuthorizer,
    blueprints: Iterable[Blueprint],
    route_prefixes: RoutePrefixes,
    is_exempt: Callable[[Request], Awaitable[bool]] | None = None,
) -> AdaptedQuart:
    """Build the operator API application. `is_exempt` selects the requests that do not authenticate with an access
    key."""
    app = AdaptedQuart()
    for blueprint in blueprints:
        app.register_blueprint(blueprint)

    @app.before_request
    async def authenticate() -> None:
        message = request.message
        if is_exempt is not None and await is_exempt(message):
            return
        request.principal, request.message, request.key = await authenticator.authenticate_request(message)
        request.principal.add_to_log_fields(message.notes)
        operation = openapi_operation_of(app.view_functions.get(request.endpoint or ""))
        action = "" if operation is None else operation.action
        if action != ANY_KEY or request.principal.kind == "anonymous":
            await administrators.require(action, request.call(), request.context())
            request.administers = True
        if (subject := _first_path_segment(message)) in route_prefixes:
            message.notes.operation, message.notes.user = f"operator:{subject.decode()}", request.principal.display_name

    @app.errorhandler(NotFound)
    @app.errorhandler(MethodNotAllowed)
    @app.errorhandler(TrilithError)
    async def respond_with_error(error: Exception) -> OperatorResponse:
        message = request.message
        if not isinstance(error, TrilithError):
            methods = error.valid_methods if isinstance(error, MethodNotAllowed) else None
            prefixes = route_prefixes.get(_first_path_segment(message), [b"/" + subject for subject in route_prefixes])
            error = no_route_error(message, methods or (), prefixes)
        return to_quart_response(error_response(error, message.request_id))

    return app


def _first_path_segment(message: Request) -> bytes:
    return message.path[1:].partition(b"/")[0]
