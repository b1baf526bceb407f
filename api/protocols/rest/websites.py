"""REST routes for the website of a bucket."""

from quart import Blueprint

from api.core.operations.settings.website import WEBSITE, Website, validate_website, website_hosts
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import operations, request, services
from api.protocols.rest.websites_schema import WebsiteReport
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused

blueprint = Blueprint("websites", __name__)


@blueprint.get("/buckets/<name:bucket>/website")
@described(action="s3:GetBucketWebsite", returns=WebsiteReport)
async def get_website() -> Response:
    """Get the bucket's website configuration."""
    return _website_response(await WEBSITE.get(operations.buckets, request.bucket, request.call))


@blueprint.put("/buckets/<name:bucket>/website")
@described(action="s3:PutBucketWebsite", body=Website, returns=WebsiteReport, query=("public",))
async def put_website() -> Response:
    """Replace the bucket's website configuration.

    With `public=true`, everybody may read the objects, but not list them. That also needs `s3:PutBucketPolicy`.
    """
    body = await request.read_json(Website, 'like {"index": "index.html"}', "a website configuration")
    validate_website(body)
    if (public := request.query.get("public", "false")) not in ("true", "false"):
        raise Refused("InvalidArgument", f"public is {public[:40]!r}; it must be true or false")
    if public == "true":
        await services.authorizer.require("s3:PutBucketPolicy", request.bucket, "", request.call, request.context)
        await services.access.open_website(request.bucket, request.call)
    await WEBSITE.put(operations.buckets, request.bucket, body, request.call)
    return _website_response(body)


@blueprint.delete("/buckets/<name:bucket>/website")
@described(action="s3:DeleteBucketWebsite", returns=WebsiteReport)
async def delete_website() -> Response:
    """Stop serving the website, and close what `public=true` has opened. Returns 409 if other rules keep the bucket
    public."""
    await services.access.turn_website_off(request.bucket, request.call)
    return _website_response(None)


def _website_response(website: Website | None) -> Response:
    return json_response(200, WebsiteReport(website, website_hosts(request.bucket, services.config.s3.websites)))
