"""Routes a request to its S3 operation. Does no I/O.

An operation is identified by its target (service, bucket or object), its method, and the query parameters and headers
that it requires. If several match, the operation with the most requirements wins.

New S3 operations often differ from existing ones by a single parameter: `DELETE /bucket/key?annotation` deletes an
annotation, not the object. So an unknown parameter is refused wherever ignoring it could change or delete the wrong
thing. Only the parameters that S3 also ignores are ignored: `x-id` and other `x-` parameters, signature parameters,
headers that are repeated in the query, and, on reads, anything that does not look like the name of a configuration.
"""

import re
from collections.abc import Mapping
from functools import lru_cache

from api.protocols.s3.protocol.operation import Operation, Target
from api.protocols.s3.protocol.operations import OPERATIONS

_CANDIDATES: dict[tuple[str, str], list[Operation]] = {}
for _operation in sorted(OPERATIONS, key=lambda operation: -operation.specificity):
    _CANDIDATES.setdefault((_operation.target, _operation.method), []).append(_operation)


def _subresource_parameters(*, served: bool) -> frozenset[str]:
    """Return the query parameters that select an implemented (`served`) or unimplemented operation. `id` is excluded,
    because it selects a configuration and not an operation."""
    found = [operation for operation in OPERATIONS if (operation.support == "full") == served]
    return frozenset(name for operation in found for name in operation.query) - {"id"}


_IMPLEMENTED_SUBRESOURCES = _subresource_parameters(served=True)
_UNIMPLEMENTED_SUBRESOURCES = (_subresource_parameters(served=False) - _IMPLEMENTED_SUBRESOURCES) | {
    "events",
    "lambdaArn",
    "replication-metrics",
}
"""The subresources that are not implemented, including three of MinIO's. `events` is listed because
`api.protocols.s3.buckets.listening` serves it only for a GET of a bucket."""

_PARAMETERS = frozenset(name for operation in OPERATIONS for name in operation.parameters)
_ROUTING_PARAMETERS = frozenset(name for one in OPERATIONS for name in (*one.query, *dict(one.values)))

REPEATED_HEADERS = frozenset(
    {
        "amz-sdk-invocation-id",
        "amz-sdk-request",
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-length",
        "content-md5",
        "content-type",
        "expect",
        "expires",
        "range",
        "user-agent",
    }
)
"""Headers that SDKs repeat in the query of a presigned URL. As in S3, only the header itself has an effect."""

_IGNORED = REPEATED_HEADERS | {"", "awsaccesskeyid", "signature"}
"""The lower-case names of the query parameters that routing ignores."""

_KNOWN = _IGNORED | {
    name.lower()
    for name in (
        *_IMPLEMENTED_SUBRESOURCES,
        *_UNIMPLEMENTED_SUBRESOURCES,
        *_PARAMETERS,
        "id",
        "list-type",
        "metadata",
        "version",
    )
}

_CONFIGURATION = re.compile(r"[A-Za-z][A-Za-z-]*")


def route(target: Target, method: str, query: Mapping[str, str], headers: Mapping[str, str]) -> Operation | None:
    """Return the operation that matches a request, or None. Even with a match, the request may be a newer S3 operation;
    see `find_unknown_parameter`."""
    for operation, is_ambiguous in _operations_with_parameters(target, method, _ROUTING_PARAMETERS.intersection(query)):
        if (not operation.headers or all(name in headers for name in operation.headers)) and (
            not operation.values or all(query[name] == value for name, value in operation.values)
        ):
            return None if is_ambiguous else operation
    return None


@lru_cache(maxsize=256)
def _operations_with_parameters(target: Target, method: str, names: frozenset[str]) -> list[tuple[Operation, bool]]:
    """Return the operations whose required parameters are all in `names`, the most specific one first. Each comes with
    whether `names` also selects another operation."""
    return [
        (operation, any(name in _IMPLEMENTED_SUBRESOURCES for name in names if not _has_parameter(operation, name)))
        for operation in _CANDIDATES.get((target, method), ())
        if names.issuperset(operation.query) and names.issuperset(dict(operation.values))
    ]


def find_unknown_parameter(operation: Operation | None, query: Mapping[str, str]) -> str | None:
    """Return a query parameter that may select an S3 operation that Trilith's table of operations does not list, or
    None. `operation` is the result of `route`."""
    if operation is None:
        return next(
            (name for name in query if name not in _IMPLEMENTED_SUBRESOURCES and not _is_parameter_ignored(name)), None
        )
    if operation.support == "not implemented":  # the operation is refused later, with its name in the error
        return None
    for name, value in query.items():
        if (
            _has_parameter(operation, name)
            or _is_parameter_ignored(name)
            or (name == "versionId" and operation.target == "object")
        ):
            continue  # only objects have versions, and handlers that create one refuse versionId themselves
        if name in _UNIMPLEMENTED_SUBRESOURCES or operation.method not in ("GET", "HEAD"):
            return name
        is_listing = operation.target == "bucket" and operation.method == "GET" and not operation.query
        if is_listing and not value and name not in _PARAMETERS and _CONFIGURATION.fullmatch(name):
            return name  # `GET /bucket?newConfiguration` must not return a list of objects
    return None


def is_application_parameter(name: str, method: str) -> bool:
    """Return whether a query parameter that has a value is application-specific, and so has no effect on the request.
    Case is ignored.

    Applications add such parameters to the URLs that they sign. The parameters that select S3 operations have no value.
    """
    lower = name.lower()
    if lower.startswith("response-"):
        return method not in ("GET", "HEAD")
    return lower not in _KNOWN and not lower.startswith(("x-", "if-"))


def allowed_methods(target: Target) -> list[str]:
    """Return the HTTP methods of all operations on this kind of target."""
    return sorted({method for kind, method in _CANDIDATES if kind == target})


def _has_parameter(operation: Operation, name: str) -> bool:
    return name in operation.query or name in operation.parameters or name in dict(operation.values)


def _is_parameter_ignored(name: str) -> bool:
    lower = name.lower()
    return lower in _IGNORED or lower.startswith("x-")
