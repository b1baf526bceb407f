"""Common code for MinIO's extensions: headers that make a request for one key write or delete many objects."""

from collections.abc import Awaitable, Callable

from api.protocols.s3.permissions.signed_headers import require_signed_headers
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.unsupported_headers import not_implemented_error
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import Response
from cluster.errors import Refused

type Extension = Callable[[S3Request, Handler], Awaitable[Response]]
"""A handler for a request that has a MinIO extension header. Its second argument is the operation's regular handler."""


def check_extension_allowed(request: S3Request, header: str) -> None:
    """Check that MinIO extensions are enabled, that the extension's `header` is signed, and that the request has no
    conditions.

    A presigned URL grants access to one key, so its user must not be able to reach other keys by adding the header.
    Raises Refused (NotImplemented, AccessDenied).
    """
    if not request.like_minio:
        raise Refused(
            "NotImplemented",
            f"The header {header} requires MinIO compatibility; enable it with `trilith settings set "
            "s3.like_minio=true`.",
        )
    require_signed_headers(request, header)
    if any(name in CONDITION_HEADERS or name.startswith("x-amz-if-") for name in request.headers):
        raise not_implemented_error(f"a conditional header together with {header}")
