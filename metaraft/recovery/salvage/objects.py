"""Decides which salvaged object versions are kept, and hides the versions that may not be the newest of their keys.

A version whose row may be outdated is moved to a bucket that only root can access, because it may have been deleted,
replaced or restricted since.
That bucket is `lost-found-BUCKET`. A multipart object with a doubtful part moves there too, because it may contain an
earlier upload of that part. It is kept, because it is the only copy of the other parts.
"""

from collections.abc import Iterator
from itertools import groupby

from msgspec.structs import replace

from metaraft.protocol.locks import BucketLock, Lock
from metaraft.protocol.model import (
    DEFAULT_SPACE,
    AssembledBody,
    Bucket,
    DeleteMarker,
    ErasureCoded,
    Part,
    Parts,
    Upload,
    Version,
)
from metaraft.recovery.salvage.buckets import bucket_id_of, bucket_rows_prefix, store_bucket_with_unique_name
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.findings import BlockedFinding, FindingReporter
from metaraft.recovery.salvage.gaps import prefix_range, single_key_range
from metaraft.rows import schema
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES
from metaraft.rows.lookups import decode_stripe, decode_upload, decode_version, find_part
from metaraft.rows.named_keys import find_named_key, named_key_row_key
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, kind_prefix, object_key_of
from metaraft.rows.version_ids import version_id_index_key
from metaraft.state.counters import Counters
from metaraft.state.objects import invalid_part_reason

LOST_AND_FOUND_OWNER = "lost+found"
"""The owner id of possibly outdated object versions that a salvage has moved to a lost-and-found bucket. No account has
this id."""

_PART_KINDS = (Kind.PART, Kind.PART_CHUNKS)


def new_delete_marker(bucket: Bucket, revision: int, date_ms: int) -> Version:
    return Version(revision, date_ms, 0, "", "", DeleteMarker(), owner=bucket.owner, null=False)


def remove_possibly_outdated_versions(
    rows: SalvageDatabase, counters: Counters, buckets: dict[int, Bucket], report: FindingReporter
) -> dict[int, Bucket]:
    """Remove the object versions and uploads that are incomplete or possibly outdated, and mark their row keys as
    unknown (gaps). Possibly outdated versions that are complete move to new lost-and-found buckets, which are returned
    by id."""
    aside: dict[int, Bucket] = {}
    first_new = counters.state.next_bucket_id
    for key, value in rows.scan_prefixes(Kind.VERSION, Kind.PAST):
        if (number := bucket_id_of(key)) >= first_new:
            continue
        version = decode_version(value)
        is_intact = number in buckets and _has_encryption_key(rows, version) and _has_content(rows, version)
        if is_intact and not any(one in rows.gaps for one in (key, *_part_keys(version))):
            continue
        rows.delete(key)
        rows.gaps.add(single_key_range(key))
        if is_intact and not isinstance(version.body, DeleteMarker):
            if number not in aside:
                aside[number] = _create_lost_and_found_bucket(rows, counters, buckets[number])
            _store_in_lost_and_found(rows, aside[number], key, version)
            new, old = (f"{one[number].name}/{object_key_of(key)}" for one in (aside, buckets))
            report(
                BlockedFinding(
                    "copy",
                    new,
                    "this object version may have been replaced or deleted",
                    revision=version.revision,
                    previous=old,
                )
            )
    for key, value in rows.scan_prefixes(Kind.UPLOAD):
        if not _is_upload_intact(rows, decode_upload(value)):
            rows.delete(key)
            rows.gaps.add(single_key_range(key))
    return {one.bucket_id: one for one in aside.values()}


def hide_outdated_versions(rows: SalvageDatabase, counters: Counters, bucket: Bucket, report: FindingReporter) -> bool:
    """Put a delete marker on each key that may have lost a newer version or delete marker, and rebuild the index of
    null versions (NULL rows). Return whether a version was hidden."""
    if bucket.versioning == "off":
        return False
    has_hidden = False
    for versions, group in groupby(
        rows.scan_prefixes(bucket_rows_prefix(bucket, Kind.VERSION)), lambda row: row[0][:-REVISION_BYTES]
    ):
        is_newest, has_null = True, False
        for key, value in group:
            version = decode_version(value)
            if is_newest and rows.gaps.intersection((versions, key)) and not isinstance(version.body, DeleteMarker):
                is_newest, revision = False, counters.next_revision(bucket.space)
                rows.store(
                    schema.version_key(versions, revision), new_delete_marker(bucket, revision, counters.state.date_ms)
                )
                name, has_hidden = f"{bucket.name}/{object_key_of(key)}", True
                report(
                    BlockedFinding("object", name, "a newer version or a delete marker may be lost", revision=revision)
                )
            if version.null and has_null:  # a newer null version has replaced this one
                rows.delete(key)
            elif version.null and not is_newest:
                rows.store(kind_prefix(Kind.NULL) + versions[1:], version.revision)
            is_newest, has_null = False, has_null or version.null
    return has_hidden


