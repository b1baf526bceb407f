"""Applies the commands that upload a part of a multipart upload, or copy a part from a version. Does no I/O.

Rules:
* A command checks everything before it writes the first row.
* A part has two rows: one for its **head** (size, ETag and checksums) and one for its chunk references. So completing
  an upload need not read the references.
* Each change of an upload's parts increments the upload's generation. A replaced part goes to a trash row.
* All references of a part have the same scheme. Copying a range with two schemes is refused; the client must upload the
  bytes instead. The same holds for a range of which only some parts are compressed.
"""

from collections.abc import Iterator
from itertools import islice

import msgspec

from metaraft.protocol.commands.uploads import CopyPart, PutPart
from metaraft.protocol.model import (
    AssembledBody,
    Body,
    Bucket,
    ChunkRef,
    DeleteMarker,
    Inline,
    Part,
    PartHead,
    Parts,
    Scheme,
    Upload,
)
from metaraft.protocol.results import Failed, PartDone, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_part_head, find_part
from metaraft.rows.quotas import quota_refusal
from metaraft.rows.schema import (
    UPLOAD_ID_BYTES,
    Kind,
    TrashRow,
    bucket_key,
    invalid_object_key_reason,
    part_key,
    prefix_range_end,
    upload_key,
    upload_parts_prefix,
)
from metaraft.state.counters import Counters, no_such_bucket
from metaraft.state.objects import check_copy_source_unchanged, invalid_part_reason
from metaraft.state.references import (
    ChunkChange,
    check_shared_chunks_durable,
    plan_copied_chunk_references,
    plan_new_chunk_references,
    write_chunk_references,
)
from metaraft.state.trash import write_trash_row
from metaraft.state.versions import find_copy_source

PART_NUMBER_MAX = 10_000
"""The highest part number of a multipart upload. Source: 'Amazon S3 multipart upload limits'."""

PART_REFERENCES_MAX = 4096
"""The maximum number of chunk references in one part. The limit bounds the size of a row and the time to apply a
command. A part of 5 GiB has 640 references, or twice as many if it is copied from parts that do not end at chunk
boundaries."""

_decode_upload = msgspec.msgpack.Decoder(Upload).decode


class OpenUpload(msgspec.Struct, frozen=True):
    """An upload in progress, with its bucket and the key of its row."""

    bucket: Bucket
    row_key: bytes
    upload: Upload


def find_upload(counters: Counters, bucket: Bucket, key: str, upload_id: bytes) -> OpenUpload | Failed:
    """Return the multipart upload in progress with this key and id, or the error NoSuchUpload if there is none."""
    encoded = key.encode()
    if invalid_object_key_reason(key, encoded) is None and len(upload_id) == UPLOAD_ID_BYTES:
        row_key = upload_key(bucket.space, bucket.bucket_id, encoded, upload_id)
        row = counters.rows.get(row_key)
        if row is not None:
            return OpenUpload(bucket, row_key, _decode_upload(row))
    return refused("NoSuchUpload", f"no upload of {key!r} with the id {upload_id[:UPLOAD_ID_BYTES].hex()} is under way")


def list_open_uploads(counters: Counters, bucket: Bucket, limit: int) -> list[OpenUpload]:
    """Return up to `limit` of the multipart uploads that are in progress in a bucket."""
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.UPLOAD)
    rows = islice(counters.rows.scan(start, prefix_range_end(start)), limit)
    return [OpenUpload(bucket, row_key, _decode_upload(row)) for row_key, row in rows]


def read_parts_metadata(counters: Counters, space: int, upload_id: bytes) -> dict[int, PartHead]:
    """Return the size, ETag and checksums of each part of an upload, without the chunk references, by ascending part
    number."""
    heads = upload_parts_prefix(space, upload_id)
    parts = (decode_part_head(value) for _, value in counters.rows.scan(heads, prefix_range_end(heads)))
    return {head.number: head for head in parts}


def put_part(counters: Counters, bucket: Bucket, command: PutPart) -> Result:
    """Add a part with newly uploaded chunks to a multipart upload."""
    if bucket.bucket_id != command.bucket_id:
        return no_such_bucket(command.bucket)
    open_upload = _find_target_upload(counters, bucket, command)
    if type(open_upload) is Failed:
        return open_upload
    part = command.part
    reason = invalid_part_reason(part)
    if reason is not None:
        return refused("BadBody", reason)
    if bool(part.seal) != (open_upload.upload.encryption is not None):
        return refused("BadBody", "a part of an encrypted upload has a seal, and a part of a plain upload has none")
    if len(part.chunks) > PART_REFERENCES_MAX:
        return _too_many_references_error()
    changes = plan_new_chunk_references(counters, bucket.space, bucket.scheme, (part,), command.chunks)
    if type(changes) is Failed:
        return changes
    return _write_part_rows(counters, open_upload, command.number, command.etag, part, changes)


