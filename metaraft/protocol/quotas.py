"""Data types for quotas.

A quota limits a bucket, or all buckets of one account together. It counts the bytes of all versions and of the parts of
uploads in progress, and the number of versions. A deleted version counts as long as a snapshot or the history retains
it. Delete markers do not count. A command that would exceed a quota is refused with QuotaExceeded. A command that adds
nothing always passes, even if the usage is above a lowered quota.

From level 4 on, a version that a restore adds under a quota is a **twin** of its source version, and of that source's
twins. Twins share their content, so they count only once as long as any of them exists.

Parts count as soon as they are stored, so completing an upload never exceeds a quota of bytes, but overwriting an
object with an upload needs quota for both. The error tells the usage of an account only to that account.
"""

from typing import Literal

import msgspec

from metaraft.protocol.model import Usage

type QuotaKind = Literal["bucket", "user"]

UNLIMITED = 0

QUOTA_TWINS_MAX = 7
"""The maximum number of restored copies (twins) of a version that count only once against a quota. Additional copies
count in full, because a rewrite can give each copy its own chunks."""

OWNER_QUOTA_MESSAGE_PREFIX = "the quota of the bucket's owner"
"""The start of a QuotaExceeded message that reports the quota of an account rather than of a bucket."""


class Quota(msgspec.Struct, frozen=True, array_like=True):
    """The quota of the bucket or user `name`: its limits, one of which may be UNLIMITED, and the current usage."""

    kind: QuotaKind
    name: str
    limit: Usage
    used: Usage

    @property
    def used_fraction(self) -> float:
        """The fraction of the quota that is used, for whichever of its two limits is closer to being reached."""
        pairs = ((self.used.bytes, self.limit.bytes), (self.used.objects, self.limit.objects))
        return max(used / limit for used, limit in pairs if limit)
