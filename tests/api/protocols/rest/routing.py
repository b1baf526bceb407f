"""Matches a raw path against the routes of the REST API."""

from werkzeug.exceptions import NotFound

from api.protocols.rest.app import rest_app
from api.runtime.http.messages import NO_BODY, Request
from api.runtime.http.quart_adapter import AdaptedRequest


def route_of(path: bytes, method: str = "GET") -> tuple[str, ...] | None:
    """The name of the view and the components of the path, or None. A key is still percent-encoded."""
    request = AdaptedRequest(Request(method, path, b"", {}, NO_BODY, 0, "127.0.0.1", "id", deadline=0))
    try:
        endpoint, names = rest_app().create_url_adapter(request).match()
    except NotFound:
        return None
    return endpoint.rpartition(".")[2], *(names[name] for name in ("bucket", "key", "upload", "part") if name in names)
