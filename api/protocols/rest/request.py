"""A native request after routing, authentication and authorization."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.principal import Context
from api.protocols.rest.bodies import read_json
from api.protocols.rest.routes import Target
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused


@dataclass(frozen=True, slots=True)
class NativeRequest:
    """An authorized request. Names and `query` are decoded, and empty if the path does not have them; `upload` and
    `part` need not be the id of an upload and a number. `context` is for additional decisions about the request."""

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
        """The headers by lower-case name."""
        return self.http.headers

    async def maybe_json[T](self, shape: type[T], what: str) -> T | None:
        """The body, as `read_json` returns it."""
        return await read_json(self.http, shape, self.json_bytes_max, what=what)

    async def json[T](self, shape: type[T], must_be: str, what: str = "") -> T:
        """The same for a body that is required. The refusal of an empty one says what it `must_be`."""
        body = await self.maybe_json(shape, what or f"a value {must_be}")
        if body is None:
            raise Refused("MalformedJSON", f"the body is empty; it must be {must_be}")
        return body


type Handler = Callable[[NativeRequest], Awaitable[Response]]
type Table = Mapping[Target, Mapping[str, tuple[str, Handler, tuple[str, ...]]]]
"""Per kind of path and method: the action to authorize, the handler, and the query parameters."""
