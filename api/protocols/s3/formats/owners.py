"""Checks the expected bucket owner of a request, and writes owners as XML elements.

Source: S3, 'Verifying bucket ownership with bucket owner condition'. A separate header specifies the expected owner of
the source bucket of a copy.
"""

from api.core.access.call import Call
from api.core.access.principal import Principal, account_id
from api.core.operations.buckets import Buckets
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

EXPECTED_OWNER = "x-amz-expected-bucket-owner"
EXPECTED_SOURCE_OWNER = "x-amz-source-expected-bucket-owner"


async def check_expected_owner(buckets: Buckets, bucket: str, expected: str | None, call: Call) -> None:
    """Check that the bucket belongs to `expected`, a 12-digit account id or a canonical id. None skips the check.

    Raises Refused: AccessDenied if the bucket has another owner, NoSuchBucket if it does not exist.
    """
    if expected is None:
        return
    found = await buckets.find(bucket, call)
    if expected not in (found.bucket.owner, account_id(found.bucket.owner)):
        call.notes.record_denial(f"the bucket {bucket} does not belong to the expected owner")
        raise Refused(
            "AccessDenied",
            f"The bucket {bucket[:80]!r} does not belong to the expected owner that the request specifies",
        )


def owner_element(owner_id: str, caller: Principal, element: str = "Owner") -> str:
    """Return the XML element for an owner.

    The display name is included only if the caller is that account itself. The names of other accounts are not
    disclosed, and a user or role within an account does not count as the owner.
    """
    is_owner = owner_id == caller.name and caller.caller.kind == "root"
    name = caller.display_name if is_owner and caller.display_name else None
    return xml.group(element, xml.element("ID", owner_id), xml.optional_element("DisplayName", name))
