"""Builds an OpenAPI 3.1 document from routes with `@described` handlers. Does no I/O. Source: OpenAPI Specification
3.1.0."""

import re
from collections.abc import Iterable, Sequence
from http import HTTPStatus
from types import NoneType
from typing import Any, NamedTuple, get_args

import msgspec

from api.runtime.openapi.operations import Operation
from api.runtime.openapi.parameters import PARAMETERS, REQUIRED_PARAMETERS
from trilith import __version__

type Json = dict[str, Any]

_COMPONENTS = "#/components/schemas/"

_NOT_JSON: dict[object, Json] = {
    bytes: {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    str: {"text/plain": {"schema": {"type": "string"}}},
}

_SECURITY = {
    "basic": {
        "type": "http",
        "scheme": "basic",
        "description": "Use the access key as the user name and the secret key as the password.",
    },
    "bearer": {"type": "http", "scheme": "bearer", "description": "The token is `ACCESS_KEY:SECRET_KEY`."},
}


class Route(NamedTuple):
    """An HTTP method on a path such as `/users/{name}`. `tag` groups routes, and `needs` describes the permission that
    the route requires."""

    method: str
    path: str
    operation: Operation
    tag: str
    needs: str


def build_document(title: str, text: str, routes: Sequence[Route], error: type) -> Json:
    """Return the OpenAPI document of an API. `error` is the type of the body of every error response."""
    used = (shape for route in routes for shape in (_request_body_type(route.operation)[0], *route.operation.returns))
    shapes = [shape for shape in dict.fromkeys((error, *used)) if shape is not None and shape not in _NOT_JSON]
    schemas, components = msgspec.json.schema_components(shapes, ref_template=_COMPONENTS + "{name}")
    named = {_short_schema_name(name): schema for name, schema in components.items()}
    assert len(named) == len(components), "two types in the OpenAPI document have the same short name"
    content = _NOT_JSON | {
        shape: {"application/json": {"schema": _simplify_schema_for_generators(schema)}}
        for shape, schema in zip(shapes, schemas, strict=True)
    }
    paths: dict[str, Json] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _describe_operation(route, content, error)
    return {
        "openapi": "3.1.0",
        "info": {"title": title, "version": __version__, "description": text},
        "security": [{name: []} for name in _SECURITY],
        "paths": dict(sorted(paths.items())),
        "components": {
            # Client generators name their classes after the titles, and the default titles are not unique.
            "schemas": {
                name: _simplify_schema_for_generators(schema) | {"title": name}
                for name, schema in sorted(named.items())
            },
            "securitySchemes": _SECURITY,
        },
    }


def _simplify_schema_for_generators(schema: Any) -> Any:
    """Return a schema that client generators can read.

    References get short names. The `"items": false` of tuples is removed, because generators cannot read it and
    `maxItems` implies it.
    """
    match schema:
        case dict():
            return {
                name: _simplify_schema_for_generators(value)
                for name, value in schema.items()
                if (name, value) != ("items", False)
            }
        case list() | tuple():
            return list(map(_simplify_schema_for_generators, schema))
        case str() if schema.startswith(_COMPONENTS):
            return _COMPONENTS + _short_schema_name(schema.removeprefix(_COMPONENTS))
        case _:
            return schema


def _short_schema_name(name: str) -> str:
    """Shorten a schema name, for example `lifecycle.configuration.Rule` to `LifecycleRule`.

    msgspec prefixes a name with its module if two types have that name.
    """
    *module, last = name.split(".")
    subjects = [part.removesuffix("_schema") for part in module if part not in ("configuration", "schema")]
    return "".join(subjects[-1:]).title().replace("_", "") + last


def _describe_operation(route: Route, content: dict[object, Json], error: type) -> Json:
    operation, is_head = route.operation, route.method == "HEAD"
    name = f"head_{operation.name.removeprefix('get_')}" if is_head else operation.name

    def response(text: str, shapes: Iterable[object]) -> Json:
        found = {kind: media for shape in shapes for kind, media in content[shape].items()}
        return {"description": text} | ({"content": found} if found and not is_head else {})

    responses = {
        str(status): response(HTTPStatus(status).phrase, operation.returns if status < 300 else ())
        for status in operation.statuses
    }
    found: Json = {
        "operationId": name,
        "summary": name.replace("_", " ").capitalize(),
        "description": f"{operation.text}\n\n{route.needs}".strip(),
        "tags": [route.tag],
        "parameters": [
            *(_describe_parameter(each, "path") for each in re.findall(r"\{(\w+)\}", route.path)),
            *(_describe_parameter(each, "query") for each in operation.query),
            *(_describe_parameter(each, "header") for each in operation.headers if "*" not in each),
        ],
        "responses": responses
        | {
            "default": response(
                "The request failed. The `X-Error-Code` header repeats the error code from the body.", (error,)
            )
        },
    }
    body, is_required = _request_body_type(operation)
    if body is not None:
        found["requestBody"] = {"required": is_required, "content": content[body]}
    return found


def _request_body_type(operation: Operation) -> tuple[object, bool]:
    """Return the type of an operation's request body, and whether the body is required."""
    match get_args(operation.body):
        case (shape, optional) if optional is NoneType:
            return shape, False
        case _:
            return operation.body, True


def _describe_parameter(name: str, location: str) -> Json:
    kind, text = PARAMETERS.get(name, ("string", ""))
    is_required = location == "path" or (location == "query" and name in REQUIRED_PARAMETERS)
    found = {"name": name, "in": location, "required": is_required, "schema": {"type": kind}}
    return found | ({"description": text} if text else {})
