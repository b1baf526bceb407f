"""Finds quotas, decides whether a change fits into them, and measures their usage. Only reads rows."""

from collections.abc import Iterable, Iterator

import msgspec

from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.quotas import OWNER_QUOTA_MESSAGE_PREFIX, QUOTA_TWINS_MAX, Quota
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.versions import must_preserve_version, preserved_usage_key, read_usage_total
from metaraft.rows.lookups import decode_bucket, decode_part_head
from metaraft.rows.schema import (
    UPLOAD_ID_BYTES,
    Kind,
    Reader,
    bucket_key,
    kind_prefix,
    owner_usage_key,
    prefix_range_end,
    space_key,
    upload_parts_prefix,
)

decode_quota = msgspec.msgpack.Decoder(Quota).decode
_decode_usage = msgspec.msgpack.Decoder(Usage).decode
_decode_twins = msgspec.msgpack.Decoder(tuple[int, ...]).decode


def bucket_quota_key(bucket: Bucket) -> bytes:
    """Return the row key of a bucket's quota."""
    return space_key(bucket.space, Kind.QUOTA) + b"b" + bucket.name.encode()


def account_quota_key(space: int, account: str) -> bytes:
    """Return the row key of an account's quota."""
    return space_key(space, Kind.QUOTA) + b"u" + account.encode()


def quota_keys(bucket: Bucket) -> tuple[bytes, bytes]:
    """Return the row keys of the two quotas that may apply to a bucket: its own, and its owner's."""
    return bucket_quota_key(bucket), account_quota_key(bucket.space, bucket.owner)


def quotas_of(rows: Reader, bucket: Bucket) -> list[tuple[bytes, Quota]]:
    """Return the row key and the value of each quota that applies to a bucket."""
    if not bucket.limited:
        return []
    return [(key, decode_quota(row)) for key in quota_keys(bucket) if (row := rows.get(key)) is not None]


def twin_row_key(bucket: Bucket, revision: int | None = None) -> bytes:
    """Return the key of the row that lists a version's twins, which are restored versions that share its content.

    Without a revision, return the key of the row with the total usage that the bucket's quotas do not count because of
    twins.
    """
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TWIN) + (b"" if revision is None else revision.to_bytes(8))


def revisions_sharing_content(rows: Reader, bucket: Bucket, revision: int) -> tuple[int, ...]:
    """Return the revisions of a version's twins: the other versions that share its content through a restore. Quotas
    count them all once."""
    row = rows.get(twin_row_key(bucket, revision))
    return () if row is None else _decode_twins(row)


def is_restore_free_of_quota(rows: Reader, level: int, bucket: Bucket, revision: int) -> bool:
    """Return whether a restored copy of a version would count only once with its source version against a quota, and so
    needs no free quota."""
    return level >= 4 and bucket.limited and len(revisions_sharing_content(rows, bucket, revision)) < QUOTA_TWINS_MAX


def removal_frees_quota(rows: Reader, bucket: Bucket, revision: int) -> bool:
    """Return whether removing the version with this revision lowers the quota usage."""
    return not must_preserve_version(bucket, revision) and not revisions_sharing_content(rows, bucket, revision)


def quota_refusal(rows: Reader, bucket: Bucket, size: int, objects: int) -> Failed | None:
    """Return the error QuotaExceeded if adding `size` bytes and `objects` objects would exceed a quota of the bucket,
    or None."""
    for _, quota in quotas_of(rows, bucket):
        for unit, more, used, limit in (
            ("bytes", size, quota.used.bytes, quota.limit.bytes),
            ("objects", objects, quota.used.objects, quota.limit.objects),
        ):
            if limit and more > 0 and used + more > limit:
                which = (
                    f"the quota of the bucket {bucket.name!r}" if quota.kind == "bucket" else OWNER_QUOTA_MESSAGE_PREFIX
                )
                figures = f"{used} are used, and the request adds {more}"
                if bucket.snapshot or bucket.history_ms:
                    figures += "; what snapshots and the history keep counts too"
                return refused("QuotaExceeded", f"{which} is {limit} {unit}; {figures}")
    return None


