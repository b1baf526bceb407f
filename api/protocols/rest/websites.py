"""Handlers for the website of a bucket."""

import msgspec

from api.core.operations.buckets import Buckets
from api.core.operations.settings.website import WEBSITE, Website, validate_website, website_hosts
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import RestRequest
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.config import Config


class WebsiteReport(msgspec.Struct, frozen=True):
    """The website configuration of a bucket (null if it has none), and the `hosts` under which the website would be
    served."""

    website: Website | None
    hosts: list[str]


class WebsiteHandlers:
    """REST handlers for the website configuration of a bucket."""

    def __init__(self, buckets: Buckets, config: Config) -> None:
        self._buckets = buckets
        self._config = config

    @described("get_website", returns=WebsiteReport)
    async def get(self, request: RestRequest) -> Response:
        """Get the bucket's website configuration."""
        return self._website_response(request, await WEBSITE.get(self._buckets, request.bucket, request.call))

    @described("put_website", body=Website, returns=WebsiteReport)
    async def put(self, request: RestRequest) -> Response:
        """Replace the bucket's website configuration."""
        body = await request.json(Website, 'like {"index": "index.html"}', "a website configuration")
        await WEBSITE.put(self._buckets, request.bucket, validate_website(body), request.call)
        return self._website_response(request, body)

    @described("delete_website", returns=WebsiteReport)
    async def delete(self, request: RestRequest) -> Response:
        """Stop serving the website."""
        await WEBSITE.put(self._buckets, request.bucket, None, request.call)
        return self._website_response(request, None)

    def _website_response(self, request: RestRequest, website: Website | None) -> Response:
        return json_response(200, WebsiteReport(website, website_hosts(request.bucket, self._config.s3.websites)))
