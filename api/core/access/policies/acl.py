"""Access control lists: what a grant allows, the canned lists, and who owns a new object.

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

type Holder = Literal["bucket", "object"]
"""Whose ACL it is."""

GRANTED: dict[str, tuple[Holder, Permission]] = {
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
"""The actions that ACLs allow, each by a permission in one of the two lists, or by FULL_CONTROL."""

DELETIONS = frozenset({"s3:DeleteObject", "s3:DeleteObjectVersion"})
"""Allowed by WRITE on the bucket, to the owner of the object alone."""

PUBLIC_GROUPS = frozenset({ALL_USERS, AUTHENTICATED_USERS})

_OTHERS_MAY: dict[str, tuple[tuple[str, Permission], ...]] = {
    "private": (),
    "public-read": ((ALL_USERS, "READ"),),
    "public-read-write": ((ALL_USERS, "READ"), (ALL_USERS, "WRITE")),
    "authenticated-read": ((AUTHENTICATED_USERS, "READ"),),
    "aws-exec-read": (),
    "log-delivery-write": ((LOG_DELIVERY, "WRITE"), (LOG_DELIVERY, "READ_ACP")),
    "bucket-owner-read": (),
    "bucket-owner-full-control": (),
}

CANNED_ACLS = frozenset(_OTHERS_MAY)
"""Values of `x-amz-acl`. There is no Amazon EC2 here, so `aws-exec-read` is as `private`."""


def canned_acl(name: str, owner: str, bucket_owner: str = "") -> Acl:
    """The grants that a name of CANNED_ACLS stands for. `bucket_owner` is for objects alone: the two lists named after
    it are as `private` on a bucket. Owners are canonical ids."""
    grants = [Grant(owner, "FULL_CONTROL"), *(Grant(*each) for each in _OTHERS_MAY[name])]
    if name.startswith("bucket-owner-") and bucket_owner not in ("", owner):
        grants.append(Grant(bucket_owner, "READ" if name == "bucket-owner-read" else "FULL_CONTROL"))
    return tuple(grants)


def acl_facts(acl: Acl) -> dict[str, str]:
    """The condition key of a request that would make an object as public as this list does."""
    for name in ("public-read-write", "public-read", "authenticated-read"):
        if Grant(*_OTHERS_MAY[name][-1]) in acl:
            return {"s3:x-amz-acl": name}
    return {}


def public_grants(acl: Acl) -> Acl:
    """The grants that make a list public: any to AllUsers or AuthenticatedUsers."""
    return tuple(grant for grant in acl if grant.grantee in PUBLIC_GROUPS)


def owner_of_new_object(ownership: Ownership, bucket_owner: str, writer: str, acl: Acl) -> str:
    """The canonical id of the account that owns an object written by `writer` with this list, empty if the request has
    none."""
    if ownership == "ObjectWriter":
        return writer
    given_away = Grant(bucket_owner, "FULL_CONTROL") in acl
    return bucket_owner if ownership == "BucketOwnerEnforced" or given_away else writer


def accepts_acl(ownership: Ownership, bucket_owner: str, acl: Acl) -> bool:
    """Whether a request may set this list. With BucketOwnerEnforced, it may only give the bucket's owner full control;
    other lists are refused with AccessControlListNotSupported."""
    return ownership != "BucketOwnerEnforced" or set(acl) <= {Grant(bucket_owner, "FULL_CONTROL")}
