"""Runs a Quart application, the REST API or the operator API, behind `api.runtime.server.port`, which enforces the
limits and writes the request logs.

Quart's own ASGI adapter is not used. It reads the whole request body into memory before authentication, and its
timeouts abort long transfers. With this module's adapter, a body is read only when a view requests it, with that view's
limit.

Routing is exact: it matches the path before percent-decoding, never redirects, and adds neither HEAD nor OPTIONS.
"""

from copy import replace
from functools import cached_property, lru_cache
from typing import Any
from urllib.parse import unquote

import msgspec
import quart
from quart.ctx import AppContext
from quart.json.provider import JSONProvider
from quart.routing import QuartMap, QuartRule
from quart.typing import ResponseReturnValue, ResponseTypes
from quart.wrappers.base import BaseRequestWebsocket
from quart_trio import QuartTrio
from quart_trio.wrappers import TrioRequest, TrioResponse
from werkzeug.datastructures import Headers
from werkzeug.exceptions import HTTPException
from werkzeug.routing import BaseConverter, MapAdapter, RuleFactory

from api.runtime.http.messages import Request, Response

ANY_METHOD = ["*"]
"""The `methods` of a route that accepts every method."""


class AdaptedRequest(TrioRequest):
    """A Quart request that wraps `message`, the project's own request object, which holds the unread body."""

    def __init__(self, message: Request) -> None:
        # Werkzeug would route `get` as `GET`, and `//status` as `/status`.
        method = message.method if message.method.isupper() else "UNKNOWN"
        path = message.path.decode("latin-1")
        path = f"/%2F{path[2:]}" if path.startswith("//") else path
        unused: Any = {}  # placeholder for the ASGI scope
        BaseRequestWebsocket.__init__(self, method, message.scheme, path, message.query, Headers(), "", "1.1", unused)
        del self.headers  # uncovers the property below
        self.message = message

    @cached_property
    def headers(self) -> Headers:  # type: ignore[override]  # Werkzeug declares a plain attribute
        """The headers in Werkzeug's type. They are copied on first use, because most views use `message.headers`."""
        return Headers(self.message.headers)

    async def close(self) -> None:
        """Do nothing, because Quart has not parsed the body into files."""


class AdaptedResponse(TrioResponse):
    """A Quart response without default headers. `source` holds the body stream, its length and the error code."""

    automatically_set_content_length = False
    default_mimetype = None  # type: ignore[assignment]  # Werkzeug allows None
    source = Response(200)


def to_quart_response(source: Response) -> AdaptedResponse:
    """Wrap one of the project's own responses so that a Quart view can return it. A stream is passed on unread."""
    response = AdaptedResponse(source.body, source.status, Headers(source.headers))
    response.source = source
    return response


class _ExactRule(QuartRule):
    def __init__(self, string: str, methods: set[str], **options: Any) -> None:
        super().__init__(string, **options)
        self.methods = None if "*" in methods else methods  # Werkzeug would add HEAD to GET

    def _compile_builder(self, append_unknown: bool = True) -> Any:
        """Skip generating the code for `url_for`, which no view uses. That is most of a route's time and memory."""
        return _ExactRule.build


class LazyMap(QuartMap):
    """A URL map that compiles its routes on first use.

    Many processes never use their routes, and so save the time and the memory.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._pending_rules: list[RuleFactory] = []

    def add(self, rulefactory: RuleFactory) -> None:
        self._pending_rules.append(rulefactory)

    def update(self) -> None:
        """Compile the pending routes. Werkzeug calls this method before it matches or lists routes."""
        while self._pending_rules:
            super().add(self._pending_rules.pop(0))
        super().update()


class _NameConverter(BaseConverter):
    """The URL converter `<name:x>`, which matches one path segment, possibly empty, and percent-decodes it.

    Valid names are ASCII, so a segment that is not UTF-8 is simply not found.
    """

    regex = "[^/]*"
    part_isolating = True

    def to_python(self, value: str) -> str:
        return unquote(value.encode("latin-1"))


class _RestOfPathConverter(BaseConverter):
    """The URL converter `<rest:x>`, which matches the rest of the path and leaves it percent-encoded."""

    regex = ".*"
    part_isolating = False


class _SubpathConverter(BaseConverter):
    """The URL converter `<subpath:x>`, which matches the rest of the path if it is empty or begins with a slash."""

    regex = "(?:/.*)?"


class _MsgspecJsonProvider(JSONProvider):
    def dumps(self, obj: Any, **_options: Any) -> str:
        return msgspec.json.encode(obj).decode()


class AdaptedQuart(QuartTrio):
    """A Quart application whose entry point is `respond`."""

    json_provider_class = _MsgspecJsonProvider
    response_class = AdaptedResponse
    url_map_class = LazyMap  # type: ignore[assignment]  # LazyMap accepts the same keywords
    url_rule_class = _ExactRule  # type: ignore[assignment]  # _ExactRule accepts the same keywords
    # Use Quart's method, because QuartTrio's override catches exception groups that contain Cancelled.
    full_dispatch_request = quart.Quart.full_dispatch_request
    # Use Quart's method, because QuartTrio's override handles only one error of an exception group and drops the
    # others.
    handle_user_exception = quart.Quart.handle_user_exception  # type: ignore[assignment]

    def __init__(self) -> None:
        super().__init__(__name__, static_folder=None)
        self.ensure_async = lru_cache(maxsize=1024)(self.ensure_async)  # type: ignore[method-assign]  # inspects a view
        self.config["PROVIDE_AUTOMATIC_OPTIONS"] = False
        self.url_map.merge_slashes = self.url_map.redirect_defaults = False
        self.url_map.converters |= {"name": _NameConverter, "rest": _RestOfPathConverter, "subpath": _SubpathConverter}

    async def respond(self, request: AdaptedRequest) -> Response:
        """Dispatch a request to its view and return the response. An exception without an error handler propagates."""
        async with self.request_context(request) as context:
            response: ResponseTypes | Response = await self.full_dispatch_request(context)
        if isinstance(response, Response):
            return replace(response, headers=tuple([(name.lower(), value) for name, value in response.headers]))
        assert isinstance(response, AdaptedResponse)
        headers = tuple((name.lower(), value) for name, value in response.headers)
        body = await response.get_data(as_text=False)
        return replace(response.source, status=response.status_code, headers=headers, body=body)

    async def finalize_request(self, ctx: AppContext, result: Any, from_error_handler: bool = False) -> Any:
        """Pass the project's own `Response` on unchanged, unless a function needs it as a Quart response afterwards."""
        if isinstance(result, Response) and not any(self.after_request_funcs.values()):
            return result
        return await super().finalize_request(ctx, result, from_error_handler)

    async def do_teardown_request(self, ctx: AppContext, exc: BaseException | None = None) -> None:
        """Do nothing, because no view has a teardown function, and looking for them is slow."""

    async def do_teardown_appcontext(self, ctx: AppContext, exc: BaseException | None = None) -> None:
        """Do nothing, like `do_teardown_request`."""

    async def make_response(self, result: ResponseReturnValue | HTTPException | Response) -> ResponseTypes:
        """Convert the result of a view to a Quart response. A view may also return the project's own `Response`."""
        return to_quart_response(result) if isinstance(result, Response) else await super().make_response(result)

    def create_url_adapter(self, request: BaseRequestWebsocket | None) -> MapAdapter | None:
        """Route by method and path alone: Quart's adapter fails for some values of `Host`."""
        return self.url_map.bind("", default_method=request.method, path_info=request.path) if request else None
