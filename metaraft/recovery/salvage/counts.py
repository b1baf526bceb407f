"""Recomputes reference counts, usage and quotas from the versions and uploads that a salvage has kept."""

from collections import defaultdict
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from metaraft.protocol import model
from metaraft.protocol.model import DEFAULT_SPACE, Bucket, Chunk, DefinedClass, Part, Upload, Usage, Version
from metaraft.recovery.salvage.buckets import bucket_id_of, bucket_rows_prefix
from metaraft.recovery.salvage.draft import SCRATCH_PREFIX, SalvageDatabase
from metaraft.recovery.salvage.findings import RecoveryHostInfo
from metaraft.recovery.salvage.gaps import prefix_range
from metaraft.rows import lookups, quotas, schema
from metaraft.rows.classes import all_storage_classes, storage_class_key
from metaraft.rows.lookups import decode_chunk, decode_stripe
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES, Kind, UploadAssembly
from metaraft.state.classes import update_storage_class_counts
from metaraft.state.conversion import start_bucket_conversion
from metaraft.state.counters import Counters
from metaraft.state.key_uses import update_key_use_counts

_decode_assembly = msgspec.msgpack.Decoder(UploadAssembly).decode


def recompute_counters(
    rows: SalvageDatabase, counters: Counters, buckets: Mapping[int, Bucket], host: RecoveryHostInfo
) -> None:
    """Recompute all chunk reference counts, usage counters and quotas from the salvaged versions and uploads.

    Temporary scratch rows mark the parts that are in use, and the chunks for which it is unknown which disks store
    them.
    """
    _reset_counters(rows, counters, buckets)
    for key, value in rows.scan_prefixes(Kind.VERSION, Kind.PAST):
        bucket, version = buckets[bucket_id_of(key)], lookups.decode_version(value)
        if key[0] == Kind.VERSION and not isinstance(version.body, model.DeleteMarker):
            counters.add_usage(bucket, version.owner, version.size, 1)
            counters.add_compression_saving(bucket, version, 1)
        _count_class_and_key_usage(rows, counters, version)
        _count_body_references(rows, bucket, version)
    for _, value in rows.scan_prefixes(Kind.UPLOAD):
        _count_class_and_key_usage(rows, counters, upload := lookups.decode_upload(value))
        for key, _ in rows.scan_prefixes(schema.upload_parts_prefix(DEFAULT_SPACE, upload.upload_id)):
            _mark_part_in_use(rows, upload.upload_id, schema.part_number(key))
    _find_disks_of_lost_chunk_rows(rows, counters, host)
    _drop_unused_rows(rows, counters.next_revision(DEFAULT_SPACE))
    rows.delete_prefixes(SCRATCH_PREFIX)
    counters.flush()
    _recompute_quota_usage(rows, buckets)


def _reset_counters(rows: SalvageDatabase, counters: Counters, buckets: Mapping[int, Bucket]) -> None:
    def has_gap(bucket: Bucket, *kinds: Kind) -> bool:
        return any(rows.gaps.intersection(prefix_range(bucket_rows_prefix(bucket, kind))) for kind in kinds)

    for bucket in buckets.values():
        is_due = lookups.has_pending_conversion(rows, bucket) or has_gap(bucket, Kind.CONVERSION, Kind.REWRITE)
        rows.delete_prefixes(bucket_rows_prefix(bucket, Kind.CONVERSION))
        # If the bucket's row may be outdated, the storage scheme in that row is only a guess.
        if is_due and counters.state.level >= 2 and bucket_rows_prefix(bucket) not in rows.gaps:
            start_bucket_conversion(counters, bucket)
        if has_gap(bucket, Kind.VERSION, Kind.PAST, Kind.TWIN):
            rows.delete_prefixes(bucket_rows_prefix(bucket, Kind.TWIN))
    rows.delete_prefixes(Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.SAVING, Kind.TRASH, Kind.ZERO, Kind.ASSEMBLY)
    rows.delete_prefixes(Kind.REWRITE, Kind.REWRITE_PROGRESS)
    for key, value in rows.scan_prefixes(Kind.CHUNK, Kind.STRIPE):
        rows.store(key, replace(decode_chunk(value) if key[0] == Kind.CHUNK else decode_stripe(value), count=0))
    for name, one in all_storage_classes(rows).items():
        rows.store(storage_class_key(name), DefinedClass(one.storage_class))
    for key, _ in rows.scan_prefixes(Kind.NAMED_KEY):
        if key.partition(b"\0")[2]:  # a usage counter of a named encryption key, not that key's own row
            rows.delete(key)


def _count_class_and_key_usage(rows: SalvageDatabase, counters: Counters, stored: Version | Upload) -> None:
    if stored.storage_class is not None and rows.get(storage_class_key(stored.storage_class.name)) is None:
        rows.store(storage_class_key(stored.storage_class.name), DefinedClass(stored.storage_class))
    update_storage_class_counts(counters, stored, 1)
    update_key_use_counts(counters, None, stored)


