"""Routes a request to its operation. Pure.

An operation is identified by its target (service, bucket or object), its method, and the query parameters and headers
that it requires. If several match, the one with the most requirements wins.

New S3 operations often differ from existing ones by a single parameter: `DELETE /bucket/key?annotation` deletes an
annotation, not the object. So a parameter that no operation in the table has is refused wherever ignoring it could
change or delete something else. Ignored is only what S3 ignores too: `x-id` and other `x-` parameters, those of a
signature, repeated headers, and on reads anything that does not look like the name of a configuration.
"""

import re
from collections.abc import Mapping

from api.protocols.s3.protocol.operation import Operation, Target
from api.protocols.s3.protocol.operations import OPERATIONS

_CANDIDATES: dict[tuple[str, str], list[Operation]] = {}
for _operation in sorted(OPERATIONS, key=lambda operation: -operation.weight):
    _CANDIDATES.setdefault((_operation.target, _operation.method), []).append(_operation)

_WITHOUT_QUERY = {
    place: [operation for operation in candidates if not operation.query and not operation.values]
    for place, candidates in _CANDIDATES.items()
}


def _subresources(*, served: bool) -> frozenset[str]:
    """Query parameters that select an operation. `id` does not: it selects one of several configurations."""
    found = [operation for operation in OPERATIONS if (operation.support != "not implemented") == served]
    return frozenset(name for operation in found for name in operation.query) - {"id"}


_SERVED = _subresources(served=True)
_UNSERVED = (_subresources(served=False) - _SERVED) | {"events", "lambdaArn", "replication-metrics"}
"""Includes three of MinIO's. `api.protocols.s3.buckets.listening` serves `events` only for a GET of a bucket."""

_PARAMETERS = frozenset(name for operation in OPERATIONS for name in operation.parameters)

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
"""Parameters that select no operation, by their names in lower case."""

_KNOWN = _IGNORED | {
    name.lower() for name in (*_SERVED, *_UNSERVED, *_PARAMETERS, "id", "list-type", "metadata", "version")
}

_CONFIGURATION = re.compile(r"[A-Za-z][A-Za-z-]*")


def route(target: Target, method: str, query: Mapping[str, str], headers: Mapping[str, str]) -> Operation | None:
    """The operation of a request, None if no operation in the table matches. It may still be one of S3's newer
    operations: see `unknown_parameter`."""
    for operation in (_CANDIDATES if query else _WITHOUT_QUERY).get((target, method), ()):
        if not query and not operation.headers:
            return operation
        if (
            all(name in query for name in operation.query)
            and all(name in headers for name in operation.headers)
            and all(query.get(name) == value for name, value in operation.values)
        ):
            other = any(name in _SERVED for name in query if not _has(operation, name))
            return None if other else operation
    return None


def unknown_parameter(operation: Operation | None, query: Mapping[str, str]) -> str | None:
    """A parameter that may select an operation that is not in the table. `operation` is the result of `route`."""
    if operation is None:
        return next((name for name in query if name not in _SERVED and not _is_ignored(name)), None)
    if operation.support == "not implemented":  # it is refused anyway, by its name
        return None
    for name, value in query.items():
        if _has(operation, name) or _is_ignored(name) or (name == "versionId" and operation.target == "object"):
            continue  # operations that create a version refuse it themselves; a bucket has no versions
        if name in _UNSERVED or operation.method not in ("GET", "HEAD"):
            return name
        is_listing = operation.target == "bucket" and operation.method == "GET" and not operation.query
        if is_listing and not value and name not in _PARAMETERS and _CONFIGURATION.fullmatch(name):
            return name  # for `GET /bucket?newConfiguration` a list of objects is the wrong response
    return None


def is_of_application(name: str, method: str) -> bool:
    """Whether a parameter with a value means nothing to a request, in any letter case. Applications add such parameters
    to the URLs that they sign. Those that select operations of S3 have no value."""
    lower = name.lower()
    if lower.startswith("response-"):
        return method not in ("GET", "HEAD")
    return lower not in _KNOWN and not lower.startswith(("x-", "if-"))


def methods(target: Target) -> list[str]:
    """The methods of all operations on this target."""
    return sorted({method for kind, method in _CANDIDATES if kind == target})


def _has(operation: Operation, name: str) -> bool:
    return name in operation.query or name in operation.parameters or any(name == each for each, _ in operation.values)


def _is_ignored(name: str) -> bool:
    lower = name.lower()
    return lower in _IGNORED or lower.startswith("x-")
