"""Authorizes the tags, access control list and object lock that a request sets on a new object.

The permission for PutObject covers a private ACL, which is the default anyway. Any other ACL, tags and a lock need
additional permissions (S3: 'Required permissions for Amazon S3 API operations'). With `like_minio`, PutObject also
covers tags.

If the bucket's owner owns all objects (BucketOwnerEnforced), ACLs have no effect. An ACL that grants nothing to others
is then accepted, because many clients always send one. Any other ACL is refused, except with `like_minio`.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.policies.acl import canned_acl, owner_of_new_object
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.principal import Context
from api.core.encryption.choice import EncryptionChoice
from api.core.operations.permissions.bucket_access import check_acl_allowed
from api.core.operations.values import MetadataChanges, NewObject, ObjectDescription
from api.protocols.s3.formats.acl import RequestedAcl, parse_acl_headers
from api.protocols.s3.formats.locks import parse_lock_headers
from api.protocols.s3.permissions.acls import AclResolver
from api.runtime.http.storage_classes import requested_storage_class
from cluster.errors import Unavailable
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock

_MINIO_STORAGE_CLASS = "REDUCED_REDUNDANCY"
"""The storage class that every MinIO server supports in addition to STANDARD."""


@dataclass(frozen=True, slots=True)
class NewObjectAuthorizer:
    """Authorizes the tags, ACL and object lock of a write, and builds its `NewObject`."""

    acls: AclResolver
    like_minio: bool = False

    async def authorize[D: (ObjectDescription, MetadataChanges)](
        self,
        headers: Mapping[str, str],
        description: D,
        target: tuple[str, str],
        call: Call,
        context: Context,
        encryption: EncryptionChoice | None,
    ) -> NewObject[D]:
        """Authorize the tags in `description` and the ACL and lock in `headers`, and return the `NewObject` for
        `target` (bucket, key).

        Raises Refused (AccessDenied, InvalidArgument or InvalidRequest for invalid headers, and the errors of
        `_authorize_acl` and `_authorize_lock`), and Unavailable if the rules cannot be read.
        """
        if description.tags and not self.like_minio:
            await self.acls.access.authorizer.require("s3:PutObjectTagging", *target, call, context)
        requested = parse_acl_headers(headers)
        acl = None if requested is None else await self._authorize_acl(requested, target, call, context)
        # An imported version also keeps an expired retention.
        if (lock := parse_lock_headers(headers, time.time() if call.original is None else 0)) is not None:
            lock = await self._authorize_lock(lock, target, call, context)
        name = requested_storage_class(headers)
        if (
            name == _MINIO_STORAGE_CLASS
            and self.like_minio
            and not await self.acls.access.buckets.has_storage_class(name, call)
        ):
            name = ""
        return NewObject(description, acl, lock, encryption, name)

    async def _authorize_lock(self, lock: Lock, target: tuple[str, str], call: Call, context: Context) -> Lock | None:
        """Authorize a requested object lock, and return the lock to store or None.

        Raises Refused: NoObjectLock if the bucket has no object lock, AccessDenied.
        """
        access = self.acls.access
        if lock == Lock(hold=False):  # some clients send "legal hold off" with every write; it needs no permission
            return lock if await access.buckets.has_object_lock(target[0], call) else None
        if lock.retention is not None:
            await access.authorizer.require("s3:PutObjectRetention", *target, call, context, new=True)
        if lock.hold:
            await access.authorizer.require("s3:PutObjectLegalHold", *target, call, context, new=True)
        await access.buckets.require_object_lock(target[0], call)
        return lock

    async def _authorize_acl(
        self, requested: RequestedAcl, target: tuple[str, str], call: Call, context: Context
    ) -> Acl | None:
        """Authorize the requested ACL for the new object `target`, and return it. Return None if ACLs are disabled.

        Records the object's owner in `call`.

        Raises Refused: AccessControlListNotSupported; AccessDenied if the caller may not set an ACL or the bucket
        blocks public ACLs; and the errors of `AclResolver.resolve`. Raises Unavailable if the bucket's ownership
        changes meanwhile or cannot be read.
        """
        bucket, key = target
        authorizer = self.acls.access.authorizer
        before = await authorizer.check_bucket_rules(bucket, call, lambda _: None)
        if self.like_minio and before.ownership == "BucketOwnerEnforced":
            return None
        writer = authorizer.writer_account(call.principal.name, before)
        acl = await self.acls.resolve(requested, writer, before.owner, call)
        owner = owner_of_new_object(before.ownership, before.owner, writer, acl)
        if requested.canned:
            acl = canned_acl(requested.canned, owner, before.owner)

        def accept(rules: Rules) -> None:
            check_acl_allowed(rules, acl)
            if (rules.ownership, rules.owner) != (before.ownership, before.owner):
                raise Unavailable("AccessChanged", f"the ownership of {bucket!r} has just been changed; try again")

        await authorizer.check_bucket_rules(bucket, call, accept)
        if before.ownership == "BucketOwnerEnforced":
            return None
        if acl != canned_acl("private", owner):
            await authorizer.require("s3:PutObjectAcl", bucket, key, call, context, new=True)
        call.acl_owner = owner
        return acl
