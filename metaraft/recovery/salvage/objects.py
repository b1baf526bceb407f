"""Decides which salvaged versions are kept, and hides the versions that may not be the newest of their keys.

A doubtful version is moved to a bucket that only root can access, because it may have been deleted, replaced or
restricted.
"""

from collections.abc import Iterator
from itertools import groupby

from msgspec.structs import replace

from metaraft.protocol.locks import BucketLock, Lock
from metaraft.protocol.model import DEFAULT_SPACE, Assembled, Bucket, Coded, DeleteMarker, Part, Parts, Upload, Version
from metaraft.recovery.salvage.buckets import bucket_id_of, name_bucket, rows_of
from metaraft.recovery.salvage.draft import Draft
from metaraft.recovery.salvage.findings import Closed, Report
from metaraft.recovery.salvage.gaps import below, only
from metaraft.rows import schema
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES
from metaraft.rows.lookups import decode_stripe, decode_upload, decode_version, find_part
from metaraft.rows.named_keys import find_named_key, named_key_key
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, object_key_of, prefix
from metaraft.rows.version_ids import given_id_key
from metaraft.state.counters import Counters
from metaraft.state.objects import invalid_part

NOBODY = "lost+found"
"""The owner id of doubtful versions that were moved to a lost-and-found bucket. No account has this id."""

_PART_KINDS = (Kind.PART, Kind.PART_CHUNKS)


def marker(bucket: Bucket, revision: int, date_ms: int) -> Version:
    return Version(revision, date_ms, 0, "", "", DeleteMarker(), owner=bucket.owner, null=False)


def sort_out(rows: Draft, counters: Counters, buckets: dict[int, Bucket], report: Report) -> dict[int, Bucket]:
    """Remove the versions and uploads that are incomplete or doubtful, and add their keys to the gaps. Doubtful
    versions that are complete move to new lost-and-found buckets, which are returned by id."""
    aside: dict[int, Bucket] = {}
    first_new = counters.state.next_bucket_id
    for key, value in rows.each(Kind.VERSION, Kind.PAST):
        if (number := bucket_id_of(key)) >= first_new:
            continue
        version = decode_version(value)
        is_whole = number in buckets and _has_key(rows, version) and _has_content(rows, version)
        if is_whole and not any(one in rows.gaps for one in (key, *_part_keys(version))):
            continue
        rows.delete(key)
        rows.gaps.add(only(key))
        if is_whole and not isinstance(version.body, DeleteMarker):
            if number not in aside:
                aside[number] = _bucket_beside(rows, counters, buckets[number])
            _set_aside(rows, aside[number], key, version)
            new, old = (f"{one[number].name}/{object_key_of(key)}" for one in (aside, buckets))
            report(
                Closed(
                    "copy",
                    new,
                    "this object version may have been replaced or deleted",
                    revision=version.revision,
                    former=old,
                )
            )
    for key, value in rows.each(Kind.UPLOAD):
        if not _is_whole_upload(rows, decode_upload(value)):
            rows.delete(key)
            rows.gaps.add(only(key))
    return {one.bucket_id: one for one in aside.values()}


def hide_outdated(rows: Draft, counters: Counters, bucket: Bucket, report: Report) -> None:
    """Put a delete marker on each key that may have lost a newer version or delete marker, and rebuild the index of
    null versions (NULL rows)."""
    if bucket.versioning == "off":
        return
    for versions, group in groupby(rows.each(rows_of(bucket, Kind.VERSION)), lambda row: row[0][:-REVISION_BYTES]):
        is_newest, has_null = True, False
        for key, value in group:
            version = decode_version(value)
            if is_newest and rows.gaps.within((versions, key)) and not isinstance(version.body, DeleteMarker):
                is_newest, revision = False, counters.revise(bucket.space)
                rows.store(schema.version_key(versions, revision), marker(bucket, revision, counters.state.date_ms))
                name = f"{bucket.name}/{object_key_of(key)}"
                report(Closed("object", name, "a newer version or a delete marker may be lost", revision=revision))
            if version.null and has_null:  # a newer null version has replaced this one
                rows.delete(key)
            elif version.null and not is_newest:
                rows.store(prefix(Kind.NULL) + versions[1:], version.revision)
            is_newest, has_null = False, has_null or version.null


