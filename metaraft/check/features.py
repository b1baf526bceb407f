"""Compares the rows of single features with the rows that they name and count, for `trilith check`. Pure reads."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain, combinations

from metaraft.protocol.model import StorageClass
from metaraft.rows import replication as stored
from metaraft.rows.backups import all_backups, backup_key, without_abandoned
from metaraft.rows.bucket_snapshots.versions import stored_version
from metaraft.rows.classes import all_classes
from metaraft.rows.inventory import due_key, file_key, inventories_of, inventory_key
from metaraft.rows.lookups import decode_bucket, decode_chunk, decode_upload, decode_version, rows_below, state_of
from metaraft.rows.rewrites import decode_progress, decode_queued
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    assembly_key,
    object_key_of,
    space_key,
    successor,
    version_key,
    versions_key,
    zero_key,
)
from metaraft.rows.slices import shares_of
from metaraft.rows.version_ids import given_id_key

_SUMS = ("left", "left_bytes", "staged_bytes", "failed")
_SPACE_BYTES = len(space_key(0))


def wrong_rewrites(rows: Reader, space: int) -> Iterator[str]:
    """Describe each queued version or draft that does not exist, and each wrong sum of a bucket."""
    differences: Counter[tuple[int, str]] = Counter()
    for key, value in rows_below(rows, space_key(space, Kind.REWRITE)):
        queued, bucket_id = decode_queued(value), int.from_bytes(key[_SPACE_BYTES:VERSION_HEAD_BYTES])
        name = f"{object_key_of(key)!r} in bucket {bucket_id}"
        if stored_version(rows, key) is None:
            yield f"a version of {name} waits for a rewrite, but does not exist"
        if queued.draft is not None and rows.get(assembly_key(space, queued.draft.upload_id)) is None:
            yield f"the draft of a rewrite of {name} has no ASSEMBLY row"
        counted = (1, queued.size, 0 if queued.draft is None else queued.draft.staged_bytes, bool(queued.error))
        differences.update({(bucket_id, one): count for one, count in zip(_SUMS, counted, strict=True)})
    for key, value in rows_below(rows, space_key(space, Kind.REWRITE_PROGRESS)):
        progress = decode_progress(value)
        differences.subtract({(int.from_bytes(key[_SPACE_BYTES:]), one): getattr(progress, one) for one in _SUMS})
    for (bucket_id, one), difference in sorted(differences.items()):
        if difference:
            yield f"the sum `{one}` over the rewrites of bucket {bucket_id} is off by {-difference:+}"


def wrong_backups(rows: Reader, space: int) -> Iterator[str]:
    """A sentence for each record of backups that is wrong, and for each hold of a full run that was not kept."""
    for record in all_backups(rows, space):
        name, run = record.destination, without_abandoned(record, state_of(rows)).running
        if rows.get(backup_key(space, name)) is None or (record.failed is None) != (record.failures == 0):
            yield f"the record of backups to {name!r} has a wrong key or a wrong count of failures"
        if run is not None and run.full and _has_garbage_since(rows, space, run.revision):
            yield f"the backup to {name!r} holds a chunk that is marked as garbage"


def _has_garbage_since(rows: Reader, space: int, revision: int) -> bool:
    held = rows.scan(zero_key(space, revision, b"", b""), successor(space_key(space, Kind.ZERO)))
    chunks = (rows.get(space_key(space, Kind.CHUNK) + key[-SCHEME_BYTES - CHUNK_ID_BYTES :]) for key, _ in held)
    return any(row is not None and decode_chunk(row).garbage for row in chunks)


def wrong_classes(rows: Reader, space: int) -> Iterator[str]:
    """A line for each storage class whose counts differ from its versions and uploads."""
    defined = {one.storage_class: (one.bytes, one.objects, one.uploads) for one in all_classes(rows).values()}
    if not defined:  # spares clusters without classes a pass over all versions
        return
    size, objects, uploads = (Counter[StorageClass | None]() for _ in range(3))
    for _, value in chain(*(rows_below(rows, space_key(space, kind)) for kind in (Kind.VERSION, Kind.PAST))):
        version = decode_version(value)
        size[version.storage_class] += version.size
        objects[version.storage_class] += 1
    uploads.update(decode_upload(value).storage_class for _, value in rows_below(rows, space_key(space, Kind.UPLOAD)))
    for one in filter(None, dict.fromkeys((*defined, *objects, *uploads))):
        if (found := (size[one], objects[one], uploads[one])) != defined.get(one):
            yield f"the class {one.name} has (bytes, versions, uploads) {found}, but counts {defined.get(one)}"


def wrong_inventory_rows(rows: Reader, space: int) -> Iterator[str]:
    """A sentence for each row of an inventory that is missing or left over, by the other rows and the buckets."""
    expected = set()
    for bucket in [decode_bucket(value) for _, value in rows_below(rows, space_key(space, Kind.BUCKET))]:
        for one in inventories_of(rows, bucket):
            expected.add(inventory_key(bucket, one.name))
            if one.due_ms is not None:
                expected.add(due_key(bucket, one.name, one.due_ms))
            if one.running is not None:
                expected.update(file_key(bucket, one.running, number) for number in range(one.running.files))
    kinds = (Kind.INVENTORY, Kind.INVENTORY_DUE, Kind.REPORT_FILE)
    found = {key for kind in kinds for key, _ in rows_below(rows, space_key(space, kind))}
    for key in sorted(expected ^ found):
        yield f"the {Kind(key[0]).name} row {key[1:].hex()} is {'left over' if key in found else 'missing'}"


def wrong_backlogs(rows: Reader, space: int) -> Iterator[str]:
    """A line for each link of replication whose backlog disagrees with its counters or its versions."""
    for link in stored.all_links(rows, space):
        if link.removed:
            continue
        start = stored.backlog_key(space, link.link_id, b"k")
        waiting = size = failed = stray = 0
        for _, value in rows_below(rows, start):
            one = stored.decode_waiting(value)
            waiting, size, failed = waiting + 1, size + one.size, failed + one.failed
            version = version_key(versions_key(space, link.bucket_id, one.key.encode()), one.revision)
            stray += rows.get(version) is None or rows.get(stored.date_key(space, link.link_id, one)) is None
        express = stored.backlog_key(space, link.link_id, b"e")
        for row_key, _ in rows_below(rows, express):
            stray += stored.next_waiting(rows, space, link.link_id, row_key[len(express) : -1].decode()) is None
        name = f"the backlog of {link.bucket} for the target {link.target}"
        if (waiting, size, failed) != (link.waiting, link.waiting_bytes, link.failed):
            counted = f"{link.waiting}, {link.waiting_bytes} and {link.failed}"
            yield f"{name} has {waiting} versions, {size} bytes and {failed} failures, but counts {counted}"
        if stray:
            yield f"{name} has {stray} rows without a version or a date"


def wrong_shares(rows: Reader) -> Iterator[str]:
    """A line for each two stewards that could work on the same key."""
    for one, other in combinations(shares_of(rows).held, 2):
        if one.share.slices & other.share.slices or one.share.epoch == other.share.epoch:
            yield f"{one.holder} and {other.holder} have a slice or an epoch in common"


def wrong_id_rows(rows: Reader, space: int) -> Iterator[str]:
    """Describes the GIVEN_ID rows that are missing or left over, by the versions that they lead to."""
    needed = found = 0
    for kind in (Kind.VERSION, Kind.PAST):
        for row_key, value in rows_below(rows, space_key(space, kind)):
            if (key := given_id_key(row_key, decode_version(value))) is not None:
                needed += 1
                found += rows.get(key) is not None
    if found < needed:
        yield f"versions that cannot be found by their ids: {needed - found}"
    if extra := sum(1 for _ in rows_below(rows, space_key(space, Kind.GIVEN_ID))) - found:
        yield f"ids without a version: {extra}"
