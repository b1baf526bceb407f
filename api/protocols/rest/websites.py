"""REST routes for the website of a bucket."""

from quart import Blueprint

from api.core.operations.settings.website import WEBSITE, Website, validate_website, website_hosts
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import operations, request, services
from api.protocols.rest.websites_schema import WebsiteReport
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described

blueprint = Blueprint("websites", __name__)


@blueprint.get("/buckets/<name:bucket>/website")
@described(action="s3:GetBucketWebsite", returns=WebsiteReport)
async def get_website() -> Response:
    """Get the bucket's website configuration."""
    return _website_response(await WEBSITE.get(operations.buckets, request.bucket, request.call))


@blueprint.put("/buckets/<name:bucket>/website")
@described(action="s3:PutBucketWebsite", body=Website, returns=WebsiteReport)
async def put_website() -> Response:
    """Replace the bucket's website configuration."""
    body = await request.read_json(Website, 'like {"index": "index.html"}', "a website configuration")
    await WEBSITE.put(operations.buckets, request.bucket, validate_website(body), request.call)
    return _website_response(body)


@blueprint.delete("/buckets/<name:bucket>/website")
@described(action="s3:DeleteBucketWebsite", returns=WebsiteReport)
async def delete_website() -> Response:
    """Stop serving the website."""
    await WEBSITE.put(operations.buckets, request.bucket, None, request.call)
    return _website_response(None)


def _website_response(website: Website | None) -> Response:
    return json_response(200, WebsiteReport(website, website_hosts(request.bucket, services.config.s3.websites)))
