"""Lists all chunks in a space and all references to them, so that they can be compared with the disks. Only reads rows.

A page of references may end within an object, so the size of a page does not depend on the size of any object. The
cursor consists of a row key and the number of parts of that row that were already listed.
"""

import struct
from collections.abc import Container, Iterator
from itertools import islice

import msgspec

from metaraft.protocol.model import AssembledBody, Chunk, ChunkRef, ErasureCoded, Parts, Scheme, Stripe, parse_scheme
from metaraft.protocol.queries.chunks import (
    ChunkReferences,
    ChunksByIdFound,
    ChunksFound,
    CountGarbage,
    FindChunks,
    GarbageCounted,
    GetSliceScans,
    ListChunks,
    ListedChunk,
    ListReferences,
    ReferencesFound,
    SliceScansFound,
)
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import SLICES
from metaraft.query.key_ranges import scan_prefix_after_cursor
from metaraft.rows.lookups import (
    RegisteredDisks,
    all_disks,
    decode_bucket,
    decode_chunk,
    decode_stripe,
    decode_version,
    describe_stripe,
    find_part,
    rows_with_prefix,
    schemes_with_chunk_rows,
)
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    UPLOAD_ID_BYTES,
    VERSION_HEAD_BYTES,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    chunk_key,
    invalid_object_key_reason,
    part_number,
    prefix_range_end,
    space_key,
    stripe_key,
    unreferenced_chunk_key,
    upload_parts_prefix,
)

CHUNKS_PER_PAGE_MAX = 1000
"""The maximum number of chunks in one response. That is about 100 KB, and takes about 2 ms to read."""

SEARCH_ROWS_MAX = 2000
"""The maximum number of rows that a chunk search reads for one response. It delays other reads by a few
milliseconds."""

REFERENCES_PER_PAGE_MAX = 10_000
"""The maximum number of chunk references in one response (about 350 KB). Only the last part in a response may exceed
this limit."""

PART_ROWS_PER_PAGE_MAX = 2000
"""The maximum number of rows (parts, and objects without chunks) that are read for one page of references. Reading them
takes about 4 ms."""

_SPACE_BYTES = len(space_key(0))
_UPLOAD_TAIL_BYTES = 1 + UPLOAD_ID_BYTES
_CURSOR = struct.Struct(">H")
_CURSOR_BYTES_MAX = 2048

_KINDS_WITH_PARTS = (Kind.VERSION, Kind.UPLOAD, Kind.PAST)

_decode_slice_scan = msgspec.msgpack.Decoder(SliceScan).decode


type _Part = tuple[Scheme, tuple[ChunkRef, ...]]


def list_chunks(rows: Reader, space: int, query: ListChunks, rows_max: int) -> ChunksFound | Failed:
    """Return one page of the referenced chunks, with the registered disks that store them. A stripe is listed at the
    row of its first fragment, and each of its fragments counts against the limit."""
    if len(query.cursor) not in (0, SCHEME_BYTES + CHUNK_ID_BYTES):
        return refused("BadQuery", "the cursor is invalid; use the cursor of the previous page")
    left = min(max(query.limit, 1), CHUNKS_PER_PAGE_MAX)
    if query.disks or query.lacking:
        return _search_chunks(rows, space, query, left, min(rows_max, SEARCH_ROWS_MAX))
    registered, schemes = RegisteredDisks(rows), schemes_with_chunk_rows(rows, space)
    chunks: list[ListedChunk] = []
    last, garbage_bytes = b"", 0
    for rows_read, (key, value) in enumerate(_chunk_rows_after_cursor(rows, space, query)):
        if rows_read == rows_max or left <= 0:
            return ChunksFound(tuple(chunks), last, garbage_bytes)
        last = key[_SPACE_BYTES:]
        scheme, chunk_id, chunk = last[:SCHEME_BYTES], last[SCHEME_BYTES:], decode_chunk(value)
        if chunk.stripe:
            stripe = _read_stripe(rows, space, scheme, chunk.stripe)
            if stripe is None or stripe.fragments[0] != chunk_id:
                continue
            if stripe.count:
                chunks.append(_listed_stripe(rows, space, scheme, chunk.stripe, stripe, registered))
                left -= len(stripe.fragments)
            else:
                garbage_bytes += stripe.size
        elif chunk.count:
            chunks.append(_listed_chunk(scheme, chunk_id, chunk, registered))
            left -= 1
        elif not _is_counted_under_another_scheme(rows, space, schemes, last):
            garbage_bytes += chunk.size
    return ChunksFound(tuple(chunks), None, garbage_bytes)


