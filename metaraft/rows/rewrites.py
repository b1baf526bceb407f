"""The row keys and lookups of the rewrite queue, which `metaraft.state.rewrites` writes. Only reads rows."""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.model import Assembled, Body, Bucket, Part, PartHead, Parts
from metaraft.protocol.rewrites import Queued, RewriteProgress
from metaraft.rows.bucket_snapshots.versions import stored_version
from metaraft.rows.lookups import decode_part_head
from metaraft.rows.schema import (
    REVISION_MAX,
    Kind,
    Reader,
    bucket_key,
    invalid_key,
    part_key,
    prefix,
    version_key,
    versions_key,
)

_REWRITE = prefix(Kind.REWRITE)

decode_queued = msgspec.msgpack.Decoder(Queued).decode
decode_progress = msgspec.msgpack.Decoder(RewriteProgress).decode


def queued_key(version_row: bytes) -> bytes:
    """Return the key of a version's entry in the rewrite queue.

    The key is the same for a live and a preserved version, so a version stays queued when it is preserved for a
    snapshot.
    """
    return _REWRITE + version_row[1:]


def find_version(rows: Reader, bucket: Bucket, key: str, revision: int) -> tuple[bytes, bytes] | None:
    """Return the row of the live or preserved version with this key and revision, or None."""
    if invalid_key(key, key.encode()) is not None or not 0 < revision <= REVISION_MAX:
        return None
    return stored_version(rows, version_key(versions_key(bucket.space, bucket.bucket_id, key.encode()), revision))


def find_queued(rows: Reader, version_row: bytes) -> Queued | None:
    """Return a version's entry in the rewrite queue, or None if it is not queued."""
    row = rows.get(queued_key(version_row))
    return None if row is None else decode_queued(row)


def progress_key(bucket: Bucket) -> bytes:
    return bucket_key(bucket.space, bucket.bucket_id, Kind.REWRITE_PROGRESS)


def find_progress(rows: Reader, bucket: Bucket) -> RewriteProgress | None:
    """Return the totals of a bucket's rewrite queue, or None if the bucket has no such row."""
    row = rows.get(progress_key(bucket))
    return None if row is None else decode_progress(row)


def heads_of(rows: Reader, space: int, body: Body) -> Iterator[Part | PartHead]:
    """Yield the parts of an object's body in order. For a multipart upload, yield only the part heads, without reading
    the chunk references."""
    if isinstance(body, Parts):
        yield from body.parts
    elif isinstance(body, Assembled):
        for number, _ in body.parts:
            row = rows.get(part_key(space, body.upload_id, number))
            assert row is not None, "a completed object has its parts"
            yield decode_part_head(row)
