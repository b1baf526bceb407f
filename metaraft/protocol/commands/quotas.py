"""The commands that set quotas and rate limits."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.quotas import QuotaKind


class SetQuota(Command[Done], frozen=True, tag="set_quota"):
    """Set the quota of a bucket or user. A limit that is None stays unchanged. If both limits are UNLIMITED, the quota
    is removed.

    Refused: NoSuchBucket, NoSuchUser, InvalidArgument (a negative limit, a user without an account of its own, or too
    many parts to count).
    """

    kind: QuotaKind
    name: str
    bytes_max: int | None = None
    objects_max: int | None = None

    level_min, heavy, grows = 3, True, False


class SetRateLimits(Command[Done], frozen=True, tag="set_rates"):
    """Set the rate limits of a bucket or user. None leaves a limit unchanged, and 0 removes it. Refused: NoSuchBucket,
    NoSuchUser, InvalidArgument."""

    kind: QuotaKind
    name: str
    requests_per_s: int | None = None
    bytes_per_s: int | None = None

    level_min, heavy, grows = 4, False, False
