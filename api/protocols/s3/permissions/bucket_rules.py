"""Handlers for the access rules of a bucket: policy, ACL, object ownership, public access block.

Source: S3 API reference, the page of each operation.
"""

from dataclasses import dataclass
from typing import get_args

from api.core.access.policies.acl import canned_acl
from api.core.access.policies.public_access import effective_acl, is_public
from api.core.operations.permissions.bucket_access import CONFIRM_REMOVAL_HEADER, POLICY_BODY_BYTES_MAX
from api.protocols.s3.formats.acl import write_acl
from api.protocols.s3.formats.headers import NEW_BUCKET_DEFAULTS_HEADER
from api.protocols.s3.permissions.acls import ACL_BYTES_MAX, AclResolver, parse_requested_acl
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_body, read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.iam.model import Ownership, PublicAccessBlock
lazy from api.core.access.policies.minio import strip_dialect_element

_OWNERSHIPS: tuple[Ownership, ...] = get_args(Ownership.__value__)

_FLAGS = {
    "BlockPublicAcls": "block_acls",
    "IgnorePublicAcls": "ignore_acls",
    "BlockPublicPolicy": "block_policy",
    "RestrictPublicBuckets": "restrict_buckets",
}
"""Maps each XML element to its field of PublicAccessBlock."""


