"""Regions of buckets, as clients see them in GetBucketLocation and in headers and elements of other responses.

If `cluster.toml` sets a region, all buckets are in it. Otherwise a bucket is in the region that its owner chose, or in
`us-east-1`: the region is only a label. Signatures for any region are accepted.

Source: S3 API reference, 'CreateBucket', 'GetBucketLocation' and 'HeadBucket'.
"""

import re
from dataclasses import dataclass

from cluster.errors import Refused
from metaraft.protocol.model import Bucket

US_EAST_1 = "us-east-1"

REGION_HEADER = "x-amz-bucket-region"

_OLD_NAMES = {"EU": "eu-west-1"}
"""The regions for legacy location constraints. GetBucketLocation still returns the constraint as it was given."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""Matches any region name that clients can sign for and send in a header, not only Amazon's regions."""


@dataclass(frozen=True, slots=True)
class Regions:
    """Determines the regions of buckets. `configured` is the region of all buckets, or None if each bucket's owner
    chooses."""

    configured: str | None = None

    def region_of(self, bucket: Bucket | None) -> str:
        """Return the region of a bucket, which clients use in signatures. For None, return the default region."""
        if self.configured is not None:
            return self.configured
        named = bucket.region if bucket is not None else ""
        return _OLD_NAMES.get(named, named) or US_EAST_1

    def region_header(self, bucket: Bucket | None) -> tuple[str, str]:
        """Return the x-amz-bucket-region header for a bucket."""
        return REGION_HEADER, self.region_of(bucket)

    def location_constraint(self, bucket: Bucket) -> str:
        """Return the location constraint for GetBucketLocation, which is empty for `us-east-1`."""
        region = self.configured or bucket.region
        return "" if region == US_EAST_1 else region

    def parse_location_constraint(self, constraint: str) -> str:
        """Return the region to store for a new bucket with this LocationConstraint, or '' if it is the default region.

        Raises Refused (InvalidLocationConstraint, IllegalLocationConstraintException) if the name is invalid or differs
        from the cluster's region.
        """
        if constraint in ("", self.region_of(None)):
            return ""
        if self.configured is None:
            if _NAME.fullmatch(constraint):
                return constraint
            raise _invalid_constraint_error(
                constraint, "a region name may have up to 63 letters, digits, dots, hyphens and underscores"
            )
        if _OLD_NAMES.get(constraint) == self.configured:
            return ""
        if self.configured == US_EAST_1:
            raise _invalid_constraint_error(
                constraint, f"all buckets of this cluster are in the region {self.configured}"
            )
        raise Refused(
            "IllegalLocationConstraintException",
            f"The {constraint[:80]} location constraint is incompatible for the region specific endpoint this request "
            f"was sent to: all buckets are in {self.configured}",
        )


def _invalid_constraint_error(constraint: str, allowed: str) -> Refused:
    message = f"The specified location-constraint is not valid: {constraint[:80]!r}; {allowed}"
    return Refused("InvalidLocationConstraint", message, detail={"LocationConstraint": constraint[:80]})
