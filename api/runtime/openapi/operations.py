"""Provides the `@described` decorator, with which a view of the REST API or the operator API declares its permission,
its parameters and its types. Authorization and the OpenAPI document both use this declaration.

The type of a body or a response is a msgspec type for JSON, `bytes` for binary content, or `str` for text.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from inspect import getdoc
from typing import Any

ANY_KEY = "any key"
"""The value of `action` for a route that any valid access key may call."""


@dataclass(frozen=True, slots=True)
class Operation:
    """The description of a view. See `described` for the fields; `text` is the view's docstring."""

    name: str
    action: str
    body: object
    returns: tuple[object, ...]
    statuses: tuple[int, ...]
    query: tuple[str, ...]
    headers: tuple[str, ...]
    tag: str
    authorized_by_view: bool
    admin_action: str
    is_admin_optional: bool
    logged_as: str
    text: str = ""

    @property
    def needs_admin(self) -> bool:
        """Whether only callers with the `admin_action` may call the view."""
        return bool(self.admin_action) and not self.is_admin_optional


def described[**P](
    name: str = "",
    *,
    action: str = "",
    body: object = None,
    returns: object = None,
    status: int | tuple[int, ...] = (),
    query: tuple[str, ...] = (),
    headers: tuple[str, ...] = (),
    tag: str = "",
    authorized_by_view: bool = False,
    admin_action: str = "",
    is_admin_optional: bool = False,
    logged_as: str = "",
) -> Callable[[Callable[P, object]], Callable[P, Any]]:
    """Return a decorator that attaches a description to a view.

    * `name` is the name of the operation in generated clients, and defaults to the function's name.
    * `action` is the IAM action that the caller needs. Without an action, only the root key may call the view.
    * `body` may be `Type | None` if the body is optional, and `returns` may be a tuple of alternatives.
    * `status` defaults to 200, or to 204 if nothing is returned.
    * `query` and `headers` list parameter names, which `api.runtime.openapi.parameters` documents. A header name with
      `*` is a pattern, and is omitted from the OpenAPI document.
    * `tag` groups the operation in the OpenAPI document, and defaults to the group of its blueprint.

    `api.protocols.rest.authorization` explains the last four arguments, which only the REST API uses.
    """
    alternatives = returns if isinstance(returns, tuple) else () if returns is None else (returns,)
    statuses = (status,) if isinstance(status, int) else status or (200 if alternatives else 204,)
    operation = Operation(
        name,
        action,
        body,
        alternatives,
        statuses,
        query,
        headers,
        tag,
        authorized_by_view,
        admin_action,
        is_admin_optional,
        logged_as,
    )

    def mark(view: Callable[P, object]) -> Callable[P, Any]:  # Any, because Quart's types lack our own `Response`
        vars(view)["operation"] = replace(operation, name=name or view.__name__, text=getdoc(view) or "")
        return view

    return mark


def openapi_operation_of(view: object) -> Operation | None:
    """Return the description that `@described` attached to a view, or None."""
    found: Operation | None = getattr(view, "operation", None)
    return found
