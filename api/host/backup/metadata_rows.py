"""Reads the chunks, and the objects that reference them, from the metadata in a backup file."""

import heapq
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import groupby, islice
from pathlib import Path

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING, redundancy_of_scheme
from api.host.backup.destination import LostContent, LostObject
from api.operator.admin.check.trace import listed_version_id
from chunkd.protocol.chunk_format import ID_BYTES
from cluster.planner.model import BucketUsage
from cluster.sorted_records import SortedLookup, SortedRecords
from metaraft.protocol.model import DEFAULT_SPACE, ErasureCoded, Scheme, parse_scheme
from metaraft.protocol.queries.chunks import ChunkReferences, FindChunks, ListedChunk
from metaraft.query.buckets import bucket_usage
from metaraft.query.chunks import all_chunk_references, find_chunks
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import decode_bucket, decode_chunk, decode_stripe, rows_with_prefix, schemes_with_chunk_rows
from metaraft.rows.schema import Kind, Reader, bucket_setting_key, space_key
from metaraft.snapshot.snapshot_file import open_snapshot

LISTED_OBJECTS_MAX = 1000
"""The maximum number of lost objects that are listed by name. Even with the longest keys, they fit into a manifest."""


@contextmanager
def open_backup_rows(file: Path, on_row: Callable[[], object] = int) -> Iterator[Reader]:
    """Open a metadata backup file, and yield a reader for its rows.

    `on_row` is called for each scanned row, so that the caller can report progress: a scan of a large database takes
    hours.
    """

    class ProgressReader(LmdbReader):
        def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
            for row in super().scan(start, stop):
                on_row()
                yield row

    with open_snapshot(file) as txn:
        yield ProgressReader(txn)


def referenced_chunks(rows: Reader) -> Iterator[tuple[bytes, int]]:
    """Yield the id and size of each referenced chunk, sorted by id. A chunk stored under several schemes appears
    once."""

    def chunks_of_scheme(scheme: bytes) -> Iterator[tuple[bytes, int]]:
        is_coded = isinstance(parse_scheme(scheme), ErasureCoded)
        for key, value in rows_with_prefix(
            rows, space_key(DEFAULT_SPACE, Kind.STRIPE if is_coded else Kind.CHUNK) + scheme
        ):
            row = decode_stripe(value) if is_coded else decode_chunk(value)
            if row.count:
                yield key[-ID_BYTES:], row.size

    return (
        chunk for chunk, _ in groupby(heapq.merge(*map(chunks_of_scheme, schemes_with_chunk_rows(rows, DEFAULT_SPACE))))
    )


def bucket_erasure_codings(rows: Reader) -> set[Scheme]:
    """Return the erasure codings that the buckets use."""
    buckets = (decode_bucket(row) for _, row in rows_with_prefix(rows, space_key(DEFAULT_SPACE, Kind.BUCKET)))
    return {bucket.scheme for bucket in buckets if isinstance(bucket.scheme, ErasureCoded)}


def bucket_usages(rows: Reader) -> Iterator[BucketUsage]:
    """Yield the scheme and the usage of each bucket, for the planner of a server's layout."""
    for _, row in rows_with_prefix(rows, space_key(DEFAULT_SPACE, Kind.BUCKET)):
        usage = bucket_usage(rows, bucket := decode_bucket(row))
        chosen = rows.get(bucket_setting_key(bucket.space, bucket.bucket_id, SCHEME_CHOSEN_SETTING))
        scheme = redundancy_of_scheme(bucket.scheme)
        yield BucketUsage(bucket.name, scheme, usage.bytes, usage.objects, chosen is not None, bucket.lock is not None)


def find_chunk_rows(rows: Reader, chunk_id: bytes) -> list[ListedChunk]:
    """Return the metadata rows of a referenced chunk, one for each scheme under which it is stored."""
    found = find_chunks(rows, DEFAULT_SPACE, FindChunks((chunk_id,)), 0).chunks
    return [chunk for chunk in found if chunk.chunk_id == chunk_id]


def find_lost_objects(rows: Reader, missing: SortedRecords, scratch: Path) -> LostContent:
    """Return the objects that are lost because they reference the `missing` chunks.

    A chunk that only deleted objects referenced does not count as lost.
    """
    if not missing:
        return LostContent()
    uses = SortedRecords(scratch)  # each record is a chunk id followed by an object number
    for number, (_, references) in enumerate(_references_by_object(rows)):
        for chunk_id in (chunk_id for reference in references for chunk_id in reference.chunk_ids):
            uses.add(chunk_id + number.to_bytes(8))
    is_missing, numbers, chunks = SortedLookup(missing), SortedRecords(scratch), 0
    for chunk_id, records in groupby(uses, lambda record: record[:ID_BYTES]):
        if is_missing.take_records_with_prefix(chunk_id):
            chunks += 1
            for record in records:
                numbers.add(record[ID_BYTES:])
    first = {int.from_bytes(number) for number in islice(numbers, LISTED_OBJECTS_MAX)}
    named = (lost for number, ((lost, _), _) in enumerate(_references_by_object(rows)) if number in first)
    return LostContent(chunks, sum(1 for _ in numbers), tuple(islice(named, len(first))))


def _references_by_object(rows: Reader) -> Iterator[tuple[tuple[LostObject, int], Iterator[ChunkReferences]]]:
    """Yield each object version and upload that has chunks, with its revision and its chunk references."""

    def name(one: ChunkReferences) -> tuple[LostObject, int]:
        return LostObject(one.bucket, one.key, listed_version_id(one), one.upload_id.hex()), one.revision

    return groupby(all_chunk_references(rows, DEFAULT_SPACE), name)
