"""REST routes for the policy, the access mode and the public folders of a bucket."""

from typing import Any

import msgspec
from quart import Blueprint

from api.core.operations.names import decode_key
from api.core.operations.permissions.access_modes import AccessMode, AccessReport, Openness
from api.core.operations.permissions.bucket_access import CONFIRM_REMOVAL_HEADER, POLICY_BODY_BYTES_MAX
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import request, services
from api.runtime.http.conditions import parse_entity_tags
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused

blueprint = Blueprint("access", __name__)


class NewAccess(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that sets the access mode."""

    access: AccessMode


class NewPublicFolder(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that makes a folder public. With `listing`, everybody may also list the folder."""

    listing: bool = False


@blueprint.get("/buckets/<name:bucket>/policy")
@described(action="s3:GetBucketPolicy", returns=dict[str, Any])
async def get_policy() -> Response:
    """Get the bucket policy as it was set. Send its ETag in `If-Match` for a conditional change."""
    policy, etag = await services.access.policy_with_etag(request.bucket, request.call)
    return Response(200, (("content-type", "application/json"), ("etag", f'"{etag}"')), policy, length=len(policy))


@blueprint.put("/buckets/<name:bucket>/policy")
@described(action="s3:PutBucketPolicy", body=dict[str, Any], headers=(CONFIRM_REMOVAL_HEADER, "If-Match"))
async def put_policy() -> Response:
    """Replace the bucket policy. Returns 204."""
    document = await request.read_body(POLICY_BODY_BYTES_MAX, "policy_body_bytes_max")
    confirmed = request.message.headers.get(CONFIRM_REMOVAL_HEADER, "").lower() == "true"
    await services.access.set_policy(
        request.bucket, document, request.call, request.context, confirmed=confirmed, if_match=_if_match()
    )
    return Response(204)


@blueprint.delete("/buckets/<name:bucket>/policy")
@described(action="s3:DeleteBucketPolicy", headers=("If-Match",))
async def delete_policy() -> Response:
    """Delete the bucket policy. Returns 204, even if there is none."""
    await services.access.delete_policy(request.bucket, request.call, _if_match())
    return Response(204)


def _if_match() -> tuple[str, ...] | None:
    return parse_entity_tags(request.message.headers.get("if-match"), weak=False)


@blueprint.get("/buckets/<name:bucket>/access")
@described(action="s3:GetBucketPolicy", returns=AccessReport)
async def get_access() -> Response:
    """Get the bucket's access mode: private, public-read or authenticated-read."""
    return json_response(200, await services.access.get_access_mode(request.bucket, request.call))


@blueprint.put("/buckets/<name:bucket>/access")
@described(action="s3:PutBucketPolicy", body=NewAccess, returns=AccessReport)
async def put_access() -> Response:
    """Change the bucket's access mode. The mode private returns 409 if other rules keep the bucket public."""
    what = "an access mode, which is private, public-read or authenticated-read"
    body = await request.read_json(NewAccess, 'like {"access": "public-read"}', what)
    return json_response(200, await services.access.set_access_mode(request.bucket, body.access, request.call))


@blueprint.put("/buckets/<name:bucket>/public")
@described(action="s3:PutBucketPolicy", body=NewPublicFolder | None, returns=AccessReport, query=("folder",))
async def make_public() -> Response:
    """Let everybody read the objects in a folder."""
    body = await request.maybe_read_json(NewPublicFolder, "a public folder, whose only field is listing")
    return await _set_folder_access("listed" if body and body.listing else "readable")


@blueprint.delete("/buckets/<name:bucket>/public")
@described(action="s3:PutBucketPolicy", returns=AccessReport, query=("folder",))
async def make_private() -> Response:
    """Make a public folder private again. Returns 409 if other rules keep the folder public."""
    return await _set_folder_access(None)


async def _set_folder_access(openness: Openness | None) -> Response:
    folder = request.query.get("folder")
    if folder is None or folder[-1:] not in ("", "/"):
        raise Refused("InvalidArgument", "the parameter folder must end with a slash, or be empty for all objects")
    folder = folder and decode_key(folder.encode())
    return json_response(200, await services.access.set_folder_access(request.bucket, folder, openness, request.call))
