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
"""Regions by their old location constraints. GetBucketLocation returns the constraint as it was given."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""All that clients can sign for and send in a header; more than the regions of Amazon."""


@dataclass(frozen=True, slots=True)
class Regions:
    """Regions of buckets. `configured` is the region of all buckets, None if their owners choose."""

    configured: str | None = None

    def of(self, bucket: Bucket | None) -> str:
        """The region to sign for. None stands for a bucket without a region of its own."""
        if self.configured is not None:
            return self.configured
        named = bucket.region if bucket is not None else ""
        return _OLD_NAMES.get(named, named) or US_EAST_1

    def header(self, bucket: Bucket | None) -> tuple[str, str]:
        """The header with the region."""
        return REGION_HEADER, self.of(bucket)

    def constraint(self, bucket: Bucket) -> str:
        """The location constraint as GetBucketLocation returns it: empty for `us-east-1`."""
        region = self.configured or bucket.region
        return "" if region == US_EAST_1 else region

    def parse_constraint(self, constraint: str) -> str:
        """The region to store for a new bucket with this LocationConstraint; empty if it is the default anyway.

        Raises Refused (InvalidLocationConstraint, IllegalLocationConstraintException).
        """
        if constraint in ("", self.of(None)):
            return ""
        if self.configured is None:
            if _NAME.fullmatch(constraint):
                return constraint
            raise _invalid(constraint, "a region has up to 63 letters, digits, dots, hyphens and underscores")
        if _OLD_NAMES.get(constraint) == self.configured:
            return ""
        if self.configured == US_EAST_1:
            raise _invalid(constraint, f"all buckets are in {self.configured}")
        raise Refused(
            "IllegalLocationConstraintException",
            f"The {constraint[:80]} location constraint is incompatible for the region specific endpoint this request "
            f"was sent to: all buckets are in {self.configured}",
        )


def _invalid(constraint: str, allowed: str) -> Refused:
    message = f"The specified location-constraint is not valid: {constraint[:80]!r}; {allowed}"
    return Refused("InvalidLocationConstraint", message, detail={"LocationConstraint": constraint[:80]})
