"""Lists a page of the buckets, with their usage and their settings if the query asks for them. Pure reads."""

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import BucketsFound, ListBuckets
from metaraft.query.frequent import usage_of
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.lookups import BUCKET_NAME_CHARACTERS_MAX, decode_bucket, decode_name, rows_below
from metaraft.rows.schema import Reader, bucket_key, name_key, setting_key, successor


def list_buckets(rows: Reader, _space: int, query: ListBuckets, rows_max: int) -> BucketsFound:
    """The page that `query` requests, from the rows of at most `rows_max` buckets."""
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    if len(query.prefix) > BUCKET_NAME_CHARACTERS_MAX:
        return BucketsFound((), more=False)
    begin = name_key(query.prefix)
    after = query.after.partition("\x00")[0][:BUCKET_NAME_CHARACTERS_MAX]
    start = max(begin, name_key(after) + b"\x00") if after else begin
    buckets: list[Bucket] = []
    settings: list[dict[str, bytes]] = []
    last, bytes_left, more = "", PAGE_BYTES_MAX, True
    for rows_read, (_, value) in enumerate(rows.scan(start, successor(begin))):
        if rows_read == rows_max or bytes_left <= 0:
            break
        name = decode_name(value)
        row = rows.get(bucket_key(name.space, name.bucket_id))
        assert row is not None, "a NAME row names a bucket that exists"
        bucket = decode_bucket(row)
        if query.owner is None or bucket.owner == query.owner:
            if len(buckets) == limit:
                break
            buckets.append(bucket)
            if query.settings:
                settings.append(found := _settings(rows, bucket, query.settings))
                bytes_left -= sum(map(len, found.values()))
        last = bucket.name
    else:
        more = False
    usages = tuple([usage_of(rows, bucket) for bucket in buckets]) if query.with_usage else ()
    return BucketsFound(tuple(buckets), more, last if more else None, usages, tuple(settings))


def _settings(rows: Reader, bucket: Bucket, names: tuple[str, ...]) -> dict[str, bytes]:
    """One seek finds that a bucket has no settings, as most buckets do."""
    begin = setting_key(bucket.space, bucket.bucket_id, "")
    return {name: value for key, value in rows_below(rows, begin) if (name := key[len(begin) :].decode()) in names}
