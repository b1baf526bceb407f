"""Authorizes the requests by which another cluster writes replicas.

A replica is not replicated further, and its origin decides which later replicas are refused. So such a request needs a
right of its own, besides the permissions of the same request without an origin.
"""

from api.core.access.authorizer import Authorizer
from api.protocols.s3.formats.replication import REPLICA, maybe_origin
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request

_CHANGES = ("PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold")
"""In these requests the origin has the revision of the version at the sender, so that the change is not sent back."""


async def admit_replica(authorizer: Authorizer, request: S3Request) -> None:
    """Note the origin of a request with the header `REPLICA` in its call. Raises Refused (InvalidArgument,
    AccessDenied)."""
    text, operation = request.headers[REPLICA], request.operation
    origin = maybe_origin(text)
    is_change = operation.name in _CHANGES
    if origin is None or not operation.acts_on(REPLICA) or ("versionId" in request.query and not is_change):
        raise invalid_argument(REPLICA, text, f"{REPLICA} must be the origin of a version that the request creates")
    action = "s3:ReplicateDelete" if operation.name == "DeleteObject" else "s3:ReplicateObject"
    await authorizer.require(action, request.bucket, request.key, request.call, request.context, new=True)
    request.call.replica = origin
