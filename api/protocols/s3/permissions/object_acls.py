"""Handlers for the access control list (ACL) of an object: GetObjectAcl, PutObjectAcl."""

from dataclasses import dataclass
from functools import partial

from api.core.access.policies.acl import canned_acl
from api.core.access.policies.public_access import effective_acl
from api.core.operations.objects import Objects
from api.core.operations.permissions.bucket_access import check_acl_allowed
from api.core.operations.values import reported_version_id
from api.protocols.s3.formats.acl import parse_acl_headers, write_acl
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.permissions.acls import ACL_BYTES_MAX, AclResolver, parse_requested_acl
from api.protocols.s3.protocol.documents import read_body
from api.protocols.s3.protocol.lookup import find_version, requested_version, with_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import empty_response, xml_response
from api.runtime.http.messages import Response


@dataclass(frozen=True, slots=True)
class ObjectAclHandlers:
    """Handlers for the access control list of an object version."""

    objects: Objects
    acls: AclResolver

    async def get(self, request: S3Request) -> Response:
        """Handle GetObjectAcl: return the grants that are in effect."""
        found = await find_version(self.objects, request)
        rules = await self.acls.access.rules(request.bucket, request.call)
        owner, acl = rules.owner, found.version.acl
        if rules.ownership == "BucketOwnerEnforced":
            acl = None
        else:
            owner = self.acls.access.authorizer.object_owner_account(found.version, found.bucket)
        shown = canned_acl("private", owner) if acl is None else effective_acl(rules.block, acl)
        version_id = reported_version_id(found.bucket, found.version)
        return xml_response(write_acl(owner, shown, request.call.principal), *version_headers(version_id))

    async def put(self, request: S3Request) -> Response:
        """Handle PutObjectAcl. A bucket with ACLs disabled accepts only an ACL for its owner, and checks this even if
        the object is missing."""
        body = await read_body(request, bytes_max=ACL_BYTES_MAX)
        access, call = self.acls.access, request.call
        rules = await access.rules(request.bucket, call)
        enforced = rules.ownership == "BucketOwnerEnforced"
        if enforced and (requested := parse_acl_headers(request.headers)) is not None:
            acl = await self.acls.resolve(requested, rules.owner, rules.owner, call)
            await access.authorizer.check_bucket_rules(request.bucket, call, partial(check_acl_allowed, acl=acl))
        found = await find_version(self.objects, request)
        owner = rules.owner if enforced else access.authorizer.object_owner_account(found.version, found.bucket)
        acl = await self.acls.resolve(parse_requested_acl(request, body, owner), owner, rules.owner, call)
        await access.authorizer.check_bucket_rules(request.bucket, call, partial(check_acl_allowed, acl=acl))
        if enforced:  # ACLs are disabled, so nothing is stored
            return empty_response(*version_headers(reported_version_id(found.bucket, found.version)))
        version = requested_version(request.query)
        with with_s3_error_details(request.key):
            version_id = await self.objects.set_acl(request.bucket, request.key, acl, call, version=version)
        return empty_response(*version_headers(version_id))
