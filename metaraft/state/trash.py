"""Removes chunk references in the background through trash rows, and counts the versions that share the parts of an
upload. Does no I/O.

Rules:
* A mutation deletes O(1) rows, however many references these rows lead to. It writes *one* trash row, under its
  revision. The trash row contains the parts that were stored inside a deleted version, and lists the parts of uploads,
  which have separate rows.
* `process_trash` empties trash rows, oldest first, at most `ROWS_MAX` references in one command. A part without
  references counts as one reference, because its rows are deleted too. A part that exceeds the limit is shortened.
* The parts of a completed upload belong to the version that the upload created and to all copies of that version. The
  upload's ASSEMBLY row counts these versions. A copy increments the count before the version that the copy replaces
  decrements the count. When the count reaches 0, the ASSEMBLY row is deleted immediately and the parts go to the trash.
  So an ASSEMBLY row exists only together with all of its parts.
"""

from collections import Counter

import msgspec

from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.model import AssembledBody, Body, Bucket, DeleteMarker, Inline, Part, Parts
from metaraft.protocol.results import ReferencesReleased, Result
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_part_chunks, decode_part_head
from metaraft.rows.schema import (
    UPLOAD_ID_BYTES,
    Kind,
    PartRows,
    TrashRow,
    UploadAssembly,
    part_key,
    part_number,
    prefix_range_end,
    scheme_bytes,
    space_key,
    trash_key,
    upload_assembly_key,
    upload_parts_prefix,
)
from metaraft.state.chunks import ROWS_MAX
from metaraft.state.counters import Counters
from metaraft.state.references import count_references, remove_chunk_references

_decode_trash = msgspec.msgpack.Decoder(TrashRow).decode
_decode_assembly = msgspec.msgpack.Decoder(UploadAssembly).decode

type _ReferenceCounts = Counter[tuple[bytes, bytes]]


class ReleasedParts(msgspec.Struct, frozen=True):
    """The parts that only a deleted version referenced, and that go to the trash. `parts` were stored inside the
    version's row, and `rows` lists parts of an upload that have separate rows."""

    parts: tuple[Part, ...] = ()
    rows: tuple[PartRows, ...] = ()


# ---- completed uploads


def find_upload_assembly(counters: Counters, space: int, upload_id: bytes) -> UploadAssembly | None:
    """Return the ASSEMBLY row of a completed upload, which counts the versions that use its parts. Returns None if no
    version uses them."""
    if len(upload_id) != UPLOAD_ID_BYTES:
        return None
    row = counters.rows.get(upload_assembly_key(space, upload_id))
    return None if row is None else _decode_assembly(row)


def add_reference_to_upload_parts(
    counters: Counters, space: int, upload_id: bytes, source: Bucket, target: Bucket
) -> None:
    """Increment the number of versions that reference the parts of a completed upload.

    The new version is a copy from the bucket `source` to the bucket `target`, which may be the same bucket.
    """
    assembly = find_upload_assembly(counters, space, upload_id)
    assert assembly is not None, "the source of a copy has its parts"
    known = counters.state.level >= 2 and (assembly.count == 1 or assembly.bucket_id == source.bucket_id)
    only = source.bucket_id if known and source.bucket_id == target.bucket_id else 0
    assembly = msgspec.structs.replace(assembly, bucket_id=only)
    _set_upload_reference_count(counters, space, upload_id, assembly, assembly.count + 1)


def release_deleted_version_body(counters: Counters, space: int, body: Body) -> ReleasedParts:
    """Release the body of a version that is being deleted. Returns the parts that must go to the trash."""
    match body:
        case Parts():
            return ReleasedParts(body.parts)
        case Inline() | DeleteMarker():
            return ReleasedParts()
        case AssembledBody(upload_id):
            assembly = find_upload_assembly(counters, space, upload_id)
            assert assembly is not None, "a version has its parts"
            if assembly.count > 1:
                _set_upload_reference_count(counters, space, upload_id, assembly, assembly.count - 1)
                return ReleasedParts()
            counters.rows.delete(upload_assembly_key(space, upload_id))
            return ReleasedParts(rows=(PartRows(upload_id),))


def _set_upload_reference_count(
    counters: Counters, space: int, upload_id: bytes, assembly: UploadAssembly, count: int
) -> None:
    counters.rows.put(upload_assembly_key(space, upload_id), encode_row(msgspec.structs.replace(assembly, count=count)))


def write_trash_row(counters: Counters, space: int, revision: int, trash: TrashRow) -> None:
    """Write the trash row that lists the parts which the mutation `revision` has removed, so that their chunk
    references are released later. An empty row is not written. Call this once per mutation."""
    if trash.rows or [part for part in trash.parts if part.chunks]:
        counters.rows.insert(trash_key(space, revision), encode_row(trash))


