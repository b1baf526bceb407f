"""Answers the queries on one object: its version, its parts, and the disks that store its chunks. Only reads rows.

The row of a version lists all its parts or chunks. Clients read a large object in many ranges, so recently used long
rows are cached in decoded form.
"""

from collections.abc import Iterable, Sequence

import msgspec

from metaraft.protocol.model import (
    AssembledBody,
    Bucket,
    Chunk,
    ErasureCoded,
    Inline,
    Parts,
    UploadedPart,
    Version,
    VersionSelector,
    is_valid_scheme,
)
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.chunks import GetHolders, HoldersFound
from metaraft.protocol.queries.objects import GetObject, GetParts, ObjectFound, PartsFound
from metaraft.protocol.queries.stripes import ListedStripe
from metaraft.protocol.results import Failed, refused
from metaraft.query.list_objects import decode_version_head
from metaraft.query.stripes import PartChunks, first_stripes_of_parts
from metaraft.rows.bucket_snapshots.view import bucket_view_of_alias
from metaraft.rows.lookups import (
    RegisteredDisks,
    bucket_row,
    collect_chunk_holders,
    decode_bucket,
    decode_chunk,
    decode_part_chunks,
    decode_part_head,
    decode_version,
    no_such_upload_error,
    restores_end_ms,
    schemes_with_chunk_rows,
)
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    UPLOAD_ID_BYTES,
    Kind,
    Reader,
    chunk_key,
    invalid_object_key_reason,
    null_version_key,
    part_key,
    scheme_bytes,
    upload_assembly_key,
    version_key,
    versions_prefix,
    versions_range_end,
)
from metaraft.rows.version_ids import candidate_revisions_of_version

REFERENCES_MAX = 256
"""The maximum number of chunk references in a response with more than one part. That covers 2 GiB of full chunks, and
takes about 2 ms to read."""

FIRST_REFERENCES_MAX = 32
"""The maximum number of chunk references in the response to `GetObject`. It covers only about the first 200 MB, to keep
short ranges cheap."""

_PART_NUMBERS = range(1, 10_001)
_LONG_ROW_BYTES = 1024
_DECODED_BYTES_MAX = 256 * 1024
"""The maximum total encoded size of the cached long version rows. That is about 30,000 parts, which occupy 5 MiB of
memory."""

_decoded_version_cache: dict[tuple[int, bytes], tuple[bytes, Version]] = {}
_decode_revision = msgspec.msgpack.Decoder(int).decode


def get_object(rows: Reader, space: int, query: GetObject, _rows_max: int) -> ObjectFound | Failed:
    """Return the current version of a key, or the version that `which` selects."""
    return get_object_in_bucket(rows, space, query, bucket_row(rows, query.bucket))


def get_object_in_bucket(
    rows: Reader, space: int, query: GetObject, stored_bucket: bytes | None
) -> ObjectFound | Failed:
    """Answer a `GetObject` query whose bucket row has already been read. If `stored_bucket` is None, the bucket name is
    treated as a snapshot alias."""
    if stored_bucket is None:
        return _get_object_in_snapshot(rows, space, query)
    bucket = decode_bucket(stored_bucket)
    key = query.key.encode()
    newest = found = None
    if invalid_object_key_reason(query.key, key) is None:
        newest = found = newest_version_row(rows, bucket, key)
        if query.which is not None and newest is not None:
            found = selected_version_row(rows, bucket, key, query.which, newest)
    if found is None:
        return _no_such_key_or_version(query)
    version = decode_version(found[1]) if len(found[1]) < _LONG_ROW_BYTES else _decode_version_cached(found[1])
    return _build_object_result(rows, query, bucket, version, found is newest, "")


def _get_object_in_snapshot(rows: Reader, space: int, query: GetObject) -> ObjectFound | Failed:
    view = bucket_view_of_alias(rows, space, query.bucket)
    if isinstance(view, Failed):
        return view
    key = query.key.encode()
    newest = view.current_version_row(key) if invalid_object_key_reason(query.key, key) is None else None
    found = newest if query.which is None or newest is None else view.specified_version_row(key, query.which)
    if found is None:
        return _no_such_key_or_version(query)
    version = view.decode_version(found) if view.has_previous_attributes else _decode_version_cached(found[1])
    answer = _build_object_result(rows, query, view.bucket, version, found == newest, query.bucket)
    return (
        msgspec.structs.replace(answer, last_tags=decode_version(found[1]).tags)
        if view.has_previous_attributes
        else answer
    )


