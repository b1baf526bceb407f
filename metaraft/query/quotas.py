"""Answers the queries on quotas. Only reads rows."""

from itertools import islice

from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket, VersionSelector
from metaraft.protocol.queries.quotas import CheckQuota, GetQuotas, ListQuotas, QuotasFound
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import scan_prefix_after_cursor
from metaraft.query.list_objects import decode_version_head
from metaraft.query.objects import newest_version_row, selected_version_row
from metaraft.rows.lookups import decode_part_head
from metaraft.rows.quotas import decode_quota, quota_refusal, quotas_of, removal_frees_quota, unfinished_upload_bytes
from metaraft.rows.schema import UPLOAD_ID_BYTES, Kind, Reader, invalid_object_key_reason, part_key, space_key


def get_quotas(rows: Reader, bucket: Bucket, _query: GetQuotas, _rows_max: int) -> QuotasFound:
    """Return the quotas that apply to a bucket, with the bytes that unfinished uploads use in each."""
    quotas = tuple(quota for _, quota in quotas_of(rows, bucket))
    return QuotasFound(quotas, upload_bytes=tuple(unfinished_upload_bytes(rows, bucket, quota) for quota in quotas))


def list_quotas(rows: Reader, space: int, query: ListQuotas, rows_max: int) -> QuotasFound | Failed:
    """Return one page of all quotas. Bucket quotas come first, sorted by name."""
    if len(query.cursor) > KEY_BYTES_MAX:
        return refused("BadQuery", "the cursor is invalid; use the cursor of the previous page")
    start, limit = space_key(space, Kind.QUOTA), min(rows_max, LIST_LIMIT_MAX)
    found = list(islice(scan_prefix_after_cursor(rows, start, query.cursor), limit))
    cursor = found[-1][0][len(start) :] if len(found) == limit else None
    return QuotasFound(tuple(decode_quota(row) for _, row in found), cursor)


def check_quota(rows: Reader, bucket: Bucket, query: CheckQuota, _rows_max: int) -> QuotasFound | Failed:
    """Return QuotaExceeded if the state machine would currently refuse the write for exceeding a quota, and an empty
    result otherwise."""
    if query.part is None:
        replaced = _replaced_object_size(rows, bucket, query)
        change = (query.size, 1) if replaced is None else (query.size - replaced, 0)
    else:
        upload_id, number = query.part
        is_valid = len(upload_id) == UPLOAD_ID_BYTES and 0 < number < 1 << 16
        head = rows.get(part_key(bucket.space, upload_id, number)) if is_valid else None
        change = (query.size - (0 if head is None else decode_part_head(head).size), 0)
    return quota_refusal(rows, bucket, *change) or QuotasFound(())


def _replaced_object_size(rows: Reader, bucket: Bucket, query: CheckQuota) -> int | None:
    """Return the size of the existing object that the write would replace, or that it would write again, or None if
    there is no such object."""
    key = query.key.encode()
    newest = None if invalid_object_key_reason(query.key, key) else newest_version_row(rows, bucket, key)
    if newest is None:
        return None
    if query.may_repeat and _object_size(newest[1]) == query.size:
        return query.size
    null = (
        None
        if bucket.versioning == "enabled"
        else selected_version_row(rows, bucket, key, VersionSelector(None), newest)
    )
    return (
        _object_size(null[1])
        if null and removal_frees_quota(rows, bucket, decode_version_head(null[1]).revision)
        else None
    )


def _object_size(row: bytes) -> int | None:
    head = decode_version_head(row)
    return head.size if head.etag else None  # a delete marker has no ETag
