"""Handlers for the tags of an object: GetObjectTagging, PutObjectTagging, DeleteObjectTagging."""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.principal import tag_condition_keys
from api.core.operations.objects import Objects
from api.core.operations.values import reported_version_id
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.formats.tagging import parse_tagging, write_tagging
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.lookup import find_version, requested_version, with_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.runtime.http.messages import Response
from api.runtime.http.tags import OBJECT_TAGS_MAX
from cluster.limits import KIB

TAGGING_BYTES_MAX = 64 * KIB
"""The maximum size of a PutObjectTagging body.

Ten tags with keys of 128 characters and values of 256 take 40 KiB if they are written as XML character references.
"""


@dataclass(frozen=True, slots=True)
class TaggingHandlers:
    """Handlers for the tags of an object version."""

    objects: Objects
    authorizer: Authorizer

    async def get(self, request: S3Request) -> Response:
        found = await find_version(self.objects, request)
        version_id = reported_version_id(found.bucket, found.version)
        return xml_response(write_tagging(found.version.tags), *version_headers(version_id))

    async def put(self, request: S3Request) -> Response:
        """Handle PutObjectTagging. The handler authorizes the request itself, because policies may depend on the
        tags."""
        document = await read_document(request, "Tagging", bytes_max=TAGGING_BYTES_MAX)
        tags = parse_tagging(document, tags_max=OBJECT_TAGS_MAX)
        context = request.context.with_condition_keys(tag_condition_keys(tags))
        action = "s3:PutObjectVersionTagging" if "versionId" in request.query else "s3:PutObjectTagging"
        version = requested_version(request.query)
        await self.authorizer.require(action, request.bucket, request.key, request.call, context, version)
        version_id = await self._set_tags(request, tags)
        return empty_response(*version_headers(version_id))

    async def delete(self, request: S3Request) -> Response:
        return no_content_response(*version_headers(await self._set_tags(request, {})))

    async def _set_tags(self, request: S3Request, tags: dict[str, str]) -> str | None:
        version = requested_version(request.query)
        with with_s3_error_details(request.key):
            return await self.objects.set_tags(request.bucket, request.key, tags, request.call, version=version)
