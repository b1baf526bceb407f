"""Keys and lookups of the rows that `metaraft.state.rewrites` writes. Pure reads."""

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
    """Key of the REWRITE row for the key of a VERSION row or a PAST row. So an ended version stays queued."""
    return _REWRITE + version_row[1:]


def find_version(rows: Reader, bucket: Bucket, key: str, revision: int) -> tuple[bytes, bytes] | None:
    """The VERSION row or PAST row of the version that a command or a query of a rewrite names."""
    if invalid_key(key, key.encode()) is not None or not 0 < revision <= REVISION_MAX:
        return None
    return stored_version(rows, version_key(versions_key(bucket.space, bucket.bucket_id, key.encode()), revision))


def find_queued(rows: Reader, version_row: bytes) -> Queued | None:
    """The REWRITE row of a version."""
    row = rows.get(queued_key(version_row))
    return None if row is None else decode_queued(row)


def progress_key(bucket: Bucket) -> bytes:
    return bucket_key(bucket.space, bucket.bucket_id, Kind.REWRITE_PROGRESS)


def find_progress(rows: Reader, bucket: Bucket) -> RewriteProgress | None:
    """None if no version of the bucket was ever queued."""
    row = rows.get(progress_key(bucket))
    return None if row is None else decode_progress(row)


def heads_of(rows: Reader, space: int, body: Body) -> Iterator[Part | PartHead]:
    """The parts of a body in order, without reading rows of references."""
    if isinstance(body, Parts):
        yield from body.parts
    elif isinstance(body, Assembled):
        for number, _ in body.parts:
            row = rows.get(part_key(space, body.upload_id, number))
            assert row is not None, "a completed object has its parts"
            yield decode_part_head(row)
