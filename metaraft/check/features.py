"""Checks the rows of individual features, such as backups and replication, against the rows that they reference and
count.

This is part of `trilith check`, and only reads rows.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import chain, combinations

from metaraft.protocol.model import StorageClass
from metaraft.rows import replication as stored
from metaraft.rows.backups import all_backup_records, backup_record_key, fail_abandoned_run
from metaraft.rows.bucket_snapshots.versions import find_live_or_preserved_row
from metaraft.rows.classes import all_storage_classes
from metaraft.rows.inventory import inventories_of, inventory_due_key, inventory_key, report_file_key
from metaraft.rows.lookups import (
    decode_bucket,
    decode_chunk,
    decode_upload,
    decode_version,
    read_cluster_state,
    rows_with_prefix,
)
from metaraft.rows.rewrites import decode_progress, decode_queued
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    object_key_of,
    prefix_range_end,
    space_key,
    unreferenced_chunk_key,
    upload_assembly_key,
    version_key,
    versions_prefix,
)
from metaraft.rows.slices import read_steward_shares
from metaraft.rows.version_ids import version_id_index_key

_REWRITE_TOTAL_FIELDS = ("left", "left_bytes", "staged_bytes", "failed")
_SPACE_PREFIX_BYTES = len(space_key(0))


def find_rewrite_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each entry of the rewrite queue whose version or rewritten parts are missing, and for each
    wrong total of a bucket."""
    differences: Counter[tuple[int, str]] = Counter()
    for key, value in rows_with_prefix(rows, space_key(space, Kind.REWRITE)):
        queued, bucket_id = decode_queued(value), int.from_bytes(key[_SPACE_PREFIX_BYTES:VERSION_HEAD_BYTES])
        name = f"{object_key_of(key)!r} in the bucket with id {bucket_id}"
        if find_live_or_preserved_row(rows, key) is None:
            yield f"a version of {name} is queued for a rewrite, but does not exist"
        if queued.draft is not None and rows.get(upload_assembly_key(space, queued.draft.upload_id)) is None:
            yield f"the unfinished rewrite of {name} is missing the metadata record of its parts (ASSEMBLY row)"
        counted = (1, queued.size, 0 if queued.draft is None else queued.draft.staged_bytes, bool(queued.error))
        differences.update({(bucket_id, one): count for one, count in zip(_REWRITE_TOTAL_FIELDS, counted, strict=True)})
    for key, value in rows_with_prefix(rows, space_key(space, Kind.REWRITE_PROGRESS)):
        progress = decode_progress(value)
        differences.subtract(
            {(int.from_bytes(key[_SPACE_PREFIX_BYTES:]), one): getattr(progress, one) for one in _REWRITE_TOTAL_FIELDS}
        )
    for (bucket_id, one), difference in sorted(differences.items()):
        if difference:
            yield f"the rewrite progress counter `{one}` of the bucket with id {bucket_id} is off by {-difference:+}"


def find_backup_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each inconsistent backup record, and for each running full backup that needs a chunk which is
    marked as garbage."""
    for record in all_backup_records(rows, space):
        name, run = record.destination, fail_abandoned_run(record, read_cluster_state(rows)).running
        if rows.get(backup_record_key(space, name)) is None or (record.failed is None) != (record.failures == 0):
            yield f"the record of the backups to {name!r} is stored under the wrong key, or has a wrong failure count"
        if run is not None and run.full and _has_garbage_chunk_since_revision(rows, space, run.revision):
            yield f"the running backup to {name!r} needs a chunk that is already marked for garbage collection"


def _has_garbage_chunk_since_revision(rows: Reader, space: int, revision: int) -> bool:
    held = rows.scan(unreferenced_chunk_key(space, revision, b"", b""), prefix_range_end(space_key(space, Kind.ZERO)))
    chunks = (rows.get(space_key(space, Kind.CHUNK) + key[-SCHEME_BYTES - CHUNK_ID_BYTES :]) for key, _ in held)
    return any(row is not None and decode_chunk(row).garbage for row in chunks)


def find_storage_class_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each storage class whose counters do not match its versions and uploads."""
    defined = {one.storage_class: (one.bytes, one.objects, one.uploads) for one in all_storage_classes(rows).values()}
    if not defined:  # avoids scanning all versions in a cluster without storage classes
        return
    size, objects, uploads = (Counter[StorageClass | None]() for _ in range(3))
    for _, value in chain(*(rows_with_prefix(rows, space_key(space, kind)) for kind in (Kind.VERSION, Kind.PAST))):
        version = decode_version(value)
        size[version.storage_class] += version.size
        objects[version.storage_class] += 1
    uploads.update(
        decode_upload(value).storage_class for _, value in rows_with_prefix(rows, space_key(space, Kind.UPLOAD))
    )
    for one in filter(None, dict.fromkeys((*defined, *objects, *uploads))):
        if (found := (size[one], objects[one], uploads[one])) != defined.get(one):
            yield (
                f"the storage class {one.name} has (bytes, versions, uploads) = {found}, "
                f"but its counters show {defined.get(one)}"
            )


