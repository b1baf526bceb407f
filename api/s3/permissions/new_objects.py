"""Authorizes what a request gives to a new object besides its data: tags and an access control list.

The permission for PutObject covers a private ACL, which the object would have anyway, but neither another ACL nor tags
(S3: 'Required permissions for Amazon S3 API operations').

While the bucket's owner owns all objects (BucketOwnerEnforced), ACLs have no effect. An ACL that grants nothing to
others is then accepted, because many clients always send one. Any other ACL is refused.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from api.access.call import Call
from api.access.policies.acl import canned_acl, owner_of_new_object
from api.access.policies.decision import Bucket as Rules
from api.access.principal import Context
from api.operations.permissions.bucket_access import accept_acl
from api.operations.values import Changes, Description, NewObject
from api.s3.formats.acl import acl_in_headers
from api.s3.permissions.acls import Acls
from cluster.errors import Unavailable
from metaraft.protocol.iam.model import Acl


@dataclass(frozen=True, slots=True)
class NewObjects:
    """Builds the `NewObject` of a request, if the caller may give it those tags and that ACL."""

    acls: Acls

    async def authorize[D: (Description, Changes)](
        self, headers: Mapping[str, str], description: D, target: tuple[str, str], call: Call, context: Context
    ) -> NewObject[D]:
        """Authorize the tags in `description` and the ACL in `headers` for the object `target` (bucket, key).

        Raises Refused (AccessDenied, and as `_acl`), Unavailable.
        """
        if description.tags:
            await self.acls.access.authorizer.require("s3:PutObjectTagging", *target, call, context)
        return NewObject(description, await self._acl(headers, target, call, context))

    async def _acl(
        self, headers: Mapping[str, str], target: tuple[str, str], call: Call, context: Context
    ) -> Acl | None:
        """The ACL that a request gives to the new object `target`, or None if the ACL has no effect.

        Records the object's owner in `call`.

        Raises Refused (AccessControlListNotSupported; AccessDenied if the caller may not set an ACL, or the bucket
        refuses public ones; those of `Acls.resolve` and `acl_in_headers`), Unavailable.
        """
        requested = acl_in_headers(headers)
        if requested is None:
            return None
        bucket, key = target
        authorizer = self.acls.access.authorizer
        before = await authorizer.check(bucket, call, lambda _: None)
        writer = authorizer.writer(call.principal.name, before)
        acl = await self.acls.resolve(requested, writer, before.owner, call)
        owner = owner_of_new_object(before.ownership, before.owner, writer, acl)
        if requested.canned:
            acl = canned_acl(requested.canned, owner, before.owner)

        def accept(rules: Rules) -> None:
            accept_acl(rules, acl)
            if rules.ownership != before.ownership:
                raise Unavailable("AccessChanged", f"the ownership of {bucket!r} has just been changed; try again")

        await authorizer.check(bucket, call, accept)
        if before.ownership == "BucketOwnerEnforced":
            return None
        if acl != canned_acl("private", owner):
            await authorizer.require("s3:PutObjectAcl", bucket, key, call, context, new=True)
        call.owners[bucket] = owner
        return acl