def index_given_ids(rows: Draft) -> None:
    """Rebuild the index of version ids that were copied from other stores (GIVEN_ID rows)."""
    rows.clear(Kind.GIVEN_ID)
    for key, value in rows.each(Kind.VERSION, Kind.PAST):
        if (id_row := given_id_key(key, decode_version(value))) is not None:
            rows.put(id_row, b"")


def _bucket_beside(rows: Draft, counters: Counters, old: Bucket) -> Bucket:
    state, name = counters.state, f"lost-found-{old.name}"[:63].rstrip(".-")
    new = Bucket(name, state.next_bucket_id, old.space, state.date_ms, NOBODY, old.scheme, "enabled")
    state.next_bucket_id += 1
    return name_bucket(rows, replace(new, lock=old.lock and BucketLock()))


def _set_aside(rows: Draft, bucket: Bucket, key: bytes, version: Version) -> None:
    """Store a doubtful version in the lost-and-found bucket. If the bucket has object lock, the version gets a legal
    hold, because a hold or a longer retention may have been lost."""
    lock = replace(version.lock or Lock(), hold=True) if bucket.lock else None
    moved = replace(version, owner=NOBODY, null=False, acl=None, lock=lock, replicas=None, ended=0, stored_id="")
    rows.store(rows_of(bucket, Kind.VERSION) + key[VERSION_HEAD_BYTES:], moved)


def _part_keys(version: Version) -> Iterator[bytes]:
    if isinstance(body := version.body, Assembled):
        for number, _ in body.parts:
            yield from (schema.part_key(DEFAULT_SPACE, body.upload_id, number, kind) for kind in _PART_KINDS)


def _has_key(rows: Draft, stored: Version | Upload) -> bool:
    wrapped = stored.encryption.by_named_key if stored.encryption else None
    if wrapped is None or named_key_key(wrapped.name) not in rows.gaps:
        return True
    key = find_named_key(rows, wrapped.name)
    return key is not None and key.version_of(wrapped) is not None


def _has_content(rows: Draft, version: Version) -> bool:
    if isinstance(body := version.body, Assembled):
        return all(_part_size(rows, body.upload_id, number) == size for number, size in body.parts)
    return not isinstance(body, Parts) or all(_has_stripes(rows, part) for part in body.parts)


def _is_whole_upload(rows: Draft, upload: Upload) -> bool:
    heads = schema.parts_key(DEFAULT_SPACE, upload.upload_id)
    if not _has_key(rows, upload) or any(rows.gaps.within(below(prefix(kind) + heads[1:])) for kind in _PART_KINDS):
        return False
    return all(_part_size(rows, upload.upload_id, schema.part_number(key)) is not None for key, _ in rows.each(heads))


def _part_size(rows: Draft, upload_id: bytes, number: int) -> int | None:
    """Return the size of a part, or None if its rows are incomplete."""
    if rows.get(schema.part_key(DEFAULT_SPACE, upload_id, number, Kind.PART_CHUNKS)) is None:
        return None
    part = find_part(rows, DEFAULT_SPACE, upload_id, number)
    return part.size if part and invalid_part(part) is None and _has_stripes(rows, part) else None


def _has_stripes(rows: Draft, part: Part) -> bool:
    """Return whether each erasure-coded chunk of a part has the rows that it needs: its stripe row, and the row of at
    least one fragment, which has the size of all fragments."""
    scheme = schema.scheme_bytes(part.scheme)
    for ref in part.chunks if isinstance(part.scheme, Coded) else ():
        row = rows.get(schema.stripe_key(DEFAULT_SPACE, scheme, ref.chunk_id))
        fragments = decode_stripe(row).fragments if row else ()
        if not any(rows.get(schema.chunk_key(DEFAULT_SPACE, scheme, one)) for one in fragments):
            return False
    return True
