"""Runs a Quart application behind `api.runtime.server.port`, which enforces the limits and writes the request logs.

Quart's own ASGI adapter is not used. It reads the whole request body into memory before authentication, and its
timeouts abort long transfers. With this module's adapter, a body is read only when a view requests it, with that view's
limit.

Routing is exact: it matches the path before percent-decoding, never redirects, and adds neither HEAD nor OPTIONS.
"""

import time
from copy import replace
from typing import Any, cast
from urllib.parse import unquote

import msgspec
import quart
from quart.json.provider import JSONProvider
from quart.routing import QuartMap, QuartRule
from quart.wrappers.base import BaseRequestWebsocket
from quart_trio import QuartTrio
from quart_trio.wrappers import TrioRequest, TrioResponse
from werkzeug.datastructures import Headers
from werkzeug.routing import BaseConverter, MapAdapter, RuleFactory

from api.core.access.authorization_state import AuthorizationState
from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS, Context, common_condition_keys
from api.protocols.rest.headers import reject_unknown_parameters
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.signatures import ENCRYPTED, RequestKey

ANY_METHOD = ["*"]
"""The `methods` of a route that accepts every method."""

NO_STORE = {"cache-control": "no-store"}


class OperatorRequest(TrioRequest):
    """A Quart request that wraps `message`, the project's own request object, which holds the unread body."""

    principal = ANONYMOUS
    administers = False
    key: RequestKey | None = None
    """The encryption key of the request body, if the body was encrypted. The response is then encrypted with this key
    too, because it may contain a new secret."""

    def __init__(self, message: Request) -> None:
        # Werkzeug would route `get` as `GET`, and `//status` as `/status`.
        method = message.method if message.method.isupper() else "UNKNOWN"
        path = message.path.decode("latin-1")
        path = f"/%2F{path[2:]}" if path.startswith("//") else path
        unused: Any = {}  # placeholder for the ASGI scope and the HTTP/2 push function
        headers = Headers(message.headers)
        super().__init__(
            method, message.scheme, path, message.query, headers, "", "1.1", unused, send_push_promise=unused
        )
        del self.body  # Quart's body is never filled, so `get_data` would wait forever
        self.message = message
        self._authorization_state = AuthorizationState[Call]()

    def parameters(self, *known: str) -> dict[str, str]:
        """Return the query parameters. Raises Refused (InvalidArgument) if a parameter is repeated or not in
        `known`."""
        query = parse_query(self.message.query)
        reject_unknown_parameters(query, *known)
        return query

    def call(self, idempotency: str | None = None) -> Call:
        """Return the context for the operation that this request starts.

        Metadata reads and commits that use the context also confirm that the request's authorization is still valid.
        """
        message = self.message
        return Call(
            self.principal,
            message.deadline,
            message.request_id,
            idempotency,
            authorization=self._authorization_state,
            notes=message.notes,
            administers=self.administers,
        )

    def context(self, conditions: dict[str, str] | None = None) -> Context:
        """Return the context in which policy conditions are evaluated. `conditions` replace or add condition keys."""
        return Context(
            self.message.client, lambda: common_condition_keys(self.message, time.time()) | (conditions or {})
        )


request = cast("OperatorRequest", quart.request)
"""The request that is being handled."""


class OperatorResponse(TrioResponse):
    """A Quart response without default headers. `source` holds the body stream, its length and the error code."""

    automatically_set_content_length = False
    default_mimetype = None  # type: ignore[assignment]  # Werkzeug allows None
    source = Response(200)


def to_quart_response(source: Response) -> OperatorResponse:
    """Wrap one of the project's own responses so that a Quart view can return it. A stream is passed on unread."""
    response = OperatorResponse(source.body, source.status, Headers(source.headers))
    response.source = source
    return response


class _ExactRule(QuartRule):
    def __init__(self, string: str, methods: set[str], **options: Any) -> None:
        super().__init__(string, **options)
        self.methods = None if "*" in methods else methods  # Werkzeug would add HEAD to GET


class LazyMap(QuartMap):
    """A URL map that compiles its routes on first use.

    Compiling a route takes half a millisecond, and many processes never use their routes.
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
    response_class = OperatorResponse
    url_map_class = LazyMap  # type: ignore[assignment]  # LazyMap accepts the same keywords
    url_rule_class = _ExactRule  # type: ignore[assignment]  # _ExactRule accepts the same keywords
    # Use Quart's method, because QuartTrio's override catches exception groups that contain Cancelled.
    full_dispatch_request = quart.Quart.full_dispatch_request
    # Use Quart's method, because QuartTrio's override handles only one error of an exception group and drops the
    # others.
    handle_user_exception = quart.Quart.handle_user_exception  # type: ignore[assignment]

    def __init__(self) -> None:
        super().__init__(__name__, static_folder=None)
        self.config["PROVIDE_AUTOMATIC_OPTIONS"] = False
        self.url_map.merge_slashes = False
        self.url_map.converters |= {"name": _NameConverter, "rest": _RestOfPathConverter, "subpath": _SubpathConverter}

    async def respond(self, message: Request) -> Response:
        """Dispatch a request to its view and return the response. An exception without an error handler propagates."""
        async with self.request_context(received := OperatorRequest(message)) as context:
            response = await self.full_dispatch_request(context)
        assert isinstance(response, OperatorResponse), "views and error handlers must return an OperatorResponse"
        headers = tuple((name.lower(), value) for name, value in response.headers)
        body = await response.get_data(as_text=False)
        if received.key is not None and body and response.status_code < 300:
            return Response(response.status_code, (*headers, (ENCRYPTED, "true")), received.key.encrypt(body))
        return replace(response.source, status=response.status_code, headers=headers, body=body)

    def create_url_adapter(self, request: BaseRequestWebsocket | None) -> MapAdapter | None:
        """Route by method and path alone: Quart's adapter fails for some values of `Host`."""
        return self.url_map.bind("", default_method=request.method, path_info=request.path) if request else None
