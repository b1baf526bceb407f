"""Authorizes the creation of a bucket with an access control list and object ownership, and sets them.

Source: S3 API reference, 'CreateBucket'. A new bucket exists for a moment before its ACL and ownership are set. During
that moment only its owner has access.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import cast, get_args

from api.access.identities import DEFAULT_BLOCK
from api.access.policies.acl import accepts_acl
from api.access.policies.public_access import blocks_acl
from api.s3.formats.acl import acl_in_headers
from api.s3.permissions.acls import Acls
from api.s3.permissions.bucket_tags import request_tag_facts, require_tagging
from api.s3.protocol.errors import invalid_argument
from api.s3.protocol.request import S3Request
from cluster.errors import Refused
from metaraft.protocol.iam.model import Acl, Ownership

_OWNERSHIP = "x-amz-object-ownership"


@dataclass(frozen=True, slots=True)
class NewAccess:
    """The ownership and ACL that a request asks for in a new bucket. None means the default."""

    ownership: Ownership | None
    acl: Acl | None


@dataclass(frozen=True, slots=True)
class NewBuckets:
    """Authorizes and sets the ownership and ACL of new buckets."""

    acls: Acls

    async def authorize(self, request: S3Request, constraint: str, tags: Mapping[str, str]) -> NewAccess:
        """Authorize a CreateBucket request with its ownership, ACL and tags. `constraint` is the requested region.

        Raises Refused (AccessDenied, InvalidArgument, InvalidBucketAclWithObjectOwnership,
        InvalidBucketAclWithBlockPublicAccessError; as `acl_in_headers` and `Acls.resolve`).
        """
        bucket, call = request.bucket, request.call
        require = self.acls.access.authorizer.require
        context = request.context.with_facts({"s3:locationconstraint": constraint} if constraint else {})
        if tags:
            await require_tagging(self.acls.access.authorizer, "s3:TagResource", request, tags, new=True)
        await require("s3:CreateBucket", bucket, "", call, context.with_facts(request_tag_facts(tags)))
        ownership = request.headers.get(_OWNERSHIP)
        if ownership is not None:
            if ownership not in get_args(Ownership.__value__):
                raise invalid_argument(_OWNERSHIP, ownership, f"Invalid {_OWNERSHIP} header: {ownership[:40]!r}")
            await require("s3:PutBucketOwnershipControls", bucket, "", call, context, new=True)
        requested = acl_in_headers(request.headers)
        if requested is None:
            return NewAccess(cast(Ownership | None, ownership), None)
        await require("s3:PutBucketAcl", bucket, "", call, context, new=True)
        owner = call.principal.name
        acl = await self.acls.resolve(requested, owner, "", call)
        if not accepts_acl(cast(Ownership, ownership or "BucketOwnerEnforced"), owner, acl):
            message = "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
            raise Refused("InvalidBucketAclWithObjectOwnership", message)
        if blocks_acl(DEFAULT_BLOCK, acl):
            message = "Bucket cannot have public ACLs set with BlockPublicAccess enabled"
            raise Refused("InvalidBucketAclWithBlockPublicAccessError", message)
        return NewAccess(cast(Ownership | None, ownership), acl)

    async def apply(self, request: S3Request, new: NewAccess) -> None:
        """Set the ownership and ACL of the bucket that was just created.

        Both are authorized again, because the bucket may have existed before, with a policy that forbids the change.

        Raises Refused (AccessDenied; as `BucketAccess.set_ownership` and `set_acl`).
        """
        access, bucket, call = self.acls.access, request.bucket, request.call
        require = access.authorizer.require
        if new.ownership not in (None, "BucketOwnerEnforced"):
            await require("s3:PutBucketOwnershipControls", bucket, "", call, request.context)
            await access.set_ownership(bucket, new.ownership, call)
        if new.acl is not None:
            await require("s3:PutBucketAcl", bucket, "", call, request.context)
            await access.set_acl(bucket, new.acl, call)
