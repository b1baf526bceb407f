"""Refuses headers that request an unsupported feature, because ignoring them would break what the client expects."""

import re
from collections.abc import Mapping
from functools import lru_cache

from api.protocols.s3.protocol.operation import Operation
from api.runtime.http.messages import Request
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Refused
from metaraft.protocol.classes import CLASS_NAMES, STANDARD

SNOWBALL = "x-amz-meta-snowball-auto-extract"
FORCE_CREATE = "x-minio-force-create"
FORCE_DELETE = "x-minio-force-delete"

_MINIO_HEADER_PREFIXES = ("x-minio-", SNOWBALL)
_REPLICATION_HEADERS = frozenset({"x-trilith-replica", "x-trilith-original"})
_OPERATIONS_BY_EXTENSION = {
    SNOWBALL: ("PutObject", "CopyObject"),
    FORCE_CREATE: ("CreateBucket",),
    FORCE_DELETE: ("DeleteBucket", "DeleteObject"),
}
"""The operations that support each MinIO extension header. CopyObject only stores `SNOWBALL` like other user
metadata."""

_MINIO_READ_HEADERS = ("x-minio-extract", "x-minio-check-replication-ready")
"""The MinIO headers that change the response to a read. A read ignores all other MinIO headers."""

_FEATURES: Mapping[str, str] = {
    "x-amz-object-lock-event-hold": "an Object Lock event hold",
    "x-amz-object-lock-": "an Object Lock header that this operation does not accept",
    "x-amz-bucket-namespace": "a bucket in an account-specific namespace (x-amz-bucket-namespace)",
    "x-amz-write-offset-bytes": "appending to objects",
    "x-amz-rename-source": "x-amz-rename-source without the query parameter renameObject",
}
"""Maps a header prefix to the description of the unimplemented feature that it requests."""

_ENCRYPTION = ("x-amz-server-side-encryption", "x-amz-copy-source-server-side-encryption")

_PREFIXES = (*_FEATURES, *_ENCRYPTION)

_CONDITION = "x-amz-if-"
_MFA = "x-amz-mfa"
_MAY_BE_REFUSED = re.compile("|".join((*_PREFIXES, *_MINIO_HEADER_PREFIXES, _CONDITION, _MFA, STORAGE_CLASS)))

_NO_EFFECT: Mapping[str, str] = {
    "x-amz-bucket-namespace": "global",
    "x-amz-object-lock-event-hold": "off",
    "x-amz-object-lock-legal-hold": "off",
    "x-amz-server-side-encryption-bucket-key-enabled": "false",
}
"""For each header, the lower-case value that is accepted because it has no effect. It either switches a feature off, or
describes the only supported behaviour."""


def not_implemented_error(what: str) -> Refused:
    """Return the NotImplemented error for the feature `what`."""
    return Refused("NotImplemented", f"Your request needs {what}, which is not implemented.")


def check_request_supported(operation: Operation, request: Request) -> None:
    """Check that the operation is implemented and that no header requests an unsupported feature.

    Raises Refused (NotImplemented, InvalidArgument, InvalidRequest, InvalidStorageClass) otherwise.
    """
    if operation.support == "not implemented":
        raise not_implemented_error(operation.name)
    if operation.method == "PUT" and "content-range" in request.headers:  # RFC 9110 14.5
        raise Refused("InvalidRequest", "Content-Range is not allowed with PUT: an object cannot be written partially")
    for name in _possibly_unsupported_headers(*request.headers):
        if operation.name in _OPERATIONS_BY_EXTENSION.get(name, ()) or (
            name == SNOWBALL and not _REPLICATION_HEADERS.isdisjoint(request.headers)
        ):
            continue  # an extension that is supported here, or the metadata of a replicated or imported object
        check_header_supported(name, request.headers[name], operation)
        if name.startswith(_CONDITION) and not operation.uses_header(name) and operation.method not in ("GET", "HEAD"):
            raise not_implemented_error(f"the conditional header {name[:80]!r} in {operation.name}")


@lru_cache(maxsize=32)  # cached because a client sends the same header names with every request
def _possibly_unsupported_headers(*names: str) -> tuple[str, ...]:
    return tuple(filter(_MAY_BE_REFUSED.match, names))


def check_header_supported(name: str, value: str, operation: Operation) -> None:
    """Check that one header, or the form field with that name, requests no unsupported feature. Raises Refused
    otherwise."""
    is_read = operation.method in ("GET", "HEAD")
    if name.startswith(_MINIO_READ_HEADERS if is_read else _MINIO_HEADER_PREFIXES) and value.lower() != "false":
        raise not_implemented_error(f"the MinIO header {name[:80]!r} in this operation")
    if name == _MFA:
        raise Refused("InvalidRequest", "MFA delete is not supported; remove the header x-amz-mfa")
    if name == STORAGE_CLASS and value != STANDARD and not (value in CLASS_NAMES and operation.uses_header(name)):
        raise Refused("InvalidStorageClass", f"The storage class {value[:40]!r} is not supported; use {STANDARD}")
    if not name.startswith(_PREFIXES) or operation.uses_header(name) or value.lower() == _NO_EFFECT.get(name):
        return
    if name.startswith(_ENCRYPTION):
        message = f"{name[:80]} header is not supported for this operation."
        raise Refused("InvalidArgument", message, detail={"ArgumentName": name[:80]})
    for prefix, feature in _FEATURES.items():
        if name.startswith(prefix):
            raise not_implemented_error(feature)
