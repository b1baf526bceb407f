"""Access control lists: what a grant allows, the canned ACLs, and who owns a new object.

Source: S3 User Guide, 'Access control list (ACL) overview' ('Mapping of ACL permissions and access policy permissions',
'Canned ACL') and 'Controlling ownership of objects'.
"""

from typing import Literal

from metaraft.protocol.iam.model import (
    ALL_USERS,
    AUTHENTICATED_USERS,
    LOG_DELIVERY,
    Acl,
    Grant,
    Ownership,
    Permission,
)

type AclResource = Literal["bucket", "object"]
"""The kind of resource that an ACL is attached to."""

ACL_ACTIONS: dict[str, tuple[AclResource, Permission]] = {
    "s3:ListBucket": ("bucket", "READ"),
    "s3:ListBucketVersions": ("bucket", "READ"),
    "s3:ListBucketMultipartUploads": ("bucket", "READ"),
    "s3:PutObject": ("bucket", "WRITE"),
    "s3:GetBucketAcl": ("bucket", "READ_ACP"),
    "s3:PutBucketAcl": ("bucket", "WRITE_ACP"),
    "s3:GetObject": ("object", "READ"),
    "s3:GetObjectVersion": ("object", "READ"),
    "s3:GetObjectAcl": ("object", "READ_ACP"),
    "s3:GetObjectVersionAcl": ("object", "READ_ACP"),
    "s3:PutObjectAcl": ("object", "WRITE_ACP"),
    "s3:PutObjectVersionAcl": ("object", "WRITE_ACP"),
}
"""Maps each action that an ACL can allow to the ACL (the bucket's or the object's) and the permission that allows it.
FULL_CONTROL also allows it."""

DELETE_ACTIONS = frozenset({"s3:DeleteObject", "s3:DeleteObjectVersion"})
"""The delete actions. WRITE in the bucket's ACL allows them, but only to the owner of the object."""

PUBLIC_GROUPS = frozenset({ALL_USERS, AUTHENTICATED_USERS})

_CANNED_GRANTS: dict[str, tuple[tuple[str, Permission], ...]] = {
    "private": (),
    "public-read": ((ALL_USERS, "READ"),),
    "public-read-write": ((ALL_USERS, "READ"), (ALL_USERS, "WRITE")),
    "authenticated-read": ((AUTHENTICATED_USERS, "READ"),),
    "aws-exec-read": (),
    "log-delivery-write": ((LOG_DELIVERY, "WRITE"), (LOG_DELIVERY, "READ_ACP")),
    "bucket-owner-read": (),
    "bucket-owner-full-control": (),
}

CANNED_ACLS = frozenset(_CANNED_GRANTS)
"""The valid values of `x-amz-acl`. There is no Amazon EC2 here, so `aws-exec-read` is the same as `private`."""


def canned_acl(name: str, owner: str, bucket_owner: str = "") -> Acl:
    """Return the grants of a canned ACL. Owners are canonical ids.

    `bucket_owner` is only given for objects. On a bucket, the two `bucket-owner-*` ACLs are the same as `private`.
    """
    grants = [Grant(owner, "FULL_CONTROL"), *(Grant(*each) for each in _CANNED_GRANTS[name])]
    if name.startswith("bucket-owner-") and bucket_owner not in ("", owner):
        grants.append(Grant(bucket_owner, "READ" if name == "bucket-owner-read" else "FULL_CONTROL"))
    return tuple(grants)


def acl_condition_keys(acl: Acl) -> dict[str, str]:
    """Return the condition key `s3:x-amz-acl`, with the value of the canned ACL that would make an object as public as
    this ACL does."""
    for name in ("public-read-write", "public-read", "authenticated-read"):
        if Grant(*_CANNED_GRANTS[name][-1]) in acl:
            return {"s3:x-amz-acl": name}
    return {}


def public_grants(acl: Acl) -> Acl:
    """Return the grants that make an ACL public, which are the grants to AllUsers or AuthenticatedUsers."""
    return tuple(grant for grant in acl if grant.grantee in PUBLIC_GROUPS)


def owner_of_new_object(ownership: Ownership, bucket_owner: str, writer: str, acl: Acl) -> str:
    """Return the canonical id of the account that owns an object that `writer` writes. `acl` is the request's ACL, or
    empty if it has none."""
    if ownership == "ObjectWriter":
        return writer
    given_away = Grant(bucket_owner, "FULL_CONTROL") in acl
    return bucket_owner if ownership == "BucketOwnerEnforced" or given_away else writer


def ownership_allows_acl(ownership: Ownership, bucket_owner: str, acl: Acl) -> bool:
    """Return whether a request may set this ACL.

    With BucketOwnerEnforced, an ACL may only give the bucket's owner full control; other ACLs are refused with
    AccessControlListNotSupported.
    """
    return ownership != "BucketOwnerEnforced" or set(acl) <= {Grant(bucket_owner, "FULL_CONTROL")}
