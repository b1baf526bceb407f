"""An extension is a header by which a request for one key writes or deletes many."""

from collections.abc import Awaitable, Callable

from api.protocols.s3.permissions.signed_headers import require_signed
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.unsupported_headers import not_implemented
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import Response
from cluster.errors import Refused

type Extension = Callable[[S3Request, Handler], Awaitable[Response]]
"""Handles a request that has such a header. Its second argument is the ordinary handler of the operation."""


def admit_extension(request: S3Request, header: str) -> None:
    """Raises Refused (NotImplemented, AccessDenied) unless the cluster and the signer have both chosen the extension.
    Whoever holds a presigned URL was given one key, and must not reach others."""
    if not request.like_minio:
        raise Refused("NotImplemented", f"The header {header} needs `trilith settings set s3.like_minio=true`.")
    require_signed(request, header)
    if any(name in CONDITION_HEADERS or name.startswith("x-amz-if-") for name in request.headers):
        raise not_implemented(f"a condition together with {header}")