@dataclass(frozen=True, slots=True)
class BucketAccessHandlers:
    """Handlers for a bucket's policy, ACL, object ownership and public access block."""

    acls: AclResolver

    def handlers_by_operation(self) -> dict[str, Handler]:
        return {
            "GetBucketPolicy": self.get_policy,
            "PutBucketPolicy": self.set_policy,
            "DeleteBucketPolicy": self.delete_policy,
            "GetBucketPolicyStatus": self.get_policy_status,
            "GetBucketAcl": self.get_acl,
            "PutBucketAcl": self.set_acl,
            "GetBucketOwnershipControls": self.get_ownership,
            "PutBucketOwnershipControls": self.set_ownership,
            "DeleteBucketOwnershipControls": self.delete_ownership,
            "GetPublicAccessBlock": self.get_public_access_block,
            "PutPublicAccessBlock": self.set_public_access_block,
            "DeletePublicAccessBlock": self.delete_public_access_block,
            "DeleteBucketWebsite": self.delete_website,
        }

    async def delete_website(self, request: S3Request) -> Response:
        """Handle DeleteBucketWebsite: stop serving the website, and close what `trilith website` has opened."""
        await self.acls.access.remove_website(request.bucket, request.call)
        return no_content_response()

    # ---- policy

    async def get_policy(self, request: S3Request) -> Response:
        """Handle GetBucketPolicy: return the policy as it was uploaded. Raises Refused (NoSuchBucketPolicy) if there is
        none."""
        policy = strip_dialect_element((await self.acls.access.policy(request.bucket, request.call)).decode()).encode()
        return Response(200, (("content-type", "application/json"),), policy, length=len(policy))

    async def set_policy(self, request: S3Request) -> Response:
        """Handle PutBucketPolicy: replace the policy. Raises Refused (MalformedPolicy, AccessDenied)."""
        document = await read_body(request, bytes_max=POLICY_BODY_BYTES_MAX)
        confirmed = request.headers.get(CONFIRM_REMOVAL_HEADER, "").lower() == "true"
        await self.acls.access.set_policy(request.bucket, document, request.call, request.context, confirmed=confirmed)
        return no_content_response()

    async def delete_policy(self, request: S3Request) -> Response:
        """Handle DeleteBucketPolicy."""
        await self.acls.access.delete_policy(request.bucket, request.call)
        return no_content_response()

    async def get_policy_status(self, request: S3Request) -> Response:
        """Handle GetBucketPolicyStatus: return whether the policy is public. Raises Refused (NoSuchBucketPolicy) if
        there is none."""
        await self.acls.access.policy(request.bucket, request.call)
        policy = (await self.acls.access.rules(request.bucket, request.call)).policy
        public = policy is not None and is_public(policy)
        return xml_response(xml.document("PolicyStatus", [xml.boolean_element("IsPublic", value=public)]))

    # ---- ACL

    async def get_acl(self, request: S3Request) -> Response:
        """Handle GetBucketAcl: return the grants that are in effect."""
        rules = await self.acls.access.rules(request.bucket, request.call)
        acl = () if rules.ownership == "BucketOwnerEnforced" else effective_acl(rules.block, rules.acl)
        return xml_response(write_acl(rules.owner, acl or canned_acl("private", rules.owner), request.call.principal))

    async def set_acl(self, request: S3Request) -> Response:
        """Handle PutBucketAcl: replace the ACL with the ACL in the headers or in the body."""
        body = await read_body(request, bytes_max=ACL_BYTES_MAX)
        rules = await self.acls.access.rules(request.bucket, request.call)
        requested = parse_requested_acl(request, body, rules.owner)
        acl = await self.acls.resolve(requested, rules.owner, "", request.call)
        await self.acls.access.set_acl(request.bucket, acl, request.call)
        return empty_response()

    # ---- object ownership

    async def get_ownership(self, request: S3Request) -> Response:
        """Handle GetBucketOwnershipControls. Raises Refused (OwnershipControlsNotFoundError) if the bucket has no such
        setting."""
        ownership = await self.acls.access.ownership(request.bucket, request.call)
        if ownership is None:
            message = "The bucket ownership controls were not found"
            raise Refused("OwnershipControlsNotFoundError", message, detail={"bucket": request.bucket})
        rule = xml.group("Rule", xml.element("ObjectOwnership", ownership))
        defaults = [(NEW_BUCKET_DEFAULTS_HEADER, "acls")] if self.acls.access.new_with_acls else []
        return xml_response(xml.document("OwnershipControls", [rule]), *defaults)

    async def set_ownership(self, request: S3Request) -> Response:
        """Handle PutBucketOwnershipControls: set who owns the objects. Raises Refused (MalformedXML,
        InvalidBucketAclWithObjectOwnership)."""
        document = await read_document(request, "OwnershipControls")
        xml.check_child_names(document, "Rule")
        rule = xml.required_child(document, "Rule")
        xml.check_child_names(rule, "ObjectOwnership")
        text = xml.required_child(rule, "ObjectOwnership").text
        if text not in _OWNERSHIPS:
            raise xml.malformed_error(f"ObjectOwnership must be one of {', '.join(_OWNERSHIPS)}, not {text[:40]!r}")
        await self.acls.access.set_ownership(request.bucket, text, request.call)
        return empty_response()

    async def delete_ownership(self, request: S3Request) -> Response:
        """Handle DeleteBucketOwnershipControls. Afterwards, objects belong to the account that writes them."""
        await self.acls.access.set_ownership(request.bucket, None, request.call)
        return no_content_response()

    # ---- public access block

    async def get_public_access_block(self, request: S3Request) -> Response:
        """Handle GetPublicAccessBlock. Raises Refused (NoSuchPublicAccessBlockConfiguration) if the bucket has none."""
        block = await self.acls.access.get_public_access_block(request.bucket, request.call)
        if block is None:
            message = "The public access block configuration was not found"
            raise Refused("NoSuchPublicAccessBlockConfiguration", message, detail={"bucket": request.bucket})
        flags = [xml.boolean_element(element, value=getattr(block, field)) for element, field in _FLAGS.items()]
        return xml_response(xml.document("PublicAccessBlockConfiguration", flags))

    async def set_public_access_block(self, request: S3Request) -> Response:
        """Handle PutPublicAccessBlock: replace all four flags. A missing flag is false."""
        document = await read_document(request, "PublicAccessBlockConfiguration")
        xml.check_child_names(document, *_FLAGS)
        given = {field: _parse_boolean_element(document, element) for element, field in _FLAGS.items()}
        await self.acls.access.set_public_access_block(request.bucket, PublicAccessBlock(**given), request.call)
        return empty_response()

    async def delete_public_access_block(self, request: S3Request) -> Response:
        """Handle DeletePublicAccessBlock. Afterwards, no public access is blocked."""
        await self.acls.access.set_public_access_block(request.bucket, None, request.call)
        return no_content_response()


def _parse_boolean_element(document: xml.Node, name: str) -> bool:
    node = xml.optional_child(document, name)
    text = "false" if node is None else node.text.strip().lower()
    if text not in ("true", "false"):
        raise xml.malformed_error(f"{name} must be true or false, not {text[:40]!r}")
    return text == "true"