def copy_part(counters: Counters, bucket: Bucket, command: CopyPart) -> Result:
    """Add a part to a multipart upload that shares the chunks of a source version.

    The source is resolved when the command is applied.
    """
    origin = find_copy_source(counters, bucket.space, command.source_bucket, command.source_key, command.source_which)
    if type(origin) is Failed and origin.code == "NoSuchBucket":
        return origin
    open_upload = _find_target_upload(counters, bucket, command)
    if type(open_upload) is Failed:
        return open_upload
    if type(origin) is Failed:
        return origin
    source = origin[1].version
    failed = check_copy_source_unchanged(source, command.source_revision)
    if failed is not None:
        return failed
    if source.encryption is not None or open_upload.upload.encryption is not None:
        return refused("BadBody", "an encrypted part shares no chunks, because its key belongs to its object")
    start, stop = command.start, command.stop
    if not 0 <= start <= stop <= source.size:
        return refused("BadBody", f"bytes {start} to {stop} are not in a version of {source.size} bytes")
    piece = _part_from_body_range(counters, bucket, source.body, start, stop)
    if type(piece) is Failed:
        return piece
    part = msgspec.structs.replace(piece, md5=command.md5, checksums=command.checksums)
    assert invalid_part_reason(part) is None, "references cover all bytes of a version"
    return check_shared_chunks_durable(counters, bucket, (part,)) or _write_part_rows(
        counters,
        open_upload,
        command.number,
        command.etag,
        part,
        plan_copied_chunk_references(counters, bucket.space, (part,)),
    )


def _find_target_upload(counters: Counters, bucket: Bucket, command: PutPart | CopyPart) -> OpenUpload | Failed:
    open_upload = find_upload(counters, bucket, command.key, command.upload_id)
    if isinstance(open_upload, OpenUpload) and not 0 < command.number <= PART_NUMBER_MAX:
        return refused("BadPartNumber", f"parts are numbered 1 to {PART_NUMBER_MAX}, not {command.number}")
    return open_upload


def _too_many_references_error() -> Failed:
    return refused("BadBody", f"a part refers to at most {PART_REFERENCES_MAX} pieces of chunks")


def _part_from_body_range(counters: Counters, bucket: Bucket, body: Body, start: int, stop: int) -> Part | Failed:
    """Return a part, without checksums, that references the bytes [start, stop) of an object's body.

    An empty range gets the bucket's scheme.
    """
    if isinstance(body, Inline):
        return refused("BadBody", "the source lies in its row and has no chunks to refer to")
    chunks: list[ChunkRef] = []
    schemes: list[Scheme] = []
    compressed: set[bool] = set()
    for position, part in _parts_in_range(counters, bucket.space, body, start, stop):
        chunks.extend(_clip_chunk_references_to_range(part.chunks, start - position, stop - position))
        if part.scheme not in schemes:
            schemes.append(part.scheme)
        if len(schemes) > 1:
            return refused("BadBody", f"the range is stored as {schemes[0]} and as {schemes[1]}; a part has one scheme")
        compressed.add(part.compressed)
        if len(compressed) > 1:
            return refused("BadBody", "only some of the range is compressed; a part is compressed as a whole")
        if len(chunks) > PART_REFERENCES_MAX:
            return _too_many_references_error()
    return Part(stop - start, b"", tuple(chunks), schemes[0] if schemes else bucket.scheme, compressed=any(compressed))


def _parts_in_range(counters: Counters, space: int, body: Body, start: int, stop: int) -> Iterator[tuple[int, Part]]:
    """Yield the offset and the part for each part of a body that overlaps the bytes [start, stop). Other parts are not
    read."""
    position = 0
    match body:
        case Parts(parts):
            for part in parts:
                if max(position, start) < min(position + part.size, stop):
                    yield position, part
                position += part.size
        case AssembledBody(upload_id, numbers):
            for number, size in numbers:
                if max(position, start) < min(position + size, stop):
                    stored = find_part(counters.rows, space, upload_id, number)
                    assert stored is not None, "a completed object has its parts"
                    yield position, stored
                position += size
        case Inline() | DeleteMarker():
            raise AssertionError("only bodies in chunks are sliced")


def _clip_chunk_references_to_range(chunks: tuple[ChunkRef, ...], start: int, stop: int) -> Iterator[ChunkRef]:
    """Yield the chunk references clipped to the bytes [start, stop). The offsets count from the first byte of the first
    reference."""
    position = 0
    for ref in chunks:
        begin, end = max(start - position, 0), min(stop - position, ref.length)
        if begin < end:
            yield ChunkRef(ref.chunk_id, ref.offset + begin, end - begin, ref.stored)
        position += ref.length


def _write_part_rows(
    counters: Counters, open_upload: OpenUpload, number: int, etag: str, part: Part, changes: list[ChunkChange]
) -> PartDone | Failed:
    """Write the rows of an uploaded part, replacing an earlier part with the same number.

    Returns the error QuotaExceeded if the part does not fit into a quota.
    """
    rows, space, upload = counters.rows, open_upload.bucket.space, open_upload.upload
    replaced = find_part(rows, space, upload.upload_id, number)
    more = part.size - (0 if replaced is None else replaced.size)
    if open_upload.bucket.limited:
        if failed := quota_refusal(rows, open_upload.bucket, more, 0):
            return failed
        counters.charge_quotas(open_upload.bucket, more)
    revision = counters.next_revision(space)
    write_chunk_references(counters, space, changes)
    if replaced is not None:
        write_trash_row(counters, space, revision, TrashRow(open_upload.bucket.bucket_id, upload.key, 0, (replaced,)))
    head = PartHead(
        number=number,
        created_ms=counters.state.date_ms,
        etag=etag,
        size=part.size,
        md5=part.md5,
        scheme=part.scheme,
        references=len(part.chunks),
        checksums=part.checksums,
        seal=part.seal,
        compressed=part.compressed,
        saved_bytes=part.saved_bytes,
    )
    rows.put(part_key(space, upload.upload_id, number), encode_row(head))
    rows.put(part_key(space, upload.upload_id, number, Kind.PART_CHUNKS), encode_row(part.chunks))
    rows.put(open_upload.row_key, encode_row(msgspec.structs.replace(upload, generation=upload.generation + 1)))
    return PartDone(number, head.created_ms, etag)
