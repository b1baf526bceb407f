"""Reads the access control lists (ACLs) in requests, and resolves their grantees to canonical ids."""

from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.policies.acl import PUBLIC_GROUPS, canned_acl
from api.core.operations.permissions.bucket_access import BucketAccess
from api.protocols.s3.formats.acl import CANNED, RequestedAcl, parse_acl, parse_acl_headers
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from cluster.errors import Refused
from cluster.limits import KIB
from metaraft.protocol.iam.model import LOG_DELIVERY, Acl, Grant

ACL_BYTES_MAX = 128 * KIB
"""The maximum size of an ACL document. It is enough for S3's maximum of 100 grants."""


@dataclass(frozen=True, slots=True)
class AclResolver:
    """Resolves the grantees of requested ACLs to canonical ids."""

    access: BucketAccess

    async def resolve(self, requested: RequestedAcl, owner: str, bucket_owner: str, call: Call) -> Acl:
        """Return the requested ACL with its grantees resolved to canonical ids. `bucket_owner` is empty for the ACL of
        a bucket.

        Raises Refused (InvalidArgument, UnresolvableGrantByEmailAddress) if a grantee does not exist.
        """
        if requested.canned:
            return canned_acl(requested.canned, owner, bucket_owner)
        names = {("CanonicalUser", known): known for known in (owner, bucket_owner or owner, call.principal.name)}
        for kind, name, _ in requested.grants:
            if (kind, name) not in names:
                names[kind, name] = await self._resolve_grantee(kind, name, call)
        return tuple(dict.fromkeys(Grant(names[kind, name], permission) for kind, name, permission in requested.grants))

    async def _resolve_grantee(self, kind: str, name: str, call: Call) -> str:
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
                found = await accounts.find_by_email(name, call)
                if found is None:
                    message = "The e-mail address you provided does not match any account on record."
                    raise Refused("UnresolvableGrantByEmailAddress", message, detail={"EmailAddress": name[:200]})
                return found


def parse_requested_acl(request: S3Request, body: bytes, owner: str) -> RequestedAcl:
    """Parse the ACL of a PutBucketAcl or PutObjectAcl request, which is either in the headers or in the body.

    Raises Refused: UnexpectedContent if it is in both, MissingSecurityHeader if it is in neither, MalformedACLError if
    it is invalid, AccessDenied if the body specifies another owner than `owner`, and the errors of `parse_acl_headers`.
    """
    in_headers = parse_acl_headers(request.headers)
    if in_headers is not None:
        if body:
            raise Refused(
                "UnexpectedContent",
                "This request does not support content: the ACL is already specified in the headers",
            )
        return in_headers
    if not body:
        message = "Your request was missing a required header: x-amz-acl, or an AccessControlPolicy as the body"
        raise Refused("MissingSecurityHeader", message, detail={"MissingHeaderName": CANNED})
    named, requested = parse_acl(body)
    if named != owner:
        raise Refused("AccessDenied", f"An ACL cannot change the owner: {named[:128]!r} is not the current owner")
    return requested