def process_trash(counters: Counters, space: int, command: ReleaseChunkReferences) -> Result:
    """Process one batch of trash rows, oldest first: lower the reference counts of their chunks, and delete the emptied
    rows."""
    if counters.state.level >= 7 and counters.state.clock is not None:
        counters.state.collected_ms = counters.state.clock.latest_ms
    start = space_key(space, Kind.TRASH)
    stop = prefix_range_end(start)
    row = counters.rows.first(start, stop)
    if row is None:
        return ReferencesReleased(0, more=False)
    revision = counters.next_revision(space)
    left = min(max(command.limit, 1), ROWS_MAX)
    counts: _ReferenceCounts = Counter()
    while row is not None and left:
        key, value = row
        left, rest = _drain_trash_row(counters, space, _decode_trash(value), left, counts)
        if rest is None:
            counters.rows.delete(key)
        else:
            counters.rows.put(key, encode_row(rest))
        row = counters.rows.first(key, stop)
    remove_chunk_references(counters, space, revision, counts)
    return ReferencesReleased(counts.total(), more=row is not None)


def _drain_trash_row(
    counters: Counters, space: int, trash: TrashRow, left: int, counts: _ReferenceCounts
) -> tuple[int, TrashRow | None]:
    """Move up to `left` chunk references from a trash row to `counts`.

    Returns the unused part of `left`, and the remainder of the row or None if the row is empty.
    """
    taken, parts = _split_parts_at_reference_limit(trash.parts, left)
    count_references(taken, counts)
    for part in taken:
        left -= len(part.chunks)
    rows = list(trash.rows)
    while rows and left:
        left, rest = _drain_upload_part_references(counters, space, rows.pop(0), left, counts)
        if rest is not None:
            rows.insert(0, rest)
    if not parts and not rows:
        return left, None
    return left, msgspec.structs.replace(trash, parts=parts, rows=tuple(rows))


def _split_parts_at_reference_limit(parts: tuple[Part, ...], limit: int) -> tuple[tuple[Part, ...], tuple[Part, ...]]:
    """Split `parts` into the parts that have the first `limit` chunk references, and the parts that have the remaining
    references."""
    for index, part in enumerate(parts):
        if len(part.chunks) > limit:
            first = msgspec.structs.replace(part, chunks=part.chunks[:limit])
            second = msgspec.structs.replace(part, chunks=part.chunks[limit:])
            return (*parts[:index], first), (second, *parts[index + 1 :])
        limit -= len(part.chunks)
    return parts, ()


def _drain_upload_part_references(
    counters: Counters, space: int, rows: PartRows, left: int, counts: _ReferenceCounts
) -> tuple[int, PartRows | None]:
    """Move up to `left` chunk references from the separately stored parts of an upload to `counts`.

    Returns the unused part of `left`, and the remaining parts or None.
    """
    upload_id, numbers = rows.upload_id, rows.numbers
    if numbers is None:
        heads = upload_parts_prefix(space, upload_id)
        while (row := counters.rows.first(heads, prefix_range_end(heads))) is not None:
            if left == 0:
                return 0, rows
            left, _ = _drain_part_references(counters, space, upload_id, part_number(row[0]), left, counts)
        return left, None
    for index, number in enumerate(numbers):
        if left == 0:
            return 0, PartRows(upload_id, numbers[index:])
        left, more = _drain_part_references(counters, space, upload_id, number, left, counts)
        if more:
            return 0, PartRows(upload_id, numbers[index:])
    return left, None


def _drain_part_references(
    counters: Counters, space: int, upload_id: bytes, number: int, left: int, counts: _ReferenceCounts
) -> tuple[int, bool]:
    """Move up to `left` chunk references of one part to `counts`. Delete the part's rows if no references remain.

    Returns the unused part of `left`, and whether the part still has references.
    """
    head_row = part_key(space, upload_id, number)
    chunks_row = part_key(space, upload_id, number, Kind.PART_CHUNKS)
    head, chunks = counters.rows.get(head_row), counters.rows.get(chunks_row)
    assert head is not None, "trash names parts that exist"
    assert chunks is not None, "a part has a row of references, though it may be empty"
    refs = decode_part_chunks(chunks)
    scheme = scheme_bytes(decode_part_head(head).scheme)
    for ref in refs[:left]:
        counts[scheme, ref.chunk_id] += 1
    if len(refs) > left:
        counters.rows.put(chunks_row, encode_row(refs[left:]))
        return 0, True
    counters.rows.delete(head_row)
    counters.rows.delete(chunks_row)
    return left - max(1, len(refs)), False
