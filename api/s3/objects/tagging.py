"""Tags and access control lists of objects."""

from dataclasses import dataclass
from functools import partial

from api.access.policies.acl import canned_acl
from api.access.policies.public_access import effective_acl
from api.access.principal import tag_facts
from api.http.messages import Response
from api.operations.objects import Objects
from api.operations.permissions.bucket_access import accept_acl
from api.operations.values import shown_version
from api.s3.formats.acl import acl_in_headers, write_acl
from api.s3.formats.headers import requested_version, version_headers
from api.s3.formats.tagging import OBJECT_TAGS_MAX, parse_tagging, write_tagging
from api.s3.objects.lookup import find_version, s3_refusal
from api.s3.permissions.acls import ACL_BYTES_MAX, Acls, requested_acl
from api.s3.protocol.documents import read_body, read_document
from api.s3.protocol.request import S3Request
from api.s3.protocol.responses import empty_response, no_content, xml_response
from cluster.errors import Refused
from cluster.limits import KIB

TAGGING_BYTES_MAX = 64 * KIB
"""Ten tags of 128 and 256 characters, written in character references, have 40 KiB (chosen)."""


@dataclass(frozen=True, slots=True)
class ObjectSettingHandlers:
    """Handlers for the tags and the access control list of a version."""

    objects: Objects
    acls: Acls

    async def get_tagging(self, request: S3Request) -> Response:
        found = await find_version(self.objects, request)
        version_id = shown_version(found.bucket, found.version)
        return xml_response(write_tagging(found.version.tags), *version_headers(version_id))

    async def put_tagging(self, request: S3Request) -> Response:
        """PutObjectTagging. Authorized here, because policies may depend on the tags."""
        document = await read_document(request, "Tagging", most=TAGGING_BYTES_MAX)
        tags = parse_tagging(document, most=OBJECT_TAGS_MAX)
        context = request.context.with_facts(tag_facts(tags))
        action = "s3:PutObjectVersionTagging" if "versionId" in request.query else "s3:PutObjectTagging"
        version = requested_version(request.query)
        await self.acls.access.authorizer.require(action, request.bucket, request.key, request.call, context, version)
        version_id = await self._set_tags(request, tags)
        return empty_response(*version_headers(version_id))

    async def delete_tagging(self, request: S3Request) -> Response:
        return no_content(*version_headers(await self._set_tags(request, {})))

    async def _set_tags(self, request: S3Request, tags: dict[str, str]) -> str | None:
        version = requested_version(request.query)
        try:
            return await self.objects.set_tags(request.bucket, request.key, tags, request.call, version=version)
        except Refused as error:
            raise s3_refusal(error, request.key) from None

    async def get_acl(self, request: S3Request) -> Response:
        """GetObjectAcl: the grants that count."""
        found = await find_version(self.objects, request)
        rules = await self.acls.access.rules(request.bucket, request.call)
        owner, acl = rules.owner, found.version.acl
        if rules.ownership == "BucketOwnerEnforced":
            acl = None
        else:
            owner = self.acls.access.authorizer.owner_of(found.version, found.bucket)
        shown = canned_acl("private", owner) if acl is None else effective_acl(rules.block, acl)
        version_id = shown_version(found.bucket, found.version)
        return xml_response(write_acl(owner, shown, request.call.principal), *version_headers(version_id))

    async def put_acl(self, request: S3Request) -> Response:
        """PutObjectAcl. While the bucket has no ACLs, another list than the owner's is refused for missing objects,
        too."""
        body = await read_body(request, most=ACL_BYTES_MAX)
        access, call = self.acls.access, request.call
        rules = await access.rules(request.bucket, call)
        enforced = rules.ownership == "BucketOwnerEnforced"
        if enforced and (requested := acl_in_headers(request.headers)) is not None:
            acl = await self.acls.resolve(requested, rules.owner, rules.owner, call)
            await access.authorizer.check(request.bucket, call, partial(accept_acl, acl=acl))
        found = await find_version(self.objects, request)
        owner = rules.owner if enforced else access.authorizer.owner_of(found.version, found.bucket)
        acl = await self.acls.resolve(requested_acl(request, body, owner), owner, rules.owner, call)
        await access.authorizer.check(request.bucket, call, partial(accept_acl, acl=acl))
        if enforced:  # the list has no effect
            return empty_response(*version_headers(shown_version(found.bucket, found.version)))
        version = requested_version(request.query)
        try:
            version_id = await self.objects.set_acl(request.bucket, request.key, acl, call, version=version)
        except Refused as error:
            raise s3_refusal(error, request.key) from None
        return empty_response(*version_headers(version_id))
