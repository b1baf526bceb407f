"""The queries behind frequent requests, which an API process can also answer directly (`metaraft.direct`). Only reads
rows.

They are separate from `metaraft.query.dispatch`, whose imports would cost each API process 2 MiB.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from metaraft.protocol import queries
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.quotas import CheckQuota
from metaraft.protocol.results import Failed
from metaraft.query import (
    list_uploads,
    objects,
    quotas,
)
from metaraft.query.bucket_snapshots import (
    list_objects_in_past_state,
    list_versions_in_past_state,
)
from metaraft.query.buckets import bucket_usage, list_buckets
from metaraft.query.lifecycle import get_lifecycle
from metaraft.query.list_objects import list_objects
from metaraft.query.list_versions import list_versions
from metaraft.query.search import find_objects, find_objects_in_past_state
from metaraft.query.stripes import get_stripes
from metaraft.rows.bucket_snapshots.snapshots import find_snapshot_by_revision
from metaraft.rows.bucket_snapshots.view import BucketView, bucket_view_of_alias
from metaraft.rows.lookups import (
    find_bucket,
    has_pending_conversion,
)
from metaraft.rows.rewrites import find_rewrite_progress
from metaraft.rows.savings import read_compression_saving
from metaraft.rows.schema import (
    Reader,
    bucket_setting_key,
)
from metaraft.rows.thread_reader import ThreadReader

_SETTING_NAME_CHARACTERS_MAX = 255  # far longer than any valid setting name, but far below the size limit of a row key

type QueryFunction = Callable[[Reader, int, Any, int], QueryResult]
"""A function that answers a query. Its arguments are the rows, the space (metadata partition), the query and the
maximum number of rows to scan."""


def with_bucket_lookup(
    read: Callable[[Reader, Bucket, Any, int], QueryResult],
) -> QueryFunction:
    """Wrap a query function so that it receives the bucket that the query specifies. The wrapper returns NoSuchBucket
    if the bucket does not exist."""

    def read_in_bucket(rows: Reader, _space: int, query: Any, rows_max: int) -> QueryResult:
        bucket = find_bucket(rows, query.bucket)
        return bucket if isinstance(bucket, Failed) else read(rows, bucket, query, rows_max)

    return read_in_bucket


def with_bucket_or_alias_lookup(
    read: Callable[[Reader, Bucket, Any, int], QueryResult],
    read_past: Callable[[BucketView, Any, int], QueryResult] | None = None,
) -> QueryFunction:
    """Wrap a query function like `with_bucket_lookup`, but also accept a snapshot alias as the bucket name. An alias is
    answered by `read_past`, or by `read` on the bucket's current state if `read_past` is None.

    A name is resolved as an alias only if no bucket has it, so aliases cost reads of the current state nothing. It is
    resolved again in each query.
    """

    def read_in_bucket(rows: Reader, space: int, query: Any, rows_max: int) -> QueryResult:
        bucket = find_bucket(rows, query.bucket)
        if not isinstance(bucket, Failed):
            return read(rows, bucket, query, rows_max)
        view = bucket_view_of_alias(rows, space, query.bucket)
        if isinstance(view, Failed):
            return view
        return read(rows, view.bucket, query, rows_max) if read_past is None else read_past(view, query, rows_max)

    return read_in_bucket


def _empty_upload_listing(view: BucketView, _query: queries.uploads.ListUploads, _rows_max: int) -> QueryResult:
    return queries.uploads.UploadsFound(view.bucket, (), (), None)


def _with_adaptive_page_size(read: QueryFunction) -> QueryFunction:
    """Wrap a listing function so that it returns a shorter page when the drive is slow."""

    def read_page(rows: Reader, space: int, query: Any, rows_max: int) -> QueryResult:
        page = partial(read, rows, space, query)
        return rows.read_listing_page(page, rows_max) if isinstance(rows, ThreadReader) else page(rows_max)

    return read_page


def _get_bucket(rows: Reader, space: int, query: queries.buckets.GetBucket, _rows_max: int) -> QueryResult:
    bucket = find_bucket(rows, query.name)
    if isinstance(bucket, Failed):
        view = bucket_view_of_alias(rows, space, query.name)
        if isinstance(view, Failed):
            return view
        snapshot = find_snapshot_by_revision(rows, view.bucket, view.revision)
        usage = bucket_usage(rows, view.bucket) if isinstance(snapshot, Failed) else snapshot.usage
        return queries.buckets.BucketFound(view.bucket, usage)
    converting, rewriting = has_pending_conversion(rows, bucket), find_rewrite_progress(rows, bucket)
    saved_bytes = read_compression_saving(rows, bucket.space, bucket.bucket_id)
    return queries.buckets.BucketFound(bucket, bucket_usage(rows, bucket), converting, rewriting, saved_bytes)


def _get_bucket_setting(
    rows: Reader, bucket: Bucket, query: queries.buckets.GetBucketSetting, _rows_max: int
) -> QueryResult:
    value = None
    if 0 < len(query.name) <= _SETTING_NAME_CHARACTERS_MAX:
        value = rows.get(bucket_setting_key(bucket.space, bucket.bucket_id, query.name))
    return queries.buckets.BucketSettingFound(bucket, value)


FREQUENT_QUERY_FUNCTIONS: dict[type[Any], QueryFunction] = {
    queries.buckets.GetBucket: _get_bucket,
    queries.buckets.GetBucketSetting: with_bucket_or_alias_lookup(_get_bucket_setting),
    queries.buckets.ListBuckets: list_buckets,
    queries.lifecycle.GetLifecycle: with_bucket_or_alias_lookup(get_lifecycle),
    queries.objects.GetObject: objects.get_object,
    queries.objects.GetParts: objects.get_parts,
    queries.chunks.GetHolders: objects.get_chunk_holders,
    queries.stripes.GetStripes: get_stripes,
    queries.objects.ListObjects: _with_adaptive_page_size(
        with_bucket_or_alias_lookup(list_objects, list_objects_in_past_state)
    ),
    queries.objects.ListVersions: _with_adaptive_page_size(
        with_bucket_or_alias_lookup(list_versions, list_versions_in_past_state)
    ),
    queries.objects.FindObjects: _with_adaptive_page_size(
        with_bucket_or_alias_lookup(find_objects, find_objects_in_past_state)
    ),
    queries.uploads.GetUpload: with_bucket_lookup(list_uploads.get_upload),
    queries.uploads.ListParts: with_bucket_lookup(list_uploads.list_parts),
    queries.uploads.ListUploads: with_bucket_or_alias_lookup(list_uploads.list_uploads, _empty_upload_listing),
    CheckQuota: with_bucket_lookup(quotas.check_quota),
}
