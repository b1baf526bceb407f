"""Recomputes reference counts, usage and quotas from the versions and uploads that a salvage has kept."""

from collections import defaultdict
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from metaraft.protocol import model
from metaraft.protocol.model import DEFAULT_SPACE, Bucket, Chunk, DefinedClass, Part, Upload, Usage, Version
from metaraft.recovery.salvage.buckets import bucket_id_of, rows_of
from metaraft.recovery.salvage.draft import SCRATCH, Draft
from metaraft.recovery.salvage.findings import Surroundings
from metaraft.recovery.salvage.gaps import below
from metaraft.rows import lookups, quotas, schema
from metaraft.rows.classes import all_classes, class_key
from metaraft.rows.lookups import decode_chunk, decode_stripe
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES, Assembly, Kind
from metaraft.state.classes import count_member
from metaraft.state.conversion import convert_bucket
from metaraft.state.counters import Counters
from metaraft.state.key_uses import recount

_decode_assembly = msgspec.msgpack.Decoder(Assembly).decode


def count_anew(rows: Draft, counters: Counters, buckets: Mapping[int, Bucket], around: Surroundings) -> None:
    """Recompute all chunk reference counts, usage counters and quotas from the salvaged versions and uploads.

    Temporary scratch rows mark the parts that are in use, and the chunks whose holders are unknown.
    """
    _reset(rows, counters, buckets)
    for key, value in rows.each(Kind.VERSION, Kind.PAST):
        bucket, version = buckets[bucket_id_of(key)], lookups.decode_version(value)
        if key[0] == Kind.VERSION and not isinstance(version.body, model.DeleteMarker):
            counters.add_usage(bucket, version.owner, version.size, 1)
            counters.add_saving(bucket, version, 1)
        _count_uses(rows, counters, version)
        _reference_body(rows, bucket, version)
    for _, value in rows.each(Kind.UPLOAD):
        _count_uses(rows, counters, upload := lookups.decode_upload(value))
        for key, _ in rows.each(schema.parts_key(DEFAULT_SPACE, upload.upload_id)):
            _keep_part(rows, upload.upload_id, schema.part_number(key))
    _find_holders(rows, counters, around)
    _drop_unused(rows, counters.revise(DEFAULT_SPACE))
    rows.clear(SCRATCH)
    counters.flush()
    _count_quotas(rows, buckets)


def _reset(rows: Draft, counters: Counters, buckets: Mapping[int, Bucket]) -> None:
    def has_gap(bucket: Bucket, *kinds: Kind) -> bool:
        return any(rows.gaps.within(below(rows_of(bucket, kind))) for kind in kinds)

    for bucket in buckets.values():
        is_due = lookups.is_converting(rows, bucket) or has_gap(bucket, Kind.CONVERSION, Kind.REWRITE)
        rows.clear(rows_of(bucket, Kind.CONVERSION))
        # The scheme of a doubtful bucket row is only a guess.
        if is_due and counters.state.level >= 2 and rows_of(bucket) not in rows.gaps:
            convert_bucket(counters, bucket)
        if has_gap(bucket, Kind.VERSION, Kind.PAST, Kind.TWIN):
            rows.clear(rows_of(bucket, Kind.TWIN))
    rows.clear(Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.SAVING, Kind.TRASH, Kind.ZERO, Kind.ASSEMBLY)
    rows.clear(Kind.REWRITE, Kind.REWRITE_PROGRESS)
    for key, value in rows.each(Kind.CHUNK, Kind.STRIPE):
        rows.store(key, replace(decode_chunk(value) if key[0] == Kind.CHUNK else decode_stripe(value), count=0))
    for name, one in all_classes(rows).items():
        rows.store(class_key(name), DefinedClass(one.storage_class))
    for key, _ in rows.each(Kind.NAMED_KEY):
        if key.partition(b"\0")[2]:  # a usage counter, not the key itself
            rows.delete(key)


def _count_uses(rows: Draft, counters: Counters, stored: Version | Upload) -> None:
    if stored.storage_class is not None and rows.get(class_key(stored.storage_class.name)) is None:
        rows.store(class_key(stored.storage_class.name), DefinedClass(stored.storage_class))
    count_member(counters, stored, 1)
    recount(counters, None, stored)


def _reference_body(rows: Draft, bucket: Bucket, version: Version) -> None:
    match version.body:
        case model.Parts(parts):
            for part in parts:
                _reference(rows, part)
        case model.Assembled(upload_id, numbers):
            key = schema.assembly_key(DEFAULT_SPACE, upload_id)
            old = (
                _decode_assembly(row)
                if (row := rows.get(key))
                else Assembly(0, version.revision, False, bucket.versioning)
            )
            rows.store(key, replace(old, count=old.count + 1))
            for number, _ in () if old.count else numbers:
                _keep_part(rows, upload_id, number)
        case _:
            pass


