"""`GET /openapi.json`: the OpenAPI document of the operator API, generated from the application's routes."""

import re
from typing import Any

from quart import Blueprint, Quart, ResponseReturnValue, current_app, jsonify

from api.protocols.rest.schema import ErrorBody
from api.runtime.openapi.document import Json, Route, build_document
from api.runtime.openapi.operations import ANY_KEY, described, openapi_operation_of

_API_DESCRIPTION = "The API for administering a Trilith cluster. It is served on the operator port, by default 9001."

_REQUIRED_KEY_TEXTS = {"": "Needs the root key.", ANY_KEY: "Needs any valid key."}


def openapi_blueprint() -> Blueprint:
    """Return the route that serves the OpenAPI document."""
    blueprint = Blueprint("openapi", __name__)

    @blueprint.get("/openapi.json")
    @described(action=ANY_KEY, returns=dict[str, Any])
    async def get_openapi() -> ResponseReturnValue:
        """Return the OpenAPI document of the operator API."""
        if "openapi" not in current_app.extensions:
            current_app.extensions["openapi"] = _build_openapi_document(current_app)
        return jsonify(current_app.extensions["openapi"])

    return blueprint


def _build_openapi_document(app: Quart) -> Json:
    """Build the OpenAPI document from the application's routes that have a `@described` decorator."""
    routes = [
        Route(
            method,
            re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule.rule),
            operation,
            rule.endpoint.partition(".")[0],
            _REQUIRED_KEY_TEXTS.get(
                operation.action, f"Needs the root key, or a policy that allows `{operation.action}`."
            ),
        )
        for rule in app.url_map.iter_rules()
        if (operation := openapi_operation_of(app.view_functions[rule.endpoint])) is not None
        for method in sorted(rule.methods or ())
    ]
    return build_document("Trilith operator API", _API_DESCRIPTION, routes, ErrorBody)
