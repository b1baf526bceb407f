"""The values of quotas.

A quota limits a bucket, or all buckets of one account together. It counts the bytes of all versions and of the parts of
uploads in progress, and the number of versions. An ended version counts while it is preserved. Delete markers
count as nothing. A command that would exceed a quota is refused with QuotaExceeded. A command that adds nothing always
passes, even if the usage is above a lowered quota.

From level 4 on, a version that a restore adds under a quota is a **twin** of its source, and of that source's twins.
Twins share their content, and count once for as long as any of them exists.
"""

from typing import Literal

import msgspec

from metaraft.protocol.model import Usage

type QuotaKind = Literal["bucket", "user"]

UNLIMITED = 0

TWINS_MAX = 7
"""Twins of one version. A rewrite can give each its own chunks, so additional ones count in full."""

OWNERS_QUOTA = "the quota of the bucket's owner"
"""How the message of QuotaExceeded begins if it has the figures of an account."""


class Quota(msgspec.Struct, frozen=True, array_like=True):
    """The limits of the bucket or user `name`, of which one may be UNLIMITED, and what counts against them."""

    kind: QuotaKind
    name: str
    limit: Usage
    used: Usage

    @property
    def share(self) -> float:
        """The used share of the limit that is closer to being reached."""
        pairs = ((self.used.bytes, self.limit.bytes), (self.used.objects, self.limit.objects))
        return max(used / limit for used, limit in pairs if limit)
