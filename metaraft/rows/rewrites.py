"""The row keys and lookups of the rewrite queue, which `metaraft.state.rewrites` writes. Only reads rows."""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.model import AssembledBody, Body, Bucket, Part, PartHead, Parts
from metaraft.protocol.rewrites import QueuedRewrite, RewriteProgress
from metaraft.rows.bucket_snapshots.versions import find_live_or_preserved_row
from metaraft.rows.lookups import decode_part_head
from metaraft.rows.schema import (
    REVISION_MAX,
    Kind,
    Reader,
    bucket_key,
    invalid_object_key_reason,
    kind_prefix,
    part_key,
    version_key,
    versions_prefix,
)

_REWRITE = kind_prefix(Kind.REWRITE)

decode_queued = msgspec.msgpack.Decoder(QueuedRewrite).decode
decode_progress = msgspec.msgpack.Decoder(RewriteProgress).decode


def rewrite_queue_key(version_row: bytes) -> bytes:
    """Return the key of a version's entry in the rewrite queue.

    The key is the same for a live and a preserved version, so a version stays queued when it is preserved for a
    snapshot.
    """
    return _REWRITE + version_row[1:]


def find_version(rows: Reader, bucket: Bucket, key: str, revision: int) -> tuple[bytes, bytes] | None:
    """Return the row of the live or preserved version with this key and revision, or None."""
    if invalid_object_key_reason(key, key.encode()) is not None or not 0 < revision <= REVISION_MAX:
        return None
    return find_live_or_preserved_row(
        rows, version_key(versions_prefix(bucket.space, bucket.bucket_id, key.encode()), revision)
    )


def find_rewrite_queue_entry(rows: Reader, version_row: bytes) -> QueuedRewrite | None:
    """Return a version's entry in the rewrite queue, or None if it is not queued."""
    row = rows.get(rewrite_queue_key(version_row))
    return None if row is None else decode_queued(row)


def rewrite_progress_key(bucket: Bucket) -> bytes:
    return bucket_key(bucket.space, bucket.bucket_id, Kind.REWRITE_PROGRESS)


def find_rewrite_progress(rows: Reader, bucket: Bucket) -> RewriteProgress | None:
    """Return the totals of a bucket's rewrite queue, or None if the bucket has no such row."""
    row = rows.get(rewrite_progress_key(bucket))
    return None if row is None else decode_progress(row)


def iter_parts_metadata(rows: Reader, space: int, body: Body) -> Iterator[Part | PartHead]:
    """Yield the parts of an object's body in order. For a multipart upload, yield only each part's size, ETag and
    checksums (`PartHead`), without reading the chunk references."""
    if isinstance(body, Parts):
        yield from body.parts
    elif isinstance(body, AssembledBody):
        for number, _ in body.parts:
            row = rows.get(part_key(space, body.upload_id, number))
            assert row is not None, "a completed object has its parts"
            yield decode_part_head(row)