def _no_such_key_or_version(query: GetObject) -> Failed:
    if query.which is not None:
        return refused("NoSuchVersion", f"there is no such version of {query.key!r} in {query.bucket!r}")
    return refused("NoSuchKey", f"there is no {query.key!r} in the bucket {query.bucket!r}")


def _build_object_result(
    rows: Reader, query: GetObject, bucket: Bucket, version: Version, current: bool, alias: str
) -> ObjectFound:
    body, space, restored_until_ms = version.body, bucket.space, version.restored_until_ms
    if restored_until_ms and restored_until_ms <= restores_end_ms(rows):
        restored_until_ms = 0
    if not isinstance(body, (Parts, AssembledBody)):
        return ObjectFound(bucket, version, {}, (), current, (), "", restored_until_ms, alias)
    start = query.offset if query.offset >= 0 else max(0, version.size + query.offset)
    length = version.size if query.length is None else query.length
    parts: tuple[UploadedPart, ...] = ()
    if isinstance(body, Parts):
        chunks = [(part.scheme, part.chunks) for part in body.parts]
    else:
        if query.with_holders or query.part is not None:
            numbers, start = _needed_part_numbers(body, start, length, query.part)
            parts = _read_parts(rows, space, body.upload_id, numbers, FIRST_REFERENCES_MAX)
            assert parts or not numbers, "the parts of a completed multipart object must have rows"
        chunks = [(part.head.scheme, part.chunks) for part in parts]
    holders: dict[bytes, tuple[bytes, ...]] = {}
    stripes: tuple[ListedStripe, ...] = ()
    if query.with_holders:
        if start or length < version.size:
            chunks = _chunks_in_range(chunks, start, start + length)
        for scheme, refs in chunks:
            if isinstance(scheme, ErasureCoded):
                stripes = stripes or first_stripes_of_parts(rows, space, chunks)
            else:
                collect_chunk_holders(rows, space, scheme, refs, holders)
    return ObjectFound(bucket, version, holders, parts, current, stripes, query.key, restored_until_ms, alias)


def _decode_version_cached(row: bytes) -> Version:
    """Decode a version row, using a cache for long rows. Safe to call from any thread."""
    # The cache key is the row's length and first bytes (revision and time). Comparing the entire row on a hit is faster
    # than hashing it.
    name = len(row), row[:32]
    if (known := _decoded_version_cache.get(name)) is not None and known[0] == row:
        return known[1]
    version = decode_version(row)
    if len(row) >= _LONG_ROW_BYTES and not isinstance(version.body, Inline):
        if sum([length for length, _ in _decoded_version_cache.copy()]) + len(row) > _DECODED_BYTES_MAX:
            _decoded_version_cache.clear()
        _decoded_version_cache[name] = row, version
    return version


def _chunks_in_range(parts: PartChunks, start: int, stop: int) -> PartChunks:
    """Return the parts with only the chunk references that overlap the byte range [start, stop)."""
    found, at = [], 0
    for scheme, refs in parts:
        needed = []
        for ref in refs:
            if at >= stop:
                break
            if (at := at + ref.length) > start:
                needed.append(ref)
        found.append((scheme, tuple(needed)))
    return found


type _Row = tuple[bytes, bytes]


def newest_version_row(rows: Reader, bucket: Bucket, key: bytes) -> _Row | None:
    """Return the row of a key's newest version, which may be a delete marker, or None if the key has no version."""
    versions = versions_prefix(bucket.space, bucket.bucket_id, key)
    return rows.first(versions, versions_range_end(versions))


def selected_version_row(rows: Reader, bucket: Bucket, key: bytes, which: VersionSelector, newest: _Row) -> _Row | None:
    """Return the row of the version that `which` selects, or None. If that is the newest version, the result is the
    same object as `newest`. A null version cannot be selected by its revision."""
    if which.revision is None:
        return null_version_row(rows, bucket, key, newest)
    for revision in candidate_revisions_of_version(rows, versions_prefix(bucket.space, bucket.bucket_id, key), which):
        if (found := _version_row_at_revision(rows, bucket, key, revision, newest)) is not None:
            head = decode_version_head(found[1])
            if which.matches(revision, head.null, head.stored_id):
                return found
    return None


def null_version_row(rows: Reader, bucket: Bucket, key: bytes, newest: _Row) -> _Row | None:
    """Return the row of a key's null version, or None. If that is the newest version, the result is the same object as
    `newest`."""
    if decode_version_head(newest[1]).null:
        return newest
    row = rows.get(null_version_key(bucket.space, bucket.bucket_id, key))
    return None if row is None else _version_row_at_revision(rows, bucket, key, _decode_revision(row), newest)


