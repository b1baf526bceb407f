"""Provides the `@described` decorator, which declares a handler's request and response types for the OpenAPI document.

On the operator port, the decorator also declares the permission that the handler requires. The type of a body or a
response is a msgspec type for JSON, `bytes` for binary content, or `str` for text.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from inspect import getdoc

ANY_KEY = "any key"
"""The value of `action` for a route that any valid access key may call."""


@dataclass(frozen=True, slots=True)
class Operation:
    """The description of a handler. See `described` for the fields; `text` is the handler's docstring."""

    name: str
    action: str = ""
    body: object = None
    returns: tuple[object, ...] = ()
    statuses: tuple[int, ...] = (204,)
    query: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    text: str = ""


def described[F: Callable[..., object]](
    name: str = "",
    *,
    action: str = "",
    body: object = None,
    returns: object = None,
    status: int | tuple[int, ...] = (),
    query: tuple[str, ...] = (),
    headers: tuple[str, ...] = (),
) -> Callable[[F], F]:
    """Return a decorator that attaches an OpenAPI description to a handler.

    `name` is the name of the operation in generated clients, and defaults to the function's name. `action` is the entry
    of `CLUSTER_ACTIONS` that an operator route requires; without an action, only the root key may call the route.
    `body` may be `Type | None` if the body is optional. `returns` may be a tuple of alternatives. `status` defaults to
    200, or to 204 if nothing is returned. `query` and `headers` list parameter names, which
    `api.runtime.openapi.parameters` documents. The REST API gets the action and the query parameters from its route
    table instead.
    """
    alternatives = returns if isinstance(returns, tuple) else () if returns is None else (returns,)
    statuses = (status,) if isinstance(status, int) else status or (200 if alternatives else 204,)
    operation = Operation(name, action, body, alternatives, statuses, query, headers)

    def mark(handler: F) -> F:
        vars(handler)["operation"] = replace(operation, name=name or handler.__name__, text=getdoc(handler) or "")
        return handler

    return mark


def openapi_operation_of(handler: object) -> Operation | None:
    """Return the description that `@described` attached to a handler, or None."""
    found: Operation | None = getattr(handler, "operation", None)
    return found