def _count_body_references(rows: SalvageDatabase, bucket: Bucket, version: Version) -> None:
    match version.body:
        case model.Parts(parts):
            for part in parts:
                _count_part_references(rows, part)
        case model.AssembledBody(upload_id, numbers):
            key = schema.upload_assembly_key(DEFAULT_SPACE, upload_id)
            old = (
                _decode_assembly(row)
                if (row := rows.get(key))
                else UploadAssembly(0, version.revision, False, bucket.versioning)
            )
            rows.store(key, replace(old, count=old.count + 1))
            for number, _ in () if old.count else numbers:
                _mark_part_in_use(rows, upload_id, number)
        case _:
            pass


def _mark_part_in_use(rows: SalvageDatabase, upload_id: bytes, number: int) -> None:
    part = lookups.find_part(rows, DEFAULT_SPACE, upload_id, number)
    assert part is not None, "versions and uploads with missing parts must have been removed earlier"
    rows.put(SCRATCH_PREFIX + schema.part_key(DEFAULT_SPACE, upload_id, number), b"")
    _count_part_references(rows, part)


def _count_part_references(rows: SalvageDatabase, part: Part) -> None:
    scheme = schema.scheme_bytes(part.scheme)
    for ref in part.chunks:
        if isinstance(part.scheme, model.Replicated):
            _count_chunk_reference(rows, schema.chunk_key(DEFAULT_SPACE, scheme, ref.chunk_id), ref.chunk_bytes, b"")
            continue
        stripe = decode_stripe(rows.get(key := schema.stripe_key(DEFAULT_SPACE, scheme, ref.chunk_id)) or b"")
        rows.store(key, replace(stripe, count=stripe.count + 1))
        fragments = [schema.chunk_key(DEFAULT_SPACE, scheme, one) for one in stripe.fragments]
        size = decode_chunk(next(filter(None, map(rows.get, fragments)))).size
        for fragment in () if stripe.count else fragments:
            _count_chunk_reference(rows, fragment, size, ref.chunk_id)


def _count_chunk_reference(rows: SalvageDatabase, key: bytes, size: int, stripe: bytes) -> None:
    old = decode_chunk(row) if (row := rows.get(key)) else Chunk(size, 0, None, (), stripe=stripe)
    if row is None or old.garbage or key in rows.gaps:
        old = replace(old, holders=())
        rows.put(SCRATCH_PREFIX + key, b"")
    rows.store(key, replace(old, count=old.count + 1, zero_since=None, garbage=False))


def _find_disks_of_lost_chunk_rows(rows: SalvageDatabase, counters: Counters, host: RecoveryHostInfo) -> None:
    """Find the disks that store the chunks whose rows were lost, by listing the replicas on this host's disks. The
    steward's repair later finds the replicas on other hosts."""
    if rows.first(*prefix_range(SCRATCH_PREFIX + schema.kind_prefix(Kind.CHUNK))) is None:
        return
    schemes = lookups.schemes_with_chunk_rows(rows, DEFAULT_SPACE)
    for disk_id, chunk_id in host.replicas():
        for key in (schema.chunk_key(DEFAULT_SPACE, scheme, chunk_id) for scheme in schemes):
            if rows.get(SCRATCH_PREFIX + key) is not None and counters.is_disk_registered(disk_id):
                chunk = decode_chunk(rows.get(key) or b"")
                rows.store(key, replace(chunk, holders=tuple(dict.fromkeys((*chunk.holders, disk_id)))))
    rows.store(schema.space_key(DEFAULT_SPACE, Kind.UNDER_REPLICATED), model.UnderReplicated(0))


def _drop_unused_rows(rows: SalvageDatabase, revision: int) -> None:
    """Delete the rows of unused parts and erasure-coded stripes, and queue unreferenced chunks for garbage collection.

    The fragment rows of an unused stripe may be incomplete, so they are deleted. The fragment files on the disks are
    then garbage collected as orphans.
    """
    for key, _ in rows.scan_prefixes(Kind.PART, Kind.PART_CHUNKS):
        if rows.get(SCRATCH_PREFIX + schema.kind_prefix(Kind.PART) + key[1:]) is None:
            rows.delete(key)
    for key, value in rows.scan_prefixes(Kind.STRIPE):
        if not decode_stripe(value).count:
            rows.delete(key)
    for key, value in rows.scan_prefixes(Kind.CHUNK):
        if (chunk := decode_chunk(value)).count:
            continue
        if chunk.stripe or key in rows.gaps:
            rows.delete(key)
        else:
            since, row_id = chunk.zero_since or revision, key[-SCHEME_BYTES - CHUNK_ID_BYTES :]
            rows.store(key, replace(chunk, zero_since=since))
            rows.put(schema.unreferenced_chunk_key(DEFAULT_SPACE, since, row_id, b""), b"")


def _recompute_quota_usage(rows: SalvageDatabase, buckets: Mapping[int, Bucket]) -> None:
    used = defaultdict[bytes, Usage](Usage)
    for bucket in buckets.values():
        for key, _ in quotas.quotas_of(rows, bucket):
            used[key] = quotas.sum_usage((used[key], quotas.sum_usage(quotas.iter_quota_usage(rows, bucket))))
    for key, value in rows.scan_prefixes(Kind.QUOTA):
        if (quota := quotas.decode_quota(value)).kind == "bucket" and key not in used:
            rows.delete(key)
        else:
            rows.store(key, replace(quota, used=used[key]))