def unfinished_upload_bytes(rows: Reader, bucket: Bucket, quota: Quota) -> int:
    """Return how many bytes of a quota's usage belong to unfinished uploads. This is the usage that no version accounts
    for."""
    of_bucket = bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE)
    row = rows.get(of_bucket if quota.kind == "bucket" else owner_usage_key(bucket.space, bucket.owner))
    buckets = [bucket] if quota.kind == "bucket" else _buckets_with_preserved_data(rows, bucket.space, bucket.owner)
    kept = sum(_quota_usage_adjustment(rows, one).bytes for one in buckets)
    return quota.used.bytes - kept - (0 if row is None else _decode_usage(row).bytes)


def _quota_usage_adjustment(rows: Reader, bucket: Bucket) -> Usage:
    """Return the quota usage of a bucket's preserved versions, minus the usage of restored versions that are counted
    only once."""
    kept, shared = read_usage_total(rows, preserved_usage_key(bucket)), read_usage_total(rows, twin_row_key(bucket))
    return Usage(kept.bytes - shared.bytes, kept.objects - shared.objects)


def _buckets_with_preserved_data(rows: Reader, space: int, owner: str) -> list[Bucket]:
    keys, length = set[bytes](), len(bucket_key(space, 0))
    for kind in (Kind.TIMELINE, Kind.TWIN):
        start = space_key(space, kind)
        while (row := rows.first(start, prefix_range_end(space_key(space, kind)))) is not None:
            keys.add(kind_prefix(Kind.BUCKET) + row[0][1:length])
            start = prefix_range_end(row[0][:length])
    found = map(rows.get, keys)
    return [bucket for bucket in map(decode_bucket, filter(None, found)) if bucket.owner == owner]


def buckets_under_quota(rows: Reader, space: int, quota_key: bytes) -> list[Bucket]:
    """Return the buckets that the quota with this row key applies to. Reads all buckets."""
    start = space_key(space, Kind.BUCKET)
    buckets = (decode_bucket(row) for _, row in rows.scan(start, prefix_range_end(start)))
    return [bucket for bucket in buckets if quota_key in quota_keys(bucket)]


def iter_quota_usage(rows: Reader, bucket: Bucket) -> Iterator[Usage]:
    """Yield the items that add up to a bucket's quota usage: one for all its versions, and one for each unfinished
    upload and each part."""
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE))
    yield sum_usage((Usage() if row is None else _decode_usage(row), _quota_usage_adjustment(rows, bucket)))
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.UPLOAD)
    for upload_key, _ in rows.scan(start, prefix_range_end(start)):
        yield Usage()
        heads = upload_parts_prefix(bucket.space, upload_key[-UPLOAD_ID_BYTES:])
        yield from (Usage(decode_part_head(head).size) for _, head in rows.scan(heads, prefix_range_end(heads)))


def sum_usage(items: Iterable[Usage]) -> Usage:
    """Return the sum of usage values."""
    size = objects = 0
    for item in items:
        size, objects = size + item.bytes, objects + item.objects
    return Usage(size, objects)


def find_quota_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each quota whose stored usage is wrong, and for each bucket that is not marked as limited
    although it has a quota."""
    start = space_key(space, Kind.QUOTA)
    stored = {key: decode_quota(row) for key, row in rows.scan(start, prefix_range_end(start))}
    found = dict.fromkeys(stored, Usage())
    start = space_key(space, Kind.BUCKET)
    for _, row in rows.scan(start, prefix_range_end(start)):
        bucket = decode_bucket(row)
        for key in stored.keys() & quota_keys(bucket):
            found[key] = sum_usage((found[key], *iter_quota_usage(rows, bucket)))
            if not bucket.limited:
                yield f"the bucket {bucket.name!r} ignores the quota of {stored[key].kind} {stored[key].name!r}"
    for key, quota in stored.items():
        if quota.used != found[key]:
            yield f"the quota of {quota.kind} {quota.name!r} counts {quota.used}, but there is {found[key]}"
