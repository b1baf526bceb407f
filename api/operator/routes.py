"""Routes the requests of the operator port, health checks aside. All need the root key, which is checked here: before
the path, so that nobody else learns which paths exist.
"""

from collections.abc import Awaitable, Callable, Mapping

from api.access.bearer import Authenticator
from api.access.principal import Principal
from api.http.messages import Request, Response
from api.native.errors import error_response, no_route
from cluster.errors import TrilithError

type Handler = Callable[[Request, Principal], Awaitable[Response]]
"""Handles a request of root. TrilithErrors that it raises become responses."""


class OperatorRoutes:
    """Serves the handlers by the first segment of their paths."""

    def __init__(self, authenticator: Authenticator, handlers: Mapping[bytes, Handler]) -> None:
        self._authenticator = authenticator
        self._handlers = handlers

    async def handle(self, request: Request) -> Response:
        """The response to a request."""
        try:
            principal = await self._authenticator.operator(request)
            first = request.path[1:].partition(b"/")[0]
            handler = self._handlers.get(first)
            if handler is None:
                raise no_route(request, (), [b"/" + known for known in self._handlers])
            request.notes.operation, request.notes.user = f"operator:{first.decode()}", principal.display_name
            return await handler(request, principal)
        except TrilithError as error:
            return error_response(error, request.request_id)
