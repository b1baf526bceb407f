"""`GET /openapi.json`: the OpenAPI document of a Quart application, generated from its `@described` views."""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from quart import Blueprint, ResponseReturnValue, current_app, jsonify, request

from api.runtime.openapi.operations import ANY_KEY, Operation, described, openapi_operation_of
lazy from api.runtime.openapi.document import Route, build_document


def requested_operation() -> Operation | None:
    """Return the description of the current request's view, or None if no described view matches the request."""
    return openapi_operation_of(current_app.view_functions.get(request.endpoint or ""))


def openapi_blueprint(
    title: str, text: str, error: type, needs: Callable[[str], str], write_headers: tuple[str, ...] = ()
) -> Blueprint:
    """Return the route that serves the OpenAPI document.

    `error` is the type of every error body, `needs` describes who may perform an action, and `write_headers` are the
    headers that all requests except GET and HEAD accept.
    """
    blueprint = Blueprint("openapi", __name__)

    @blueprint.get("/openapi.json")
    @described(action=ANY_KEY, returns=dict[str, Any])
    async def get_openapi() -> ResponseReturnValue:
        """Return the OpenAPI document of this API."""
        if "openapi" not in current_app.extensions:
            current_app.extensions["openapi"] = build_document(title, text, described_routes(), error)
        return jsonify(current_app.extensions["openapi"])

    def describe_permissions(operation: Operation) -> str:
        usual = "Needs any valid key." if operation.action == ANY_KEY else needs(operation.action)
        return f"{usual} Also needs `{operation.admin_action}`." if operation.needs_admin else usual

    def described_routes() -> list[Route]:
        return [
            Route(
                method,
                re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule.rule),
                replace(operation, headers=operation.headers + (() if method in ("GET", "HEAD") else write_headers)),
                operation.tag or rule.endpoint.partition(".")[0],
                describe_permissions(operation),
            )
            for rule in current_app.url_map.iter_rules()
            if (operation := openapi_operation_of(current_app.view_functions[rule.endpoint])) is not None
            and not rule.defaults  # a rule with defaults is the short form of another rule
            for method in sorted(rule.methods or ())
        ]

    return blueprint
