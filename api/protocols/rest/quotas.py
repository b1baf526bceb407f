"""REST routes for the quota and the rate limits of a bucket."""

from msgspec import UNSET, UnsetType
from quart import Blueprint

from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import operations, request
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from metaraft.protocol.commands.quotas import SetQuota, SetRateLimits
from metaraft.protocol.quotas import UNLIMITED, QuotaKind
from trilith._protocol import schema

blueprint = Blueprint("quotas", __name__)


@blueprint.get("/buckets/<name:bucket>/quota")
@described(action="s3:ListBucket", returns=schema.QuotaList)
async def get_quota() -> Response:
    """Get the quota of the bucket and the quota of its owner."""
    return await _quota_response()


async def _quota_response() -> Response:
    found = await operations.buckets.find(request.bucket, request.call)
    quotas = await operations.quotas.quotas_for_bucket(found.bucket, request.call)
    return json_response(200, schema.QuotaList([descriptions.quota_entry(*each) for each in quotas.items()]))


@blueprint.put("/buckets/<name:bucket>/quota")
@described(
    action="s3:PutBucketPolicy", body=schema.QuotaChange, returns=schema.QuotaList, admin_action="trilith:ManageQuotas"
)
async def put_quota() -> Response:
    """Change the bucket's quota. Omitted limits stay unchanged, and null removes a limit."""
    what = "a quota, whose bytes_max and objects_max must be numbers above 0, or null"
    body = await request.read_json(schema.QuotaChange, 'like {"bytes_max": 1073741824}', what)
    await operations.quotas.set(build_quota_command("bucket", request.bucket, body), request.call)
    return await _quota_response()


@blueprint.get("/buckets/<name:bucket>/limits")
@described(action="s3:ListBucket", returns=schema.RateLimits)
async def get_rate_limits() -> Response:
    """Get the rate limits of the bucket."""
    return await _rate_limits_response()


async def _rate_limits_response() -> Response:
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, descriptions.rate_limits(found.bucket.rates))


@blueprint.put("/buckets/<name:bucket>/limits")
@described(
    action="s3:PutBucketPolicy", body=schema.RateLimits, returns=schema.RateLimits, admin_action="trilith:ManageQuotas"
)
async def put_rate_limits() -> Response:
    """Change the bucket's rate limits. Omitted limits stay unchanged, and null removes a limit."""
    what = (
        "rate limits, where requests_per_s is null or at least 1, and bytes_per_s is null or at least "
        f"{schema.RATE_BYTES_MIN}"
    )
    body = await request.read_json(schema.RateLimits, 'like {"requests_per_s": 100}', what)
    await operations.quotas.set(build_rate_limits_command("bucket", request.bucket, body), request.call)
    return await _rate_limits_response()


def build_rate_limits_command(kind: QuotaKind, name: str, change: schema.RateLimits) -> SetRateLimits:
    """Convert a request body with rate limits to a `SetRateLimits` command."""
    return SetRateLimits(
        kind, name, _convert_limit_for_command(change.requests_per_s), _convert_limit_for_command(change.bytes_per_s)
    )


def build_quota_command(kind: QuotaKind, name: str, change: schema.QuotaChange) -> SetQuota:
    """Convert a request body with quota limits to a `SetQuota` command."""
    return SetQuota(
        kind, name, _convert_limit_for_command(change.bytes_max), _convert_limit_for_command(change.objects_max)
    )


def _convert_limit_for_command(value: int | UnsetType | None) -> int | None:
    return None if value is UNSET else value or UNLIMITED
