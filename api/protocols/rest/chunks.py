"""The REST route that shows an administrator the chunks of an object (`api.core.data.inspection`)."""

from quart import Blueprint

from api.core.data.inspection_schema import ChunkPage
from api.protocols.rest.bodies import json_response
from api.protocols.rest.headers import parse_page_limit, requested_version
from api.protocols.rest.request import request, services
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.limits import LIST_LIMIT_MAX

blueprint = Blueprint("chunks", __name__)


@blueprint.get("/buckets/<name:bucket>/chunks")
@described(
    action="s3:GetObject",
    query=("key", "version", "limit", "cursor"),
    returns=ChunkPage,
    admin_action="trilith:RunChecks",
)
async def list_chunks() -> Response:
    """List the chunks of an object, with the disk, host, file and state of each replica.

    The disks read and verify each replica on the page, and a corrupt or missing replica is then repaired. A page ends
    after 128 MiB of chunks.
    """
    objects, query, call = services.operations.objects, request.query, request.call
    limit = parse_page_limit(query, LIST_LIMIT_MAX)
    found = await objects.find(request.bucket, request.key, call, version=requested_version(query))
    return json_response(200, await objects.inspect_chunks(found, query.get("cursor", ""), limit, call))
