"""Reads the access control lists (ACLs) in requests, and resolves their grantees to canonical ids."""

from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.policies.acl import PUBLIC_GROUPS, canned_acl
from api.core.operations.permissions.bucket_access import BucketAccess
from api.protocols.s3.formats.acl import CANNED, RequestedAcl, acl_in_headers, parse_acl
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from cluster.errors import Refused
from cluster.limits import KIB
from metaraft.protocol.iam.model import LOG_DELIVERY, Acl, Grant

ACL_BYTES_MAX = 128 * KIB
"""Enough for S3's maximum of 100 grants."""


@dataclass(frozen=True, slots=True)
class Acls:
    """Resolves the ACLs in requests."""

    access: BucketAccess

    async def resolve(self, requested: RequestedAcl, owner: str, bucket_owner: str, call: Call) -> Acl:
        """The ACL with canonical ids as grantees. `bucket_owner` is empty for the ACL of a bucket.

        Raises Refused (InvalidArgument, UnresolvableGrantByEmailAddress).
        """
        if requested.canned:
            return canned_acl(requested.canned, owner, bucket_owner)
        names = {("CanonicalUser", known): known for known in (owner, bucket_owner or owner, call.principal.name)}
        for kind, name, _ in requested.grants:
            if (kind, name) not in names:
                names[kind, name] = await self._find(kind, name, call)
        return tuple(dict.fromkeys(Grant(names[kind, name], permission) for kind, name, permission in requested.grants))

    async def _find(self, kind: str, name: str, call: Call) -> str:
        accounts = self.access.accounts
        match kind:
            case "Group":
                if name not in (*PUBLIC_GROUPS, LOG_DELIVERY):
                    raise invalid_argument("Group/URI", name, "Invalid group uri")
                return name
            case "CanonicalUser":
                if not await accounts.exists(name, call):
                    raise invalid_argument("CanonicalUser/ID", name, "Invalid id")
                return name
            case _:
                found = await accounts.by_email(name, call)
                if found is None:
                    message = "The e-mail address you provided does not match any account on record."
                    raise Refused("UnresolvableGrantByEmailAddress", message, detail={"EmailAddress": name[:200]})
                return found


def requested_acl(request: S3Request, body: bytes, owner: str) -> RequestedAcl:
    """The ACL that PutBucketAcl or PutObjectAcl sets, from the headers or from a body that names the owner.

    Raises Refused (UnexpectedContent, MissingSecurityHeader, MalformedACLError, AccessDenied; as `acl_in_headers`).
    """
    in_headers = acl_in_headers(request.headers)
    if in_headers is not None:
        if body:
            raise Refused("UnexpectedContent", "This request does not support content: its headers have an ACL")
        return in_headers
    if not body:
        message = "Your request was missing a required header: x-amz-acl, or an AccessControlPolicy as the body"
        raise Refused("MissingSecurityHeader", message, detail={"MissingHeaderName": CANNED})
    named, requested = parse_acl(body)
    if named != owner:
        raise Refused("AccessDenied", f"The owner cannot be changed: it is not {named[:128]!r}")
    return requested
