"""REST routes that end the sharing of deleted and renamed names (`api.core.operations.permissions.sharing`)."""

from quart import Blueprint

from api.core.operations.permissions.sharing import end_sharing, plan_bucket_removal, plan_sharing
from api.core.operations.permissions.sharing_schema import Removal, SharingChanges
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import request, services
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from metaraft.protocol.calls import MetaCalls
lazy from api.core.operations.dependents import check_no_inventory_uses_bucket

blueprint = Blueprint("sharing", __name__)


@blueprint.post("/buckets/<name:bucket>/removals")
@described(action="s3:DeleteObject", body=Removal, returns=SharingChanges, authorized_by_view=True)
async def announce_removal() -> Response:
    """End the public folders, share links and permissions of the names that the caller deletes or renames. No object
    is changed."""
    changes = await end_sharing(services.access, request.bucket, await _read_removal(), request.call, request.context)
    return json_response(200, SharingChanges(changes))


@blueprint.post("/buckets/<name:bucket>/removals/plan")
@described(
    action="s3:DeleteObject", body=Removal, returns=SharingChanges, authorized_by_view=True, logged_as="removals_plan"
)
async def plan_removal() -> Response:
    """Get the sharing that would end with some names, without changing anything."""
    changes = await plan_sharing(services.access, request.bucket, await _read_removal(), request.call, request.context)
    return json_response(200, SharingChanges(changes))


@blueprint.get("/buckets/<name:bucket>/removals/bucket")
@described(action="s3:DeleteBucket", returns=SharingChanges, logged_as="removals_plan")
async def plan_removal_of_bucket() -> Response:
    """Get the permissions that would end with the bucket, or the refusal if an inventory needs the bucket."""
    operations = services.operations
    await operations.buckets.find(request.bucket, request.call)
    await check_no_inventory_uses_bucket(MetaCalls(operations.meta, until=request.call.deadline), request.bucket)
    changes = await plan_bucket_removal(services.access, request.bucket, request.call, request.context)
    return json_response(200, SharingChanges(changes))


async def _read_removal() -> Removal:
    await services.authorizer.authorize_any_of_actions(("s3:DeleteObject",), request.bucket, request.call)
    return await request.read_json(Removal, 'like {"prefixes": ["photos/2026/"]}', "a removal")