def rebuild_imported_version_id_index(rows: SalvageDatabase) -> None:
    """Rebuild the index of version ids that were copied from other stores (GIVEN_ID rows)."""
    rows.delete_prefixes(Kind.GIVEN_ID)
    for key, value in rows.scan_prefixes(Kind.VERSION, Kind.PAST):
        if (id_row := version_id_index_key(key, decode_version(value))) is not None:
            rows.put(id_row, b"")


def _create_lost_and_found_bucket(rows: SalvageDatabase, counters: Counters, old: Bucket) -> Bucket:
    state, name = counters.state, f"lost-found-{old.name}"[:63].rstrip(".-")
    new = Bucket(name, state.next_bucket_id, old.space, state.date_ms, LOST_AND_FOUND_OWNER, old.scheme, "enabled")
    state.next_bucket_id += 1
    return store_bucket_with_unique_name(rows, replace(new, lock=old.lock and BucketLock()))


def _store_in_lost_and_found(rows: SalvageDatabase, bucket: Bucket, key: bytes, version: Version) -> None:
    """Store a possibly outdated object version in the lost-and-found bucket. If the bucket has object lock, the version
    gets a legal hold, because a legal hold or a longer retention may have been lost."""
    lock = replace(version.lock or Lock(), hold=True) if bucket.lock else None
    moved = replace(
        version, owner=LOST_AND_FOUND_OWNER, null=False, acl=None, lock=lock, replicas=None, ended=0, stored_id=""
    )
    rows.store(bucket_rows_prefix(bucket, Kind.VERSION) + key[VERSION_HEAD_BYTES:], moved)


def _part_keys(version: Version) -> Iterator[bytes]:
    if isinstance(body := version.body, AssembledBody):
        for number, _ in body.parts:
            yield from (schema.part_key(DEFAULT_SPACE, body.upload_id, number, kind) for kind in _PART_KINDS)


def _has_encryption_key(rows: SalvageDatabase, stored: Version | Upload) -> bool:
    wrapped = stored.encryption.key_wrapped_by_named_key if stored.encryption else None
    if wrapped is None or named_key_row_key(wrapped.name) not in rows.gaps:
        return True
    key = find_named_key(rows, wrapped.name)
    return key is not None and key.version_that_wrapped_key(wrapped) is not None


def _has_content(rows: SalvageDatabase, version: Version) -> bool:
    if isinstance(body := version.body, AssembledBody):
        return all(_part_size(rows, body.upload_id, number) == size for number, size in body.parts)
    return not isinstance(body, Parts) or all(_has_stripe_rows(rows, part) for part in body.parts)


def _is_upload_intact(rows: SalvageDatabase, upload: Upload) -> bool:
    heads = schema.upload_parts_prefix(DEFAULT_SPACE, upload.upload_id)
    if not _has_encryption_key(rows, upload) or any(
        rows.gaps.intersection(prefix_range(kind_prefix(kind) + heads[1:])) for kind in _PART_KINDS
    ):
        return False
    return all(
        _part_size(rows, upload.upload_id, schema.part_number(key)) is not None for key, _ in rows.scan_prefixes(heads)
    )


def _part_size(rows: SalvageDatabase, upload_id: bytes, number: int) -> int | None:
    """Return the size of a part, or None if its rows are incomplete."""
    if rows.get(schema.part_key(DEFAULT_SPACE, upload_id, number, Kind.PART_CHUNKS)) is None:
        return None
    part = find_part(rows, DEFAULT_SPACE, upload_id, number)
    return part.size if part and invalid_part_reason(part) is None and _has_stripe_rows(rows, part) else None


def _has_stripe_rows(rows: SalvageDatabase, part: Part) -> bool:
    """Return whether each erasure-coded chunk of a part has the rows that it needs: its stripe row, and the row of at
    least one fragment, which has the size of all fragments."""
    scheme = schema.scheme_bytes(part.scheme)
    for ref in part.chunks if isinstance(part.scheme, ErasureCoded) else ():
        row = rows.get(schema.stripe_key(DEFAULT_SPACE, scheme, ref.chunk_id))
        fragments = decode_stripe(row).fragments if row else ()
        if not any(rows.get(schema.chunk_key(DEFAULT_SPACE, scheme, one)) for one in fragments):
            return False
    return True