def _keep_part(rows: Draft, upload_id: bytes, number: int) -> None:
    part = lookups.find_part(rows, DEFAULT_SPACE, upload_id, number)
    assert part is not None, "versions and uploads with missing parts must have been removed earlier"
    rows.put(SCRATCH + schema.part_key(DEFAULT_SPACE, upload_id, number), b"")
    _reference(rows, part)


def _reference(rows: Draft, part: Part) -> None:
    scheme = schema.scheme_bytes(part.scheme)
    for ref in part.chunks:
        if isinstance(part.scheme, model.Replicated):
            _reference_file(rows, schema.chunk_key(DEFAULT_SPACE, scheme, ref.chunk_id), ref.chunk_bytes, b"")
            continue
        stripe = decode_stripe(rows.get(key := schema.stripe_key(DEFAULT_SPACE, scheme, ref.chunk_id)) or b"")
        rows.store(key, replace(stripe, count=stripe.count + 1))
        fragments = [schema.chunk_key(DEFAULT_SPACE, scheme, one) for one in stripe.fragments]
        size = decode_chunk(next(filter(None, map(rows.get, fragments)))).size
        for fragment in () if stripe.count else fragments:
            _reference_file(rows, fragment, size, ref.chunk_id)


def _reference_file(rows: Draft, key: bytes, size: int, stripe: bytes) -> None:
    old = decode_chunk(row) if (row := rows.get(key)) else Chunk(size, 0, None, (), stripe=stripe)
    if row is None or old.garbage or key in rows.gaps:
        old = replace(old, holders=())
        rows.put(SCRATCH + key, b"")
    rows.store(key, replace(old, count=old.count + 1, zero_since=None, garbage=False))


def _find_holders(rows: Draft, counters: Counters, around: Surroundings) -> None:
    """Find the holders of the chunks whose rows were lost, by listing the replicas on this host's disks. The steward's
    repair later finds the replicas on other hosts."""
    if rows.first(*below(SCRATCH + schema.prefix(Kind.CHUNK))) is None:
        return
    schemes = lookups.chunk_schemes(rows, DEFAULT_SPACE)
    for disk_id, chunk_id in around.replicas():
        for key in (schema.chunk_key(DEFAULT_SPACE, scheme, chunk_id) for scheme in schemes):
            if rows.get(SCRATCH + key) is not None and counters.registered(disk_id):
                chunk = decode_chunk(rows.get(key) or b"")
                rows.store(key, replace(chunk, holders=tuple(dict.fromkeys((*chunk.holders, disk_id)))))
    rows.store(schema.space_key(DEFAULT_SPACE, Kind.UNDER_REPLICATED), model.UnderReplicated(0))


def _drop_unused(rows: Draft, revision: int) -> None:
    """Delete the rows of unused parts and stripes, and queue unreferenced chunks for garbage collection.

    The fragment rows of an unused stripe may be incomplete, so they are deleted, and the files are collected as
    orphans.
    """
    for key, _ in rows.each(Kind.PART, Kind.PART_CHUNKS):
        if rows.get(SCRATCH + schema.prefix(Kind.PART) + key[1:]) is None:
            rows.delete(key)
    for key, value in rows.each(Kind.STRIPE):
        if not decode_stripe(value).count:
            rows.delete(key)
    for key, value in rows.each(Kind.CHUNK):
        if (chunk := decode_chunk(value)).count:
            continue
        if chunk.stripe or key in rows.gaps:
            rows.delete(key)
        else:
            since, place = chunk.zero_since or revision, key[-SCHEME_BYTES - CHUNK_ID_BYTES :]
            rows.store(key, replace(chunk, zero_since=since))
            rows.put(schema.zero_key(DEFAULT_SPACE, since, place, b""), b"")


def _count_quotas(rows: Draft, buckets: Mapping[int, Bucket]) -> None:
    used = defaultdict[bytes, Usage](Usage)
    for bucket in buckets.values():
        for key, _ in quotas.quotas_of(rows, bucket):
            used[key] = quotas.total((used[key], quotas.total(quotas.counted(rows, bucket))))
    for key, value in rows.each(Kind.QUOTA):
        if (quota := quotas.decode_quota(value)).kind == "bucket" and key not in used:
            rows.delete(key)
        else:
            rows.store(key, replace(quota, used=used[key]))
