"""Lists a page of the buckets, with their usage and their settings if the query requests them. Only reads rows."""

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.queries.buckets import BucketsFound, ListBuckets
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.lookups import BUCKET_NAME_CHARACTERS_MAX, decode_bucket, decode_name, decode_usage, rows_with_prefix
from metaraft.rows.schema import (
    Kind,
    Reader,
    bucket_key,
    bucket_name_key,
    bucket_setting_key,
    kind_prefix,
    prefix_range_end,
)


def list_buckets(rows: Reader, _space: int, query: ListBuckets, rows_max: int) -> BucketsFound:
    """Return one page of buckets, reading the rows of at most `rows_max` buckets."""
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    if len(query.prefix) > BUCKET_NAME_CHARACTERS_MAX:
        return BucketsFound((), more=False)
    begin = bucket_name_key(query.prefix)
    after = query.after.partition("\x00")[0][:BUCKET_NAME_CHARACTERS_MAX]
    start = max(begin, bucket_name_key(after) + b"\x00") if after else begin
    buckets: list[Bucket] = []
    last, more = "", True
    for rows_read, (_, value) in enumerate(rows.scan(start, prefix_range_end(begin))):
        if rows_read == rows_max:
            break
        name = decode_name(value)
        row = rows.get(bucket_key(name.space, name.bucket_id))
        assert row is not None, "a bucket name row must refer to an existing bucket"
        bucket = decode_bucket(row)
        if query.owner is None or bucket.owner == query.owner:
            if len(buckets) == limit:
                break
            buckets.append(bucket)
        last = bucket.name
    else:
        more = False
    settings: tuple[dict[str, bytes], ...] = ()
    if query.settings:
        while (found := _read_bucket_settings(rows, buckets, query.settings)) is None:
            del buckets[max(1, len(buckets) // 2) :]
            more, last = True, buckets[-1].name
        settings = found
    usages = tuple([bucket_usage(rows, bucket) for bucket in buckets]) if query.with_usage else ()
    return BucketsFound(tuple(buckets), more, last if more else None, usages, settings)


def bucket_usage(rows: Reader, bucket: Bucket) -> Usage:
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE))
    return Usage() if row is None else decode_usage(row)


def _read_bucket_settings(
    rows: Reader, buckets: list[Bucket], names: tuple[str, ...]
) -> tuple[dict[str, bytes], ...] | None:
    """Return the requested settings of each bucket, or None if they are too large for one page.

    Most buckets have no settings. The buckets are therefore visited in row order, so that one seek skips all
    consecutive buckets without settings.
    """
    begins = [bucket_setting_key(bucket.space, bucket.bucket_id, "") for bucket in buckets]
    found: dict[bytes, dict[str, bytes]] = {}
    size, stop, next_key = 0, prefix_range_end(kind_prefix(Kind.SETTING)), b""
    for begin in sorted(begins):
        if next_key < begin:
            next_key = row[0] if (row := rows.first(begin, stop)) else stop
        if next_key.startswith(begin):
            stored = ((key[len(begin) :].decode(), value) for key, value in rows_with_prefix(rows, begin))
            found[begin] = {name: value for name, value in stored if name in names}
            if (size := size + sum(map(len, found[begin].values()))) > PAGE_BYTES_MAX and len(buckets) > 1:
                return None
    return tuple([found.get(begin, {}) for begin in begins])
