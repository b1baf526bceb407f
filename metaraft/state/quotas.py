"""Applies the command that sets a quota. Does no I/O (see `metaraft.state.machine`).

A QUOTA row exists only while it has a limit. Its usage is computed when the row is created. After that,
`Counters.charge_quotas` updates the usage immediately, so a decision never depends on when a member flushes. Buckets
without a quota have no overhead.
"""

from itertools import chain, islice

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.iam.model import Entity, User
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.quotas import Quota
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import find_entity
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import (
    account_quota_key,
    bucket_quota_key,
    buckets_under_quota,
    decode_quota,
    iter_quota_usage,
    quota_keys,
    sum_usage,
)
from metaraft.state.counters import Counters

COUNTED_ROWS_MAX = 200_000
"""The maximum number of uploads in progress and parts that are read to compute the usage of a new quota. The limit
bounds the time to apply the command."""


def set_quota(counters: Counters, space: int, command: SetQuota) -> Result:
    """Create, change or remove a quota."""
    if min(command.bytes_max or 0, command.objects_max or 0) < 0:
        return refused("InvalidArgument", "a quota cannot be negative")
    found = _resolve_quota_scope(counters, space, command)
    if isinstance(found, Failed):
        return found
    (key, name, buckets), rows = found, counters.rows
    before = None if (row := rows.get(key)) is None else decode_quota(row)
    old_limit = Usage() if before is None else before.limit
    limit = Usage(
        old_limit.bytes if command.bytes_max is None else command.bytes_max,
        old_limit.objects if command.objects_max is None else command.objects_max,
    )
    if limit == old_limit:
        return Done(counters.revision(space))
    if limit == Usage():
        rows.delete(key)
    else:
        used = _measure_quota_usage(counters, buckets) if before is None else before.used
        if isinstance(used, Failed):
            return used
        rows.put(key, encode_row(Quota(command.kind, name, limit, used)))
    for bucket in buckets:
        limited = any(rows.get(each) is not None for each in quota_keys(bucket))
        if limited != bucket.limited:
            counters.put_bucket(replace(bucket, limited=limited))
    return Done(counters.next_revision(space))


def _resolve_quota_scope(counters: Counters, space: int, command: SetQuota) -> tuple[bytes, str, list[Bucket]] | Failed:
    """Return the row key of a quota, the name of its bucket or user, and the buckets that it limits."""
    if command.kind == "bucket":
        bucket = counters.bucket_in_space(space, command.name)
        return bucket if isinstance(bucket, Failed) else (bucket_quota_key(bucket), bucket.name, [bucket])
    user = find_entity(counters.rows, Entity("user", "", command.name), counters.state.level)
    if not isinstance(user, User):
        return refused("NoSuchUser", f"there is no user {command.name!r}")
    if user.account:
        message = f"{user.name!r} owns no buckets, because it belongs to another's account; set a quota on the bucket"
        return refused("InvalidArgument", message)
    key = account_quota_key(space, user.canonical_id)
    return key, user.name, buckets_under_quota(counters.rows, space, key)


def _measure_quota_usage(counters: Counters, buckets: list[Bucket]) -> Usage | Failed:
    counters.flush()  # writes the pending usage changes, so that the usage rows are up to date
    items = chain.from_iterable(iter_quota_usage(counters.rows, bucket) for bucket in buckets)
    used = sum_usage(islice(items, COUNTED_ROWS_MAX))
    if next(items, None) is not None:
        message = f"over {COUNTED_ROWS_MAX} parts and uploads are in progress; complete or abort some, and try again"
        return refused("InvalidArgument", message)
    return used
