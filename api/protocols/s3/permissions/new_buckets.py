"""Authorizes the creation of a bucket with an access control list, object ownership and object lock.

A bucket that is created with tags also needs `s3:TagResource`.

Source: S3 API reference, 'CreateBucket'. A new bucket exists for a moment before its ACL and ownership are set. During
that moment only its owner has access. A private ACL needs no separate permission, because it is the default.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import cast, get_args

from api.core.access.identities import decode_ownership, decode_public_access_block
from api.core.access.policies.acl import canned_acl, ownership_allows_acl
from api.core.access.policies.condition_keys import request_tag_condition_keys
from api.core.access.policies.public_access import blocks_acl
from api.core.operations.permissions.bucket_access import ENABLE_ACLS_HINT
from api.protocols.s3.formats.acl import parse_acl_headers
from api.protocols.s3.formats.locks import ENABLED, parse_boolean_header
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.bucket_tags import authorize_bucket_tagging
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from cluster.errors import Refused
from metaraft.protocol.iam.model import Acl, Ownership
from metaraft.protocol.locks import BucketLock

_OWNERSHIP = "x-amz-object-ownership"


@dataclass(frozen=True, slots=True)
class NewBucketAccess:
    """The access settings that a CreateBucket request specifies.

    `ownership` and `acl` are None for the default. `settings` are the stored settings that the bucket is created with,
    and `lock` is its object lock configuration.
    """

    ownership: Ownership | None
    acl: Acl | None
    settings: dict[str, bytes]
    lock: BucketLock | None


@dataclass(frozen=True, slots=True)
class NewBucketAuthorizer:
    """Authorizes and sets the ownership and ACL of new buckets."""

    acls: AclResolver

    async def authorize(self, request: S3Request, constraint: str, tags: Mapping[str, str]) -> NewBucketAccess:
        """Authorize a CreateBucket request with its ownership, ACL and tags. `constraint` is the requested region.

        Raises Refused: AccessDenied, InvalidArgument, InvalidBucketAclWithObjectOwnership,
        InvalidBucketAclWithBlockPublicAccessError, and the errors of `parse_acl_headers` and `AclResolver.resolve`.
        """
        bucket, call = request.bucket, request.call
        require = self.acls.access.authorizer.require
        context = request.context.with_condition_keys({"s3:locationconstraint": constraint} if constraint else {})
        if tags:
            await authorize_bucket_tagging(self.acls.access.authorizer, "s3:TagResource", request, tags, new=True)
        await require(
            "s3:CreateBucket", bucket, "", call, context.with_condition_keys(request_tag_condition_keys(tags))
        )
        ownership = _parse_ownership_header(request.headers)
        if ownership is not None:
            await require("s3:PutBucketOwnershipControls", bucket, "", call, context, new=True)
        lock = BucketLock() if parse_boolean_header(request.headers, ENABLED) else None
        for action in () if lock is None else ("s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning"):
            await require(action, bucket, "", call, context, new=True)
        settings = self.acls.access.initial_settings(ownership)
        requested = parse_acl_headers(request.headers)
        is_ignored = request.like_minio and (ownership or decode_ownership(settings)) == "BucketOwnerEnforced"
        if requested is None or is_ignored:
            return NewBucketAccess(ownership, None, settings, lock)
        owner = call.principal.name
        if not requested.canned or canned_acl(requested.canned, owner) != canned_acl("private", owner):
            await require("s3:PutBucketAcl", bucket, "", call, context, new=True)
        acl = await self.acls.resolve(requested, owner, "", call)
        if not ownership_allows_acl(ownership or decode_ownership(settings), owner, acl):
            message = (
                f"Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting. {ENABLE_ACLS_HINT}"
            )
            raise Refused("InvalidBucketAclWithObjectOwnership", message)
        if blocks_acl(decode_public_access_block(settings), acl):
            message = f"Bucket cannot have public ACLs set with BlockPublicAccess enabled. {ENABLE_ACLS_HINT}"
            raise Refused("InvalidBucketAclWithBlockPublicAccessError", message)
        return NewBucketAccess(ownership, acl, settings, lock)

    async def apply_access_settings(self, request: S3Request, new: NewBucketAccess) -> None:
        """Set the ownership and ACL of the bucket that was just created.

        Both are authorized again, because the bucket may have existed before, with a policy that forbids the change.

        Raises Refused: AccessDenied, and the errors of `BucketAccess.set_ownership` and `BucketAccess.set_acl`.
        """
        access, bucket, call = self.acls.access, request.bucket, request.call
        require = access.authorizer.require
        if new.ownership not in (None, "BucketOwnerEnforced"):
            await require("s3:PutBucketOwnershipControls", bucket, "", call, request.context)
            await access.set_ownership(bucket, new.ownership, call)
        if new.acl is not None and set(new.acl) != set((await access.rules(bucket, call)).acl):
            await require("s3:PutBucketAcl", bucket, "", call, request.context)
            await access.set_acl(bucket, new.acl, call)


def _parse_ownership_header(headers: Mapping[str, str]) -> Ownership | None:
    """Return the object ownership that the headers request, or None. Raises Refused (InvalidArgument) for an unknown
    value."""
    text = headers.get(_OWNERSHIP)
    if text is not None and text not in get_args(Ownership.__value__):
        raise invalid_argument(_OWNERSHIP, text, f"Invalid {_OWNERSHIP} header: {text[:40]!r}")
    return cast(Ownership | None, text)