def _chunk_rows_after_cursor(rows: Reader, space: int, query: ListChunks) -> Iterator[tuple[bytes, bytes]]:
    """Yield the chunk rows after the query's cursor, limited to the query's slice (range of chunk ids) if it has one. A
    slice is one contiguous range of rows under each scheme."""
    begin = space_key(space, Kind.CHUNK)
    if query.slice_number is None:
        yield from scan_prefix_after_cursor(rows, begin, query.cursor)
        return
    first_bytes = range(256)[query.slice_number * 256 // SLICES :][: 256 // SLICES]
    for scheme in schemes_with_chunk_rows(rows, space):
        start = max(scheme + bytes(first_bytes[:1]), query.cursor + b"\x00")
        yield from rows.scan(begin + start, prefix_range_end(begin + scheme + bytes(first_bytes[-1:])))


def _search_chunks(rows: Reader, space: int, query: ListChunks, left: int, rows_max: int) -> ChunksFound:
    """Return one page of the chunks that are on the query's `disks` or are `lacking` files. A stripe that lacks
    fragments is listed at the row of its first missing fragment."""
    registered = {disk.disk_id for disk in all_disks(rows) if disk.state != "removed"}
    available, wanted = registered.difference(query.absent), {*query.disks}
    schemes = {scheme: parse_scheme(scheme) for scheme in schemes_with_chunk_rows(rows, space)}
    copies = {name: 1 if isinstance(scheme, ErasureCoded) else scheme.disks for name, scheme in schemes.items()}
    found: dict[tuple[Scheme, bytes], ListedChunk] = {}
    last = b""
    for rows_read, (key, value) in enumerate(_chunk_rows_after_cursor(rows, space, query)):
        if rows_read == rows_max or left <= 0:
            return ChunksFound(tuple(found.values()), last)
        last, chunk = key[_SPACE_BYTES:], decode_chunk(value)
        scheme = last[:SCHEME_BYTES]
        if not chunk.count or (wanted and wanted.isdisjoint(chunk.holders)):
            continue
        if query.lacking and len(available.intersection(chunk.holders)) >= copies[scheme]:
            continue
        if not chunk.stripe:
            listed = _listed_chunk(scheme, last[SCHEME_BYTES:], chunk, registered)
        elif (stripe := _read_stripe(rows, space, scheme, chunk.stripe)) is not None and stripe.count:
            listed = _listed_stripe(rows, space, scheme, chunk.stripe, stripe, registered)
        else:
            continue
        lacked = [one.chunk_id for one in listed.files for _ in range(copies[scheme] - len(available & {*one.holders}))]
        if query.lacking <= 0 or (len(lacked) >= query.lacking and last.endswith(lacked[0])):
            removed = tuple(disk_id for disk_id in chunk.holders if disk_id not in registered)
            found[listed.row_id] = msgspec.structs.replace(listed, removed=removed)
            left -= len(listed.files)
    return ChunksFound(tuple(found.values()), None)


def get_repair_scan_progress(rows: Reader, space: int, query: GetSliceScans, _rows_max: int) -> SliceScansFound:
    stored = (_decode_slice_scan(value) for _, value in rows_with_prefix(rows, space_key(space, Kind.SLICE_SCAN)))
    return SliceScansFound(tuple(one for one in stored if one.scan == query.scan))


def find_chunks(rows: Reader, space: int, query: FindChunks, _rows_max: int) -> ChunksByIdFound:
    """Look up the referenced chunks for as many of the query's ids as fit into one response."""
    registered, schemes = RegisteredDisks(rows), schemes_with_chunk_rows(rows, space)
    found: dict[tuple[bytes, bytes], ListedChunk] = {}
    answered = files = 0
    for name in query.ids[:CHUNKS_PER_PAGE_MAX]:
        answered += 1
        for scheme in schemes if len(name) == CHUNK_ID_BYTES else ():
            row = rows.get(chunk_key(space, scheme, name))
            chunk = None if row is None else decode_chunk(row)
            if chunk is not None and not chunk.stripe:
                if chunk.count:
                    found[scheme, name] = _listed_chunk(scheme, name, chunk, registered)
                continue
            # The id of an erasure coding fragment may also be the id of another chunk.
            for chunk_id in (name,) if chunk is None else (name, chunk.stripe):
                if (stripe := _read_stripe(rows, space, scheme, chunk_id)) is not None and stripe.count:
                    found[scheme, chunk_id] = _listed_stripe(rows, space, scheme, chunk_id, stripe, registered)
                    files += len(stripe.fragments)
        if files >= CHUNKS_PER_PAGE_MAX:
            break
    return ChunksByIdFound(tuple(found.values()), answered)


def _listed_chunk(scheme: bytes, chunk_id: bytes, chunk: Chunk, registered: Container[bytes]) -> ListedChunk:
    holders = tuple(disk_id for disk_id in chunk.holders if disk_id in registered)
    return ListedChunk(parse_scheme(scheme), chunk_id, chunk.size, holders)


def _read_stripe(rows: Reader, space: int, scheme: bytes, chunk_id: bytes) -> Stripe | None:
    row = rows.get(stripe_key(space, scheme, chunk_id))
    return None if row is None else decode_stripe(row)


def _listed_stripe(
    rows: Reader, space: int, in_key: bytes, chunk_id: bytes, stripe: Stripe, registered: Container[bytes]
) -> ListedChunk:
    scheme = parse_scheme(in_key)
    assert isinstance(scheme, ErasureCoded), "a stripe must have an erasure-coded scheme"
    listed = describe_stripe(rows, space, scheme, chunk_id, stripe, registered).fragments
    fragments = tuple(ListedChunk(scheme, one.fragment_id, one.size, one.holders) for one in listed)
    holders = tuple(dict.fromkeys(disk_id for one in listed for disk_id in one.holders))
    return ListedChunk(scheme, chunk_id, stripe.size, holders, fragments)


def _is_counted_under_another_scheme(rows: Reader, space: int, schemes: list[bytes], position: bytes) -> bool:
    """Return whether the row of another scheme already accounts for this chunk, whose files all schemes share. That is
    the case for a row with references, and for an unreferenced row under a scheme that sorts earlier."""
    own, chunk_id = position[:SCHEME_BYTES], position[SCHEME_BYTES:]
    others = ((scheme, rows.get(chunk_key(space, scheme, chunk_id))) for scheme in schemes if scheme != own)
    return any(row is not None and (scheme < own or decode_chunk(row).count) for scheme, row in others)


def count_garbage_chunks(rows: Reader, space: int, query: CountGarbage, rows_max: int) -> GarbageCounted:
    """Count one page of unreferenced chunks (ZERO rows). The returned cursor is the first row of the next page."""
    found = rows.scan(space_key(space, Kind.ZERO) + query.cursor, unreferenced_chunk_key(space, query.before, b"", b""))
    keys = [key for key, _ in islice(found, rows_max + 1)]
    oldest = int.from_bytes(keys[0][_SPACE_BYTES : -SCHEME_BYTES - CHUNK_ID_BYTES]) if keys else None
    cursor = keys.pop()[_SPACE_BYTES:] if len(keys) > rows_max else None
    trash = space_key(space, Kind.TRASH)
    return GarbageCounted(len(keys), oldest, cursor, any(rows.scan(trash, prefix_range_end(trash))))


def list_chunk_references(rows: Reader, space: int, query: ListReferences, rows_max: int) -> ReferencesFound | Failed:
    """Return one page of versions and uploads, with the ids of the chunks that they reference."""
    if query.prefix and (reason := invalid_object_key_reason(query.prefix, query.prefix.encode())):
        return refused("BadQuery", f"the prefix is not valid in an object key: {reason}")
    position, listed = b"", 0
    if query.cursor:
        position = query.cursor[_CURSOR.size :]
        kinds = tuple(space_key(space, kind) for kind in _KINDS_WITH_PARTS)
        if len(query.cursor) > _CURSOR_BYTES_MAX or not position.startswith(kinds):
            return refused("BadQuery", "the cursor is invalid; use the cursor of the previous page")
        (listed,) = _CURSOR.unpack_from(query.cursor)
    budget = _PageBudget(min(max(query.limit, 1), REFERENCES_PER_PAGE_MAX), min(rows_max, PART_ROWS_PER_PAGE_MAX))
    found: list[ChunkReferences] = []
    for key, value in _version_and_upload_rows(rows, space, query, position):
        if key != position:
            listed = 0
        if budget.is_exhausted:
            return ReferencesFound(tuple(found), _CURSOR.pack(listed) + key)
        budget.rows -= 1
        head, parts = _decode_referrer_and_parts(rows, space, key, value, listed)
        for scheme, chunks in parts:
            if chunks:
                found.append(msgspec.structs.replace(head, scheme=scheme, chunk_ids=_unique_chunk_ids(chunks)))
            listed += 1
            budget.rows -= 1
            budget.references -= len(chunks)
            if budget.is_exhausted:
                return ReferencesFound(tuple(found), _CURSOR.pack(listed) + key)
    return ReferencesFound(tuple(found), None)


def all_chunk_references(rows: Reader, space: int) -> Iterator[ChunkReferences]:
    """Yield all chunk references in `rows` by paging through `list_chunk_references`. Used for the rows of a backup
    file."""
    cursor: bytes | None = b""
    while cursor is not None:
        page = list_chunk_references(rows, space, ListReferences(cursor), PART_ROWS_PER_PAGE_MAX)
        assert isinstance(page, ReferencesFound), "the cursor of a previous page must be accepted"
        yield from page.references
        cursor = page.cursor


class _PageBudget:
    """The number of chunk references and rows that one response may still use."""

    def __init__(self, references: int, rows: int) -> None:
        self.references = references
        self.rows = rows

    @property
    def is_exhausted(self) -> bool:
        """Whether the response has reached its limit of chunk references or of rows read."""
        return self.references <= 0 or self.rows <= 0


def _version_and_upload_rows(
    rows: Reader, space: int, query: ListReferences, position: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of versions, of uploads and of versions that only snapshots retain, starting at the row key
    `position`."""
    for kind in _KINDS_WITH_PARTS:
        begin = space_key(space, kind)
        if query.bucket_id:
            begin = bucket_key(space, query.bucket_id, kind) + query.prefix.encode()
        stop = prefix_range_end(begin)
        if position < stop:
            yield from rows.scan(max(begin, position), stop)


def _decode_referrer_and_parts(
    rows: Reader, space: int, key: bytes, value: bytes, skip: int
) -> tuple[ChunkReferences, Iterator[_Part]]:
    """Decode the row of a version or upload. Returns a `ChunkReferences` without chunk ids, and an iterator over its
    parts after the first `skip`."""
    bucket_id = int.from_bytes(key[_SPACE_BYTES:VERSION_HEAD_BYTES], "big")
    row = rows.get(bucket_key(space, bucket_id))
    assert row is not None, "a version or upload must belong to an existing bucket"
    bucket = decode_bucket(row)
    if key[0] == Kind.UPLOAD:
        name, upload_id = key[VERSION_HEAD_BYTES:-_UPLOAD_TAIL_BYTES], key[-UPLOAD_ID_BYTES:]
        head = ChunkReferences(bucket.name, name.decode(), 0, False, upload_id, bucket.scheme, ())
        numbers = [part_number(part) for part, _ in rows_with_prefix(rows, upload_parts_prefix(space, upload_id))]
        return head, _read_parts(rows, space, upload_id, numbers[skip:])
    version = decode_version(value)
    name = key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
    head = ChunkReferences(
        bucket.name,
        name.decode(),
        version.revision,
        version.null,
        b"",
        bucket.scheme,
        (),
        bool(version.ended),
        version.stored_id,
    )
    match version.body:
        case Parts(parts):
            return head, iter([(part.scheme, part.chunks) for part in parts[skip:]])
        case AssembledBody(upload_id, numbered):
            return head, _read_parts(rows, space, upload_id, [number for number, _ in numbered[skip:]])
        case _:
            return head, iter(())


def _read_parts(rows: Reader, space: int, upload_id: bytes, numbers: list[int]) -> Iterator[_Part]:
    for number in numbers:
        part = find_part(rows, space, upload_id, number)
        assert part is not None, "every part of a version or upload must have a row"
        yield part.scheme, part.chunks


def _unique_chunk_ids(chunks: tuple[ChunkRef, ...]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys(ref.chunk_id for ref in chunks))
