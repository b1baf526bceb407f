"""`@described`: what a handler takes and returns, for the OpenAPI document, and who may call it on the operator port.

A body or a response is a msgspec type for JSON, `bytes` for content, or `str` for text.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from inspect import getdoc

ANY_KEY = "any key"
"""In place of an action: every valid key may call the route."""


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
    """Describe a handler.

    `name` is the name of the operation in generated clients, by default that of the function. `action` is the one of
    `CLUSTER_ACTIONS` that an operator route needs; without one, only the root key may call it. `body` may be
    `Type | None` if it is optional. `returns` may be a tuple of alternatives. `status` is by default 200, or 204 if
    nothing is returned. `query` and `headers` have names, which `api.runtime.openapi.parameters` explains. The REST API
    takes action and query from its table of routes.
    """
    alternatives = returns if isinstance(returns, tuple) else () if returns is None else (returns,)
    statuses = (status,) if isinstance(status, int) else status or (200 if alternatives else 204,)
    operation = Operation(name, action, body, alternatives, statuses, query, headers)

    def mark(handler: F) -> F:
        vars(handler)["operation"] = replace(operation, name=name or handler.__name__, text=getdoc(handler) or "")
        return handler

    return mark


def operation_of(handler: object) -> Operation | None:
    """The description of a handler, if it has one."""
    found: Operation | None = getattr(handler, "operation", None)
    return found