def _version_row_at_revision(rows: Reader, bucket: Bucket, key: bytes, revision: int, newest: _Row) -> _Row | None:
    row_key = version_key(versions_prefix(bucket.space, bucket.bucket_id, key), revision)
    if row_key == newest[0]:
        return newest
    value = rows.get(row_key)
    return None if value is None else (row_key, value)


def _needed_part_numbers(body: AssembledBody, offset: int, length: int, part: int | None) -> tuple[Sequence[int], int]:
    """Return the numbers of the parts that a read needs, in order, and the offset of the read within the first part."""
    if part is not None:
        return [] if body.part_index(part) is None else [part], 0
    indexes = body.part_indexes_in_range(offset, offset + length)[:FIRST_REFERENCES_MAX]
    return [body.parts[index][0] for index in indexes], offset - body.part_offsets[indexes.start]


def _read_parts(
    rows: Reader, space: int, upload_id: bytes, numbers: Iterable[int], references_max: int
) -> tuple[UploadedPart, ...]:
    """Read the parts with these numbers in order. Stops at `references_max` chunk references, or at the first part that
    does not exist."""
    parts: list[UploadedPart] = []
    references = 0
    for number in numbers:
        row = rows.get(part_key(space, upload_id, number)) if number in _PART_NUMBERS else None
        if row is None:
            break
        head = decode_part_head(row)
        references += head.references
        if parts and (references > references_max or len(parts) == references_max):
            break
        chunks = rows.get(part_key(space, upload_id, number, Kind.PART_CHUNKS))
        assert chunks is not None, "every part must have a row of chunk references, even if it is empty"
        parts.append(UploadedPart(head, decode_part_chunks(chunks)))
    return tuple(parts)


def _chunk_holders_of_parts(rows: Reader, space: int, parts: Iterable[UploadedPart]) -> dict[bytes, tuple[bytes, ...]]:
    holders: dict[bytes, tuple[bytes, ...]] = {}
    for part in parts:
        collect_chunk_holders(rows, space, part.head.scheme, part.chunks, holders)
    return holders


def get_parts(rows: Reader, space: int, query: GetParts, _rows_max: int) -> QueryResult:
    """Return the requested parts of an object that was completed from a multipart upload."""
    upload_id = query.upload_id
    if len(upload_id) != UPLOAD_ID_BYTES or rows.get(upload_assembly_key(space, upload_id)) is None:
        return no_such_upload_error(upload_id)
    parts = _read_parts(rows, space, upload_id, query.numbers, REFERENCES_MAX)
    if query.numbers and not parts:
        message = f"the object that was completed from the upload {upload_id.hex()} has no part {query.numbers[0]}"
        return refused("NoSuchUpload", message)
    return PartsFound(parts, _chunk_holders_of_parts(rows, space, parts) if query.with_holders else {})


def get_chunk_holders(rows: Reader, space: int, query: GetHolders, rows_max: int) -> QueryResult:
    """Return the rows of the requested chunks, listing only registered disks as their holders."""
    if len(query.chunk_ids) > rows_max:
        return refused(
            "TooManyChunks", f"the query lists {len(query.chunk_ids)} chunks, but at most {rows_max} are allowed"
        )
    if not is_valid_scheme(query.scheme):
        return refused("InvalidScheme", f"{query.scheme} is not a valid redundancy scheme")
    schemes = [scheme_bytes(query.scheme)]
    if query.converted:
        schemes += schemes_with_chunk_rows(rows, space)
    registered = RegisteredDisks(rows)
    chunks: dict[bytes, Chunk] = {}
    for chunk_id in query.chunk_ids:
        chunk = _find_chunk_row(rows, space, schemes, chunk_id) if len(chunk_id) == CHUNK_ID_BYTES else None
        if chunk is not None:
            holders = tuple(disk_id for disk_id in chunk.holders if disk_id in registered)
            chunks[chunk_id] = msgspec.structs.replace(chunk, holders=holders)
    return HoldersFound(chunks)


def _find_chunk_row(rows: Reader, space: int, schemes: Iterable[bytes], chunk_id: bytes) -> Chunk | None:
    """Return the chunk's row under the first of these schemes in which it has references. If it has none, return its
    first row, or None."""
    first = None
    for scheme in schemes:
        row = rows.get(chunk_key(space, scheme, chunk_id))
        chunk = None if row is None else decode_chunk(row)
        if chunk is not None and chunk.count:
            return chunk
        first = first or chunk
    return first
