"""The type for a REST request after routing, authentication and authorization."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.principal import Context
from api.protocols.rest.bodies import read_json
from api.protocols.rest.routes import Target
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused


@dataclass(frozen=True, slots=True)
class RestRequest:
    """An authenticated and authorized REST request.

    The path components and `query` are decoded, and are empty if the request does not have them. `upload` and `part`
    are not validated yet. `context` is for additional authorization checks.
    """

    http: Request
    bucket: str
    key: str
    upload: str
    part: str
    query: Mapping[str, str]
    call: Call
    context: Context
    json_bytes_max: int
    label: str = ""

    @property
    def headers(self) -> Mapping[str, str]:
        """The request's headers by lower-case name."""
        return self.http.headers

    async def maybe_json[T](self, shape: type[T], what: str) -> T | None:
        """Decode the JSON body as `shape`, or return None if the body is empty. `what` describes the expected body in
        error messages."""
        return await read_json(self.http, shape, self.json_bytes_max, what=what)

    async def json[T](self, shape: type[T], must_be: str, what: str = "") -> T:
        """Decode the required JSON body as `shape`. Raises Refused (MalformedJSON) if it is invalid or empty.

        `must_be` completes the message "it must be ..." for an empty body, and `what` describes the expected body in
        other errors.
        """
        body = await self.maybe_json(shape, what or f"a value {must_be}")
        if body is None:
            raise Refused("MalformedJSON", f"the body is empty; it must be {must_be}")
        return body


type Handler = Callable[[RestRequest], Awaitable[Response]]
type RouteTable = Mapping[Target, Mapping[str, tuple[str, Handler, tuple[str, ...]]]]
"""The routing table. For each kind of path and HTTP method, it has the action to authorize, the handler and the allowed
query parameters."""
