"""Authorizes the requests with which another cluster replicates objects into this cluster.

A replicated version is not replicated again, and its origin determines which later replicated writes are refused. So
such a request needs a dedicated permission, in addition to the permissions of the same request without an origin.
"""

from api.core.access.authorizer import Authorizer
from api.protocols.s3.formats.replication import REPLICA, maybe_parse_version_origin
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request

_METADATA_OPERATIONS = ("PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold")
"""The operations that replicate a change of tags or locks to an existing version. Their `REPLICA` header has the
version's revision in the sending cluster, so that the change is not replicated back."""


async def authorize_replicated_write(authorizer: Authorizer, request: S3Request) -> None:
    """Authorize a write that another cluster replicates (it has the `REPLICA` header), and record in the request's
    `Call` where the version came from.

    Raises Refused: InvalidArgument if the header is invalid or not allowed in this operation, AccessDenied.
    """
    text, operation = request.headers[REPLICA], request.operation
    origin = maybe_parse_version_origin(text)
    is_change = operation.name in _METADATA_OPERATIONS
    if origin is None or not operation.uses_header(REPLICA) or ("versionId" in request.query and not is_change):
        raise invalid_argument(
            REPLICA,
            text,
            f"The header {REPLICA} must have a valid origin, and is allowed only in a request that replicates a "
            "version",
        )
    action = "s3:ReplicateDelete" if operation.name == "DeleteObject" else "s3:ReplicateObject"
    await authorizer.require(action, request.bucket, request.key, request.call, request.context, new=True)
    request.call.replica = origin
