"""Finds the QUOTA rows, decides whether a change fits, and measures what they count. Pure reads."""

from collections.abc import Iterable, Iterator

import msgspec

from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.quotas import OWNERS_QUOTA, TWINS_MAX, Quota
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.versions import is_covered, preserved_usage, preserved_usage_key
from metaraft.rows.lookups import decode_bucket, decode_part_head
from metaraft.rows.schema import (
    UPLOAD_ID_BYTES,
    Kind,
    Reader,
    bucket_key,
    owner_key,
    parts_key,
    prefix,
    space_key,
    successor,
)

decode_quota = msgspec.msgpack.Decoder(Quota).decode
_decode_usage = msgspec.msgpack.Decoder(Usage).decode
_decode_twins = msgspec.msgpack.Decoder(tuple[int, ...]).decode


def bucket_quota_key(bucket: Bucket) -> bytes:
    """Key of the QUOTA row of a bucket."""
    return space_key(bucket.space, Kind.QUOTA) + b"b" + bucket.name.encode()


def account_quota_key(space: int, account: str) -> bytes:
    """Key of the QUOTA row of an account."""
    return space_key(space, Kind.QUOTA) + b"u" + account.encode()


def quota_keys(bucket: Bucket) -> tuple[bytes, bytes]:
    """Keys of the QUOTA rows that may apply to a bucket."""
    return bucket_quota_key(bucket), account_quota_key(bucket.space, bucket.owner)


def quotas_of(rows: Reader, bucket: Bucket) -> list[tuple[bytes, Quota]]:
    """The quotas that apply to a bucket, with the keys of their rows."""
    if not bucket.limited:
        return []
    return [(key, decode_quota(row)) for key in quota_keys(bucket) if (row := rows.get(key)) is not None]


def twin_key(bucket: Bucket, revision: int | None = None) -> bytes:
    """Key of the TWIN row of a version, or of the row with the usage that the bucket's twins do not count."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.TWIN) + (b"" if revision is None else revision.to_bytes(8))


def twins_of(rows: Reader, bucket: Bucket, revision: int) -> tuple[int, ...]:
    """The revisions of the other versions that count together with this one."""
    row = rows.get(twin_key(bucket, revision))
    return () if row is None else _decode_twins(row)


def restores_as_twin(rows: Reader, level: int, bucket: Bucket, revision: int) -> bool:
    """Whether the restore of a version needs no room."""
    return level >= 4 and bucket.limited and len(twins_of(rows, bucket, revision)) < TWINS_MAX


def frees_room(rows: Reader, bucket: Bucket, revision: int) -> bool:
    """Whether the quotas count less once the version with this revision has ended."""
    return not is_covered(bucket, revision) and not twins_of(rows, bucket, revision)


def over_quota(rows: Reader, bucket: Bucket, size: int, objects: int) -> Failed | None:
    """The refusal QuotaExceeded if a net change of this many bytes and objects does not fit, or None."""
    for _, quota in quotas_of(rows, bucket):
        for unit, more, used, limit in (
            ("bytes", size, quota.used.bytes, quota.limit.bytes),
            ("objects", objects, quota.used.objects, quota.limit.objects),
        ):
            if limit and more > 0 and used + more > limit:
                which = f"the quota of the bucket {bucket.name!r}" if quota.kind == "bucket" else OWNERS_QUOTA
                figures = f"{used} are used, and the request adds {more}"
                if bucket.snapshot or bucket.history_ms:
                    figures += "; what snapshots and the history keep counts too"
                return refused("QuotaExceeded", f"{which} is {limit} {unit}; {figures}")
    return None


def upload_bytes(rows: Reader, bucket: Bucket, quota: Quota) -> int:
    """The bytes of unfinished uploads that count against one of a bucket's quotas: all that are not in versions."""
    of_bucket = bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE)
    row = rows.get(of_bucket if quota.kind == "bucket" else owner_key(bucket.space, bucket.owner))
    buckets = [bucket] if quota.kind == "bucket" else _with_preserved(rows, bucket.space, bucket.owner)
    kept = sum(_beside_versions(rows, one).bytes for one in buckets)
    return quota.used.bytes - kept - (0 if row is None else _decode_usage(row).bytes)


def _beside_versions(rows: Reader, bucket: Bucket) -> Usage:
    """What a bucket counts for its preserved versions, less what its twins do not count."""
    kept, shared = preserved_usage(rows, preserved_usage_key(bucket)), preserved_usage(rows, twin_key(bucket))
    return Usage(kept.bytes - shared.bytes, kept.objects - shared.objects)


def _with_preserved(rows: Reader, space: int, owner: str) -> list[Bucket]:
    keys, length = set[bytes](), len(bucket_key(space, 0))
    for kind in (Kind.TIMELINE, Kind.TWIN):
        start = space_key(space, kind)
        while (row := rows.first(start, successor(space_key(space, kind)))) is not None:
            keys.add(prefix(Kind.BUCKET) + row[0][1:length])
            start = successor(row[0][:length])
    found = map(rows.get, keys)
    return [bucket for bucket in map(decode_bucket, filter(None, found)) if bucket.owner == owner]


def buckets_under(rows: Reader, space: int, quota_key: bytes) -> list[Bucket]:
    """The buckets to which a QUOTA row applies. Reads all buckets."""
    start = space_key(space, Kind.BUCKET)
    buckets = (decode_bucket(row) for _, row in rows.scan(start, successor(start)))
    return [bucket for bucket in buckets if quota_key in quota_keys(bucket)]


def counted(rows: Reader, bucket: Bucket) -> Iterator[Usage]:
    """What a bucket counts against a quota, with one item for its versions and one for each additional row."""
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE))
    yield total((Usage() if row is None else _decode_usage(row), _beside_versions(rows, bucket)))
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.UPLOAD)
    for upload_key, _ in rows.scan(start, successor(start)):
        yield Usage()
        heads = parts_key(bucket.space, upload_key[-UPLOAD_ID_BYTES:])
        yield from (Usage(decode_part_head(head).size) for _, head in rows.scan(heads, successor(heads)))


def total(items: Iterable[Usage]) -> Usage:
    """The sum."""
    size = objects = 0
    for item in items:
        size, objects = size + item.bytes, objects + item.objects
    return Usage(size, objects)


def wrong_quotas(rows: Reader, space: int) -> Iterator[str]:
    """Describe each quota whose count differs from what its buckets have, or which one of its buckets escapes."""
    start = space_key(space, Kind.QUOTA)
    stored = {key: decode_quota(row) for key, row in rows.scan(start, successor(start))}
    found = dict.fromkeys(stored, Usage())
    start = space_key(space, Kind.BUCKET)
    for _, row in rows.scan(start, successor(start)):
        bucket = decode_bucket(row)
        for key in stored.keys() & quota_keys(bucket):
            found[key] = total((found[key], *counted(rows, bucket)))
            if not bucket.limited:
                yield f"the bucket {bucket.name!r} ignores the quota of {stored[key].kind} {stored[key].name!r}"
    for key, quota in stored.items():
        if quota.used != found[key]:
            yield f"the quota of {quota.kind} {quota.name!r} counts {quota.used}, but there is {found[key]}"
