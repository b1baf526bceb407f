"""The limits of the state machine on counts, most of which depend on the feature level.

They cannot be configured, because configuration must not affect how log entries are applied.
"""

from typing import NamedTuple

from metaraft.protocol.iam.model import NAME_CHARACTERS_MAX

BUCKETS_MAX = 10_000
"""The maximum number of buckets in a cluster, at every level."""


class LevelLimits(NamedTuple):
    """The maximum counts at one feature level."""

    users: int  # per cluster
    groups: int  # per account
    policies: int  # managed policies per account
    attached_policies: int  # per user, group or role; their ids are stored in one row
    user_groups: int  # per user; their ids are stored in one row
    user_keys: int  # per user; one response lists them all
    user_name_characters: int
    newer_versions: int  # noncurrent versions that a lifecycle rule keeps; each expiry counts that many rows


INITIAL_LIMITS = LevelLimits(
    users=10_000,
    groups=300,
    policies=1500,
    attached_policies=10,
    user_groups=10,
    user_keys=100,
    user_name_characters=64,
    newer_versions=100,
)
"""The limits below `RAISED_LIMITS_LEVEL`. Most are the quotas of AWS."""

RAISED_LIMITS_LEVEL = 7

RAISED_LIMITS = LevelLimits(
    users=100_000,
    groups=100_000,
    policies=100_000,
    attached_policies=1000,
    user_groups=1000,
    user_keys=1000,
    user_name_characters=NAME_CHARACTERS_MAX["user"],
    newer_versions=1000,
)
"""The limits from `RAISED_LIMITS_LEVEL`. They suit deployments that come from MinIO, which has no such limits."""


def limits_at_level(level: int) -> LevelLimits:
    """Return the limits of a cluster at this feature level."""
    return RAISED_LIMITS if level >= RAISED_LIMITS_LEVEL else INITIAL_LIMITS
