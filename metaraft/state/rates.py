"""Applies the command that sets rate limits. Does no I/O (see `metaraft.state.machine`).

The limits are stored in the row of their bucket or user, and are treated as access rules. So the API processes cache
them together with the other access rules.
"""

from msgspec.structs import replace

from metaraft.protocol.commands.quotas import SetRateLimits
from metaraft.protocol.iam.model import Entity, User
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.results import Failed, Result, refused
from metaraft.state.counters import Counters
from metaraft.state.iam.writer import done_with_access_change, lookup_entity, put_entity


def set_rate_limits(counters: Counters, space: int, command: SetRateLimits) -> Result:
    """Change the rate limits of a bucket or a user."""
    if min(command.requests_per_s or 0, command.bytes_per_s or 0) < 0:
        return refused("InvalidArgument", "a rate limit cannot be negative")
    if command.kind == "bucket":
        bucket = counters.bucket_in_space(space, command.name)
        if isinstance(bucket, Failed):
            return bucket
        counters.put_bucket(replace(bucket, rates=_updated_rate_limits(bucket.rates or Rates(), command)))
    else:
        user = lookup_entity(counters, Entity("user", "", command.name))
        if not isinstance(user, User):
            return refused("NoSuchUser", f"there is no user {command.name!r}")
        put_entity(counters, replace(user, rates=_updated_rate_limits(user.rates or Rates(), command)))
    return done_with_access_change(counters, space)


def _updated_rate_limits(before: Rates, command: SetRateLimits) -> Rates | None:
    requests = before.requests_per_s if command.requests_per_s is None else command.requests_per_s
    size = before.bytes_per_s if command.bytes_per_s is None else command.bytes_per_s
    return Rates(requests, size) if requests or size else None
