"""Answers the queries on multipart uploads in progress: one upload and its parts, a bucket's uploads, and the old
uploads of all buckets. Only reads rows."""

from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket, ChunkRef, PartHead, Upload
from metaraft.protocol.queries.uploads import (
    GetUpload,
    ListParts,
    ListStaleUploads,
    ListUploads,
    PartsListed,
    StaleUploadsFound,
    UploadFound,
    UploadsFound,
)
from metaraft.protocol.results import Failed, refused
from metaraft.query.key_ranges import (
    PAGE_BYTES_MAX,
    row_range_after_marker,
    scan_prefix_after_cursor,
    scan_with_common_prefixes,
)
from metaraft.rows.lookups import (
    decode_bucket,
    decode_part_chunks,
    decode_part_head,
    decode_upload,
    no_such_upload_error,
    read_cluster_state,
)
from metaraft.rows.schema import (
    UPLOAD_ID_BYTES,
    Kind,
    Reader,
    bucket_key,
    invalid_object_key_reason,
    part_key,
    prefix_range_end,
    space_key,
    upload_key,
    upload_parts_prefix,
)

_HEAD_BYTES = len(bucket_key(0, 0, Kind.UPLOAD))
_SPACE_BYTES = len(space_key(0, Kind.UPLOAD))
_TAIL_BYTES = 1 + UPLOAD_ID_BYTES
_CURSOR_BYTES_MAX = _HEAD_BYTES - _SPACE_BYTES + KEY_BYTES_MAX + _TAIL_BYTES
_NUMBER_MAX = (1 << 16) - 1

_REFERENCES_MAX = 4096
"""The number of chunk references after which a page of parts ends (about 200 KiB)."""


def get_upload(rows: Reader, bucket: Bucket, query: GetUpload, _rows_max: int) -> UploadFound | Failed:
    """Return the multipart upload with the query's key and upload id."""
    upload = _find_upload(rows, bucket, query.key, query.upload_id)
    return no_such_upload_error(query.upload_id) if upload is None else UploadFound(bucket, upload)


def _find_upload(rows: Reader, bucket: Bucket, key: str, upload_id: bytes) -> Upload | None:
    encoded = key.encode()
    if len(upload_id) != UPLOAD_ID_BYTES or invalid_object_key_reason(key, encoded) is not None:
        return None
    row = rows.get(upload_key(bucket.space, bucket.bucket_id, encoded, upload_id))
    return None if row is None else decode_upload(row)


def list_parts(rows: Reader, bucket: Bucket, query: ListParts, rows_max: int) -> PartsListed | Failed:
    """Return one page of an upload's parts."""
    upload = _find_upload(rows, bucket, query.key, query.upload_id)
    if upload is None:
        return no_such_upload_error(query.upload_id)
    limit = min(query.limit, LIST_LIMIT_MAX, rows_max)
    parts: list[PartHead] = []
    if limit < 1 or query.after >= _NUMBER_MAX:
        return PartsListed(bucket, upload, (), more=False)
    chunks: dict[int, tuple[ChunkRef, ...]] = {}
    references = 0
    start = part_key(bucket.space, query.upload_id, max(query.after, 0) + 1)
    for _, value in rows.scan(start, prefix_range_end(upload_parts_prefix(bucket.space, query.upload_id))):
        if len(parts) == limit or references >= _REFERENCES_MAX:
            return PartsListed(bucket, upload, tuple(parts), more=True, chunks=chunks)
        parts.append(head := decode_part_head(value))
        if head.seal and not all(checksum.value for checksum in head.checksums.values()):
            row = rows.get(part_key(bucket.space, query.upload_id, head.number, Kind.PART_CHUNKS))
            assert row is not None, "every part must have a row of chunk references, even if it is empty"
            chunks[head.number] = decode_part_chunks(row)
            references += head.references
    return PartsListed(bucket, upload, tuple(parts), more=False, chunks=chunks)


def list_uploads(rows: Reader, bucket: Bucket, query: ListUploads, rows_max: int) -> UploadsFound:
    """Return one page of a bucket's multipart uploads. Each row read yields one upload or one common prefix."""
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.UPLOAD)
    prefix, delimiter = query.prefix.encode(), query.delimiter.encode()
    marker = query.after_key.encode()
    after_upload = base + marker + b"\x00" + query.after_id[:UPLOAD_ID_BYTES] + b"\x00"
    span = row_range_after_marker(base, prefix, delimiter, marker, (lambda: after_upload) if query.after_id else None)
    limit = min(query.limit, LIST_LIMIT_MAX, rows_max)
    if span is None or limit < 1:
        return UploadsFound(bucket, (), (), None)
    uploads: list[Upload] = []
    prefixes: list[str] = []
    bytes_left = PAGE_BYTES_MAX
    after = ("", b"")
    for _, _, value, group in scan_with_common_prefixes(rows, span, base, _TAIL_BYTES, prefix, delimiter):
        if len(uploads) + len(prefixes) == limit or bytes_left <= 0:
            return UploadsFound(bucket, tuple(uploads), tuple(prefixes), after)
        if group is not None:
            prefixes.append(group.decode())
            after = (prefixes[-1], b"")
            continue
        upload = decode_upload(value)
        uploads.append(upload)
        after = (upload.key, upload.upload_id)
        bytes_left -= len(value)
    return UploadsFound(bucket, tuple(uploads), tuple(prefixes), None)


def list_stale_uploads(rows: Reader, space: int, query: ListStaleUploads, rows_max: int) -> StaleUploadsFound | Failed:
    """Return one page of the uploads in all buckets that were created before the query's time, in row order."""
    if len(query.cursor) > _CURSOR_BYTES_MAX:
        return refused("BadQuery", "the cursor is invalid; use the cursor of the previous page")
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    found: list[tuple[str, str, bytes]] = []
    last, state = b"", read_cluster_state(rows)
    for rows_read, (row_key, value) in enumerate(
        scan_prefix_after_cursor(rows, space_key(space, Kind.UPLOAD), query.cursor)
    ):
        if rows_read == rows_max or len(found) == limit:
            return StaleUploadsFound(tuple(found), last[_SPACE_BYTES:])
        last = row_key
        upload = decode_upload(value)
        if state.expiry_time_of(upload.created_ms) < query.made_before_ms:
            found.append((_bucket_name(rows, row_key, space), upload.key, upload.upload_id))
    return StaleUploadsFound(tuple(found), None)


def _bucket_name(rows: Reader, row_key: bytes, space: int) -> str:
    row = rows.get(bucket_key(space, int.from_bytes(row_key[_SPACE_BYTES:_HEAD_BYTES], "big")))
    assert row is not None, "an upload must belong to an existing bucket"
    return decode_bucket(row).name
