"""Converts existing objects after the storage settings of their bucket or class have changed. Does no I/O.

The **goal** of a version is how it should be stored: its scheme (copies or erasure coding), encryption and compression.

Rules:
* New chunks get the new scheme immediately. CONVERSION rows list the versions and uploads that may have another scheme.
  `convert_batch_to_bucket_scheme` moves their references, a bounded number at a time. After each step every reference
  is counted exactly once.
* A version that enters a bucket with another scheme gets its own CONVERSION row. This happens to an object whose data
  was stored before the change, to a copy from another bucket, and to a completed upload. Parts are converted together
  with their upload, or when the upload is completed.
* Preserved versions are converted like all others, so they are as durable as current versions.
* Versions in several buckets may share the parts of a completed upload. Shared parts keep the scheme with the most
  replicas. From `SHARED_PARTS_LEVEL` on, a version that should have fewer is rewritten, and so gets its own parts.
* Only the number of replicas changes here. A version needs new files if it needs new chunks, or has a part that is or
  should be erasure-coded. Such a version is queued for `metaraft.state.rewrites`. An upload is queued once it is
  completed.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import islice

import msgspec

from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.model import (
    AssembledBody,
    Bucket,
    ChunkRef,
    Part,
    Parts,
    Replicated,
    Scheme,
    Upload,
    Version,
)
from metaraft.protocol.results import ChunksConverted, Result
from metaraft.protocol.rewrites import SHARED_PARTS_LEVEL, QueuedRewrite, StorageGoal, target_storage_format
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_bucket, decode_part_chunks, decode_part_head
from metaraft.rows.rewrites import find_rewrite_queue_entry
from metaraft.rows.schema import (
    REVISION_MAX,
    UPLOAD_ID_BYTES,
    Conversion,
    Kind,
    PartRows,
    TrashRow,
    bucket_key,
    bucket_key_of_conversion,
    conversion_key,
    part_key,
    part_number,
    prefix_range_end,
    scheme_bytes,
    space_key,
    upload_parts_prefix,
)
from metaraft.state.chunks import ROWS_MAX
from metaraft.state.counters import Counters
from metaraft.state.disks import record_more_replicas_needed
from metaraft.state.references import count_references, move_chunk_references
from metaraft.state.rewrite_queue import (
    remove_from_rewrite_queue,
    reset_finished_rewrite_count,
    update_rewrite_queue_entry,
)
from metaraft.state.trash import find_upload_assembly, write_trash_row

_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_upload = msgspec.msgpack.Decoder(Upload).decode
_decode_conversion = msgspec.msgpack.Decoder(Conversion).decode


def start_bucket_conversion(counters: Counters, bucket: Bucket) -> None:
    """Start or restart converting all versions and uploads of a bucket to its current storage settings."""
    reset_finished_rewrite_count(counters, bucket)
    for number, kind in enumerate((Kind.PAST, Kind.VERSION, Kind.UPLOAD), REVISION_MAX - 2):
        start = bucket_key(bucket.space, bucket.bucket_id, kind)
        if kind == Kind.PAST and counters.rows.first(start, prefix_range_end(start)) is None:
            # For compatibility: earlier releases do not queue the versions that snapshots preserve for conversion.
            continue
        row_key = conversion_key(bucket.space, bucket.bucket_id, number)
        counters.rows.put(row_key, encode_row(Conversion(start, prefix_range_end(start))))


def start_version_conversion(counters: Counters, bucket: Bucket, row_key: bytes, revision: int) -> None:
    """Start or restart converting one version to the storage settings that apply to it."""
    conversion = Conversion(row_key, row_key + b"\x00")
    counters.rows.put(conversion_key(bucket.space, bucket.bucket_id, revision), encode_row(conversion))


def convert_batch_to_bucket_scheme(counters: Counters, space: int, command: ConvertChunks) -> Result:
    """Convert one batch of the versions and uploads in the CONVERSION rows to the scheme of their bucket.

    Each row read, part read and reference moved counts against `command.limit`. The last part may exceed the limit.
    """
    start = space_key(space, Kind.CONVERSION)
    stop = prefix_range_end(start)
    row = counters.rows.first(start, stop)
    if row is None:
        return ChunksConverted(0, more=False)
    step = _SchemeConversionBatch(counters, space, min(max(command.limit, 1), ROWS_MAX))
    while row is not None and step.left > 0:
        key, value = row
        stored = counters.rows.get(bucket_key_of_conversion(key))
        rest = None if stored is None else step.convert_bucket_rows(decode_bucket(stored), _decode_conversion(value))
        if rest is None:
            counters.rows.delete(key)
        else:
            counters.rows.put(key, encode_row(rest))
        row = counters.rows.first(start, stop)
    write_trash_row(counters, space, step.revision, TrashRow(0, "", 0, (), tuple(step.obsolete_drafts)))
    if step.has_under_replicated:
        record_more_replicas_needed(counters, space, step.revision)
    return ChunksConverted(step.moved, more=row is not None)


class _SchemeConversionBatch:
    """Carries out one `ConvertChunks` command, which converts a limited batch of objects to their bucket's redundancy
    scheme. `left` is the unused part of the batch limit."""

    def __init__(self, counters: Counters, space: int, limit: int) -> None:
        self._counters = counters
        self._space = space
        self._needs_rewrite = False  # whether the version being converted must be queued for a rewrite
        self.revision = counters.next_revision(space)
        self.left = limit
        self.moved = 0
        self.has_under_replicated = False
        self.obsolete_drafts: list[PartRows] = []  # parts of unfinished rewrites that are obsolete and go to the trash

    def convert_bucket_rows(self, bucket: Bucket, conversion: Conversion) -> Conversion | None:
        """Convert the bucket's versions and uploads to its redundancy scheme until the batch limit is used up. Returns
        the remaining conversion, or None if it is complete."""
        start, done = conversion.start, conversion.part
        while (row := self._counters.rows.first(start, conversion.stop)) is not None:
            key, value = row
            if self.left <= 0:
                return Conversion(key, conversion.stop, done if key == start else 0)
            rest = self._convert_version_or_upload(bucket, key, value, done if key == start else 0)
            if rest is not None:
                return Conversion(key, conversion.stop, rest)
            self.left -= 1
            start, done = key + b"\x00", 0
        return None

    def _convert_version_or_upload(self, bucket: Bucket, key: bytes, value: bytes, done: int) -> int | None:
        """Convert a version or upload, skipping the parts up to number `done`, which are already converted.

        Returns the number of the last converted part if the limit was reached, or None if the row is fully converted.
        """
        if key[0] == Kind.UPLOAD:
            upload_id = key[-UPLOAD_ID_BYTES:]
            stop = prefix_range_end(upload_parts_prefix(self._space, upload_id))
            heads = self._counters.rows.scan(part_key(self._space, upload_id, done + 1), stop)
            numbers = [part_number(part) for part, _ in islice(heads, self.left + 1)]
            return self._convert_upload_parts(
                target_storage_format(bucket, _decode_upload(value)), upload_id, numbers, shared=False
            )
        version = _decode_version(value)
        goal, queued = target_storage_format(bucket, version), find_rewrite_queue_entry(self._counters.rows, key)
        if queued is not None and queued.goal != goal:
            self.obsolete_drafts += remove_from_rewrite_queue(self._counters, bucket, key)
        self._needs_rewrite = goal.needs_new_chunks
        rest = self._convert_version_body(bucket, goal, key, version, done)
        if self._needs_rewrite and (queued is None or queued.goal != goal):
            update_rewrite_queue_entry(self._counters, bucket, key, None, QueuedRewrite(goal, version.size))
        return rest

    def _convert_version_body(
        self, bucket: Bucket, goal: StorageGoal, key: bytes, version: Version, done: int
    ) -> int | None:
        match version.body:
            case Parts(parts):
                self._convert_embedded_parts(goal, key, version, parts)
            case AssembledBody(upload_id, parts):
                assembly = find_upload_assembly(self._counters, self._space, upload_id)
                assert assembly is not None, "a version has its parts"
                shared = assembly.count > 1 and assembly.bucket_id != bucket.bucket_id
                numbers = [number for number, _ in parts if number > done]
                return self._convert_upload_parts(goal, upload_id, numbers, shared=shared)
            case _:
                pass
        return None

    def _convert_embedded_parts(self, goal: StorageGoal, key: bytes, version: Version, parts: tuple[Part, ...]) -> None:
        """Convert the parts that are stored inside a version's row to the scheme of `goal`."""
        converted = []
        for part in parts:
            self._needs_rewrite |= goal.needs_rewrite(part)
            if (scheme := goal.scheme_reachable_without_rewrite(part)) is not None:
                self._move_chunk_references_to_scheme(count_references((part,)), scheme)
            converted.append(msgspec.structs.replace(part, scheme=scheme or part.scheme))
        if (body := Parts(tuple(converted))) != version.body:
            self._counters.rows.put(key, encode_row(msgspec.structs.replace(version, body=body)))

    def _convert_upload_parts(
        self, goal: StorageGoal, upload_id: bytes, numbers: Iterable[int], *, shared: bool
    ) -> int | None:
        """Convert the parts of a multipart upload, which are stored in separate rows.

        Parts that are `shared` with another bucket are only converted to a scheme with more replicas. Returns the
        number of the last converted part if the limit was reached, or None if all parts are converted.
        """
        rows, last = self._counters.rows, 0
        for number in numbers:
            if self.left <= 0:
                return last
            self.left -= 1
            last = number
            row_key = part_key(self._space, upload_id, number)
            row = rows.get(row_key)
            assert row is not None, "a version or upload has its parts"
            head = decode_part_head(row)
            self._needs_rewrite |= goal.needs_rewrite(head)
            scheme = goal.scheme_reachable_without_rewrite(head)
            if scheme is None:
                continue
            if shared and head.scheme.disks > scheme.disks:
                self._needs_rewrite |= head.size > 0 and self._counters.state.level >= SHARED_PARTS_LEVEL
                continue
            refs = rows.get(part_key(self._space, upload_id, number, Kind.PART_CHUNKS))
            assert refs is not None, "a part has a row of references, though it may be empty"
            self._move_chunk_references_to_scheme(
                _count_chunk_references(head.scheme, decode_part_chunks(refs)), scheme
            )
            rows.put(row_key, encode_row(msgspec.structs.replace(head, scheme=scheme)))
        return None

    def _move_chunk_references_to_scheme(self, counts: Counter[tuple[bytes, bytes]], scheme: Replicated) -> None:
        self.has_under_replicated |= move_chunk_references(self._counters, self._space, self.revision, counts, scheme)
        self.moved += counts.total()
        self.left -= counts.total()


def _count_chunk_references(scheme: Scheme, refs: Iterable[ChunkRef]) -> Counter[tuple[bytes, bytes]]:
    in_key = scheme_bytes(scheme)
    return Counter((in_key, ref.chunk_id) for ref in refs)