def find_inventory_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each inventory row that is missing or orphaned, judging by the buckets and their
    inventories."""
    expected = set()
    for bucket in [decode_bucket(value) for _, value in rows_with_prefix(rows, space_key(space, Kind.BUCKET))]:
        for one in inventories_of(rows, bucket):
            expected.add(inventory_key(bucket, one.name))
            if one.due_ms is not None:
                expected.add(inventory_due_key(bucket, one.name, one.due_ms))
            if one.running is not None:
                expected.update(report_file_key(bucket, one.running, number) for number in range(one.running.files))
    kinds = (Kind.INVENTORY, Kind.INVENTORY_DUE, Kind.REPORT_FILE)
    found = {key for kind in kinds for key, _ in rows_with_prefix(rows, space_key(space, kind))}
    for key in sorted(expected ^ found):
        yield (
            f"the inventory metadata row {Kind(key[0]).name} {key[1:].hex()} is "
            f"{'orphaned' if key in found else 'missing'}"
        )


def find_replication_backlog_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield a message for each replication link whose backlog does not match its counters or the bucket's versions."""
    for link in stored.all_replication_links(rows, space):
        if link.removed:
            continue
        start = stored.backlog_prefix(space, link.link_id, b"k")
        waiting = size = failed = stray = 0
        for _, value in rows_with_prefix(rows, start):
            one = stored.decode_waiting(value)
            waiting, size, failed = waiting + 1, size + one.size, failed + one.failed
            version = version_key(versions_prefix(space, link.bucket_id, one.key.encode()), one.revision)
            stray += rows.get(version) is None or rows.get(stored.backlog_date_key(space, link.link_id, one)) is None
        express = stored.backlog_prefix(space, link.link_id, b"e")
        for row_key, _ in rows_with_prefix(rows, express):
            stray += stored.next_backlog_entry(rows, space, link.link_id, row_key[len(express) : -1].decode()) is None
        name = f"the replication backlog of the bucket {link.bucket} for the target {link.target}"
        if (waiting, size, failed) != (link.waiting, link.waiting_bytes, link.failed):
            counted = f"{link.waiting} versions, {link.waiting_bytes} bytes and {link.failed} failures"
            yield f"{name} has {waiting} versions, {size} bytes and {failed} failures, but its counters show {counted}"
        if stray:
            yield f"{name} has {stray} entries that refer to a missing version or are missing from its date index"


def find_overlapping_steward_assignments(rows: Reader) -> Iterator[str]:
    """Yield a message for each pair of stewards that could work on the same key, because their shares of the work
    overlap."""
    for one, other in combinations(read_steward_shares(rows).held, 2):
        if one.share.slices & other.share.slices or one.share.epoch == other.share.epoch:
            yield (
                f"the stewards {one.holder} and {other.holder} have overlapping work assignments, "
                "or the same fencing epoch"
            )


def find_version_id_errors(rows: Reader, space: int) -> Iterator[str]:
    """Yield messages with the number of missing and of orphaned rows in the index of version ids (GIVEN_ID rows)."""
    needed = found = 0
    for kind in (Kind.VERSION, Kind.PAST):
        for row_key, value in rows_with_prefix(rows, space_key(space, kind)):
            if (key := version_id_index_key(row_key, decode_version(value))) is not None:
                needed += 1
                found += rows.get(key) is not None
    if found < needed:
        yield f"object versions that cannot be found by their version id: {needed - found}"
    if extra := sum(1 for _ in rows_with_prefix(rows, space_key(space, Kind.GIVEN_ID))) - found:
        yield f"entries in the index of version ids whose version does not exist: {extra}"
