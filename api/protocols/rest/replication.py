"""REST handlers for the replication of a bucket. The rules use the same JSON as the AWS CLI."""

from urllib.parse import quote

from quart import Blueprint

from api.core.operations.replication.configuration import DOCUMENT_BYTES_MAX, Configuration, parse
from api.protocols.rest.bodies import json_response
from api.protocols.rest.replication_schema import (
    WARNING_HEADER,
    BucketReplication,
    Failure,
    Failures,
    ReplicaDifference,
    ReplicaDifferences,
    VerifyRequest,
)
from api.protocols.rest.request import operations, request
from api.runtime.http.messages import Response
from api.runtime.http.version_ids import version_id_of
from api.runtime.openapi.operations import described
from cluster.errors import Refused, translate_refusal
from cluster.text import decode_json
from metaraft.protocol.commands.replication import VerifyLinks

_WARNING_CHARACTERS_MAX = 600

blueprint = Blueprint("replication", __name__)


@blueprint.get("/buckets/<name:bucket>/replication")
@described(action="s3:GetReplicationConfiguration", returns=BucketReplication)
async def get_replication() -> Response:
    """Get the bucket's replication rules, and the replication lag of each target."""
    found = await operations.replications.get(request.bucket, request.call)
    if found is None:
        raise Refused("NoSuchRule", f"the bucket {request.bucket!r} has no replication rules")
    return json_response(200, BucketReplication(*found))


@blueprint.get("/buckets/<name:bucket>/replication/failures")
@described(action="s3:ListBucketVersions", returns=Failures)
async def list_replication_failures() -> Response:
    """List a sample of the versions that could not be replicated."""
    found = await operations.replications.failures(request.bucket, request.call)
    shown = [Failure(target, one.key, version_id_of(one), one.error) for target, one in found]
    return json_response(200, Failures(shown))


@blueprint.post("/buckets/<name:bucket>/replication/check")
@described(action="s3:PutReplicationConfiguration", logged_as="replication_check")
async def check_replication() -> Response:
    """Check the replication targets, and retry the failed versions immediately. Returns 204. The entries in `links`
    show `checking` until this is done."""
    await operations.replications.request_target_check(request.bucket, request.call)
    return Response(204)


@blueprint.post("/buckets/<name:bucket>/replication/verification")
@described(action="s3:PutReplicationConfiguration", body=VerifyRequest)
async def verify_replication() -> Response:
    """Start comparing the bucket with its replication targets. Returns 204. The entries in `links` show the
    progress."""
    asked = await request.maybe_read_json(VerifyRequest, "a replication verification request") or VerifyRequest()
    command = VerifyLinks(request.bucket, asked.target, asked.read, asked.repair, asked.overwrite)
    await operations.replications.verify(command, request.call)
    return Response(204)


@blueprint.delete("/buckets/<name:bucket>/replication/verification")
@described(action="s3:PutReplicationConfiguration", query=("target",))
async def cancel_replication_verification() -> Response:
    """Cancel the comparisons with the replication targets, and discard their results. Returns 204."""
    command = VerifyLinks(request.bucket, request.query.get("target", ""), cancels=True)
    await operations.replications.verify(command, request.call)
    return Response(204)


@blueprint.get("/buckets/<name:bucket>/replication/verification")
@described(action="s3:ListBucketVersions", returns=ReplicaDifferences)
async def list_replication_differences() -> Response:
    """List a sample of the differences that the latest comparisons with the replication targets have found."""
    found = await operations.replications.differences(request.bucket, request.call)
    shown = [ReplicaDifference(target, one.kind, one.key, one.version_id, one.detail) for target, one in found]
    return json_response(200, ReplicaDifferences(shown))


@blueprint.put("/buckets/<name:bucket>/replication")
@described(
    action="s3:PutReplicationConfiguration",
    body=Configuration,
    headers=("If-Match",),
    admin_action="trilith:ManageTargets",
    is_admin_optional=True,
)
async def put_replication() -> Response:
    """Replace the bucket's replication rules. Returns 204, with an `x-trilith-warning` header for each warning
    about the target of a new rule."""
    body = await request.read_body(DOCUMENT_BYTES_MAX, "replication_body_bytes_max")
    try:
        document = decode_json(body, dict[str, object])
    except ValueError as error:
        raise Refused("InvalidArgument", f"the replication rules must be a JSON object: {error}") from None
    return await _replace_rules(parse(document))


@blueprint.delete("/buckets/<name:bucket>/replication")
@described(action="s3:PutReplicationConfiguration", headers=("If-Match",))
async def delete_replication() -> Response:
    """Remove the bucket's replication rules. Returns 204, even if there are none."""
    return await _replace_rules(None)


async def _replace_rules(new: Configuration | None) -> Response:
    condition = request.message.headers.get("if-match")
    with translate_refusal("RulesChanged", "PreconditionFailed"):
        warnings = await operations.replications.put(
            request.bucket, new, request.call, condition and condition.strip('"')
        )
    return Response(
        204, tuple((WARNING_HEADER, quote(one[:_WARNING_CHARACTERS_MAX], safe=" `';:")) for one in warnings)
    )
