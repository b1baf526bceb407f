"""REST routes for the default encryption of a bucket. To encrypt a single object or upload, clients send the headers
in `api.core.encryption.headers`."""

from quart import Blueprint

from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import operations, request
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from metaraft.protocol.encryption import BucketEncryption
from trilith._protocol.schema import DefaultEncryption

blueprint = Blueprint("encryption", __name__)


@blueprint.get("/buckets/<name:bucket>/encryption")
@described(action="s3:GetEncryptionConfiguration", returns=DefaultEncryption)
async def get_encryption() -> Response:
    """Get the bucket's default encryption. `mode` is null if the bucket has none."""
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, default_encryption(found.bucket.encryption))


@blueprint.put("/buckets/<name:bucket>/encryption")
@described(action="s3:PutEncryptionConfiguration", body=DefaultEncryption, returns=DefaultEncryption)
async def put_encryption() -> Response:
    """Replace the default encryption."""
    what = "a default encryption, whose mode must be SSE-S3, SSE-KMS or null"
    body = await request.read_json(DefaultEncryption, 'like {"mode": "SSE-S3"}', what)
    if body.key and body.mode != "SSE-KMS":
        raise Refused("InvalidArgument", "a key can be specified only with the encryption mode SSE-KMS")
    await operations.buckets.require_named_key(body.key or "", request.call)
    blocks = body.block_customer_keys or None
    match body.mode:
        case None:
            encryption = BucketEncryption(blocks_customer_keys=True) if blocks else None
        case mode:
            encryption = BucketEncryption("s3" if mode == "SSE-S3" else "kms", body.key or "", body.bucket_key, blocks)
    await operations.rewrites.set_encryption(request.bucket, encryption, request.call)
    return json_response(200, default_encryption(encryption))


@blueprint.delete("/buckets/<name:bucket>/encryption")
@described(action="s3:PutEncryptionConfiguration")
async def delete_encryption() -> Response:
    """Remove the default encryption, so that new objects are stored unencrypted. Returns 204."""
    await operations.buckets.set_encryption(request.bucket, None, request.call)
    return Response(204)


def default_encryption(encryption: BucketEncryption | None) -> DefaultEncryption:
    """Return the JSON for a bucket's default encryption."""
    found = encryption or BucketEncryption()
    return DefaultEncryption(
        None if found.mode is None else "SSE-S3" if found.mode == "s3" else "SSE-KMS",
        found.key or None,
        found.bucket_key,
        bool(found.blocks_customer_keys),
    )
