"""Bucket owners: the owner that a request expects, and owners as XML elements.

Source: S3, 'Verifying bucket ownership with bucket owner condition'. The bucket of a copy's source has a condition of
its own.
"""

from api.core.access.call import Call
from api.core.access.principal import Principal, account_id
from api.core.operations.buckets import Buckets
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

EXPECTED_OWNER = "x-amz-expected-bucket-owner"
EXPECTED_SOURCE_OWNER = "x-amz-source-expected-bucket-owner"


async def require_owner(buckets: Buckets, bucket: str, expected: str | None, call: Call) -> None:
    """Raises Refused: AccessDenied if the owner of the bucket is not `expected` (12 digits or a canonical id);
    NoSuchBucket.
    None skips the check."""
    if expected is None:
        return
    found = await buckets.find(bucket, call)
    if expected not in (found.bucket.owner, account_id(found.bucket.owner)):
        call.notes.refuse(f"the bucket {bucket} does not belong to the expected owner")
        raise Refused("AccessDenied", f"The bucket {bucket[:80]!r} does not belong to the owner that the request names")


def owner_element(owner_id: str, caller: Principal, element: str = "Owner") -> str:
    """An owner as XML. Only the account itself sees its display name: others' names are not disclosed, and a user or
    role in an account is not the owner."""
    is_owner = owner_id == caller.name and caller.caller.kind == "root"
    name = caller.display_name if is_owner and caller.display_name else None
    return xml.group(element, xml.element("ID", owner_id), xml.optional("DisplayName", name))
