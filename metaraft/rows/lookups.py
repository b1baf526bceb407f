"""Lookups that several queries and commands share, such as buckets by name, disks, and the holders of chunks. Only
reads rows.

Decoded buckets are cached by the bytes of their rows, so the cache is never stale.
"""

import functools
from collections.abc import Container, Iterable, Iterator

import msgspec

from metaraft.protocol.iam.changes import AccessChanges, Subjects
from metaraft.protocol.model import (
    Bucket,
    Chunk,
    ChunkRef,
    Disk,
    ErasureCoded,
    Part,
    PartHead,
    Scheme,
    Stripe,
    Upload,
    Usage,
    Version,
    parse_scheme,
)
from metaraft.protocol.queries.lifecycle import LifecycleScan, LifecycleTotals
from metaraft.protocol.queries.stripes import ListedFragment, ListedStripe
from metaraft.protocol.results import Failed, refused
from metaraft.rows.schema import (
    ACCESS_CHANGES_KEY,
    SCHEME_BYTES,
    STATE_KEY,
    BucketNameRow,
    Kind,
    Reader,
    Space,
    State,
    TrashRow,
    bucket_key,
    bucket_name_key,
    chunk_key,
    disk_key,
    kind_prefix,
    part_key,
    prefix_range_end,
    scheme_bytes,
    space_key,
    stripe_key,
)

BUCKET_NAME_CHARACTERS_MAX = 255
"""The longest bucket name that is looked up. It is far above the length of a valid name, and far below the size limit
of a row key."""

decode_name = functools.lru_cache(1024)(msgspec.msgpack.Decoder(BucketNameRow).decode)
decode_bucket = functools.lru_cache(1024)(msgspec.msgpack.Decoder(Bucket).decode)
decode_chunk = msgspec.msgpack.Decoder(Chunk).decode
decode_stripe = msgspec.msgpack.Decoder(Stripe).decode
decode_version = msgspec.msgpack.Decoder(Version).decode
decode_upload = msgspec.msgpack.Decoder(Upload).decode
decode_usage = msgspec.msgpack.Decoder(Usage).decode
decode_space = msgspec.msgpack.Decoder(Space).decode
decode_trash = msgspec.msgpack.Decoder(TrashRow).decode
decode_state = msgspec.msgpack.Decoder(State).decode
_decode_subjects = functools.lru_cache(1)(msgspec.msgpack.Decoder(tuple[int, ...]).decode)
_decode_disk = msgspec.msgpack.Decoder(Disk).decode
decode_scan = msgspec.msgpack.Decoder(LifecycleScan).decode
_decode_totals = msgspec.msgpack.Decoder(LifecycleTotals).decode
decode_part_head = msgspec.msgpack.Decoder(PartHead).decode
decode_part_chunks = msgspec.msgpack.Decoder(tuple[ChunkRef, ...]).decode


def rows_with_prefix(rows: Reader, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Return an iterator over the rows whose keys begin with `start`."""
    return rows.scan(start, prefix_range_end(start))


def read_cluster_state(rows: Reader) -> State:
    row = rows.get(STATE_KEY)
    return State() if row is None else decode_state(row)


def access_revision(rows: Reader) -> int:
    """Return the access revision, which counts the changes of access rules. 0 means unknown."""
    return read_cluster_state(rows).access_revision


def feature_level(rows: Reader) -> int:
    """Return the cluster's feature level.

    This is for queries. Commands must use their `Counters`, because the row is updated only at the end of a
    transaction.
    """
    return read_cluster_state(rows).level


def restores_end_ms(rows: Reader) -> int:
    """Return the time by which the restore of an archived object ends."""
    return read_cluster_state(rows).restores_end_ms


def access_changes(rows: Reader) -> AccessChanges:
    """Return the access revision, with the subjects (users, buckets and so on) of the most recent changes of access
    rules."""
    row = rows.get(ACCESS_CHANGES_KEY)
    return AccessChanges(access_revision(rows), () if row is None else _decode_subjects(row))


def access_changes_since(rows: Reader, known: int, state: State | None = None) -> tuple[int, Subjects]:
    """Return the access revision (the version of the access rules), and the subjects (users, buckets and so on) whose
    access rules have changed after the revision `known`.

    No subjects are returned if `known` is 0. A caller that has read the cluster's `state` passes it.
    """
    revision = (state or read_cluster_state(rows)).access_revision
    return revision, access_changes(rows).subjects_changed_after_revision(known) if 0 < known < revision else ()


def bucket_row(rows: Reader, name: str) -> bytes | None:
    """Return the encoded row of the bucket with this name, or None."""
    if not 0 < len(name) <= BUCKET_NAME_CHARACTERS_MAX:
        return None
    name_row = rows.get(bucket_name_key(name))
    if name_row is None:
        return None
    where = decode_name(name_row)
    row = rows.get(bucket_key(where.space, where.bucket_id))
    assert row is not None, "a name leads to a bucket"
    return row


def find_bucket(rows: Reader, name: str) -> Bucket | Failed:
    row = bucket_row(rows, name)
    return no_such_bucket_error(name) if row is None else decode_bucket(row)


def no_such_bucket_error(name: str) -> Failed:
    return refused("NoSuchBucket", f"there is no bucket {name!r}")


def no_such_upload_error(upload_id: bytes) -> Failed:
    return refused("NoSuchUpload", f"there is no upload {upload_id.hex()}")


def collect_chunk_holders(
    rows: Reader, space: int, scheme: Scheme, chunks: Iterable[ChunkRef], holders: dict[bytes, tuple[bytes, ...]]
) -> None:
    """Look up the disks that store each of these chunks, and add them to `holders` by chunk id.

    Does nothing for erasure-coded chunks; use `describe_stripe` for those.
    """
    if isinstance(scheme, ErasureCoded):
        return
    in_key = scheme_bytes(scheme)
    for ref in chunks:
        if ref.chunk_id not in holders:
            row = rows.get(chunk_key(space, in_key, ref.chunk_id))
            assert row is not None, "a version's chunks have rows"
            holders[ref.chunk_id] = decode_chunk(row).holders


def describe_stripe(
    rows: Reader, space: int, scheme: ErasureCoded, chunk_id: bytes, stripe: Stripe, registered: Container[bytes]
) -> ListedStripe:
    """Return a description of a stripe that lists, for each fragment, the `registered` disks that store it."""
    in_key, fragments = scheme_bytes(scheme), []
    for fragment_id in stripe.fragments:
        row = rows.get(chunk_key(space, in_key, fragment_id))
        assert row is not None, "a stripe's fragments have rows"
        chunk = decode_chunk(row)
        holders = tuple(disk_id for disk_id in chunk.holders if disk_id in registered)
        fragments.append(ListedFragment(fragment_id, chunk.size, holders))
    return ListedStripe(scheme, chunk_id, stripe.size, stripe.count, tuple(fragments))


def has_pending_conversion(rows: Reader, bucket: Bucket) -> bool:
    """Return whether a bucket has a pending conversion or rewrite, so that some of its data may not match its storage
    settings yet."""
    starts = (bucket_key(bucket.space, bucket.bucket_id, kind) for kind in (Kind.CONVERSION, Kind.REWRITE))
    return any(rows.first(start, prefix_range_end(start)) is not None for start in starts)


def lifecycle_scan(rows: Reader, bucket: Bucket) -> LifecycleScan:
    """Return the state of the latest lifecycle scan of a bucket. The bucket must have lifecycle rules."""
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.LIFECYCLE_SCAN))
    assert row is not None, "a bucket with rules has a scan"
    return decode_scan(row)


def lifecycle_totals(rows: Reader, space: int) -> LifecycleTotals:
    """Return the totals of all lifecycle scans in a space (metadata partition)."""
    row = rows.get(space_key(space, Kind.LIFECYCLE_TOTALS))
    return LifecycleTotals() if row is None else _decode_totals(row)


def all_disks(rows: Reader) -> Iterator[Disk]:
    """Return an iterator over all disks, including removed and replaced disks."""
    return (_decode_disk(value) for _, value in rows_with_prefix(rows, kind_prefix(Kind.DISK)))


class RegisteredDisks:
    """The set of ids of the disks that are registered and not removed. Chunk rows may still list removed disks, whose
    replicas do not count.

    A disk's row is read only when its id is tested.
    """

    def __init__(self, rows: Reader) -> None:
        self._rows = rows
        self._is_registered: dict[object, bool] = {}

    def __contains__(self, disk_id: object) -> bool:
        if disk_id not in self._is_registered:
            row = self._rows.get(disk_key(disk_id)) if isinstance(disk_id, bytes) else None
            self._is_registered[disk_id] = row is not None and _decode_disk(row).state != "removed"
        return self._is_registered[disk_id]


def schemes_with_chunk_rows(rows: Reader, space: int, kind: Kind = Kind.CHUNK) -> list[bytes]:
    """Return the schemes that have CHUNK rows (or STRIPE rows, depending on `kind`), encoded as in the row keys. Costs
    one seek per scheme."""
    start = space_key(space, kind)
    stop = prefix_range_end(start)
    size = len(start) + SCHEME_BYTES
    schemes = []
    position = start
    while (row := rows.first(position, stop)) is not None:
        schemes.append(row[0][len(start) : size])
        position = prefix_range_end(row[0][:size])
    return schemes


def erasure_schemes_in_use(rows: Reader, space: int, rows_max: int) -> tuple[ErasureCoded, ...]:
    """Return the erasure coding schemes that are in use.

    A scheme is in use if an object still references one of its stripes. A scheme with more than `rows_max` stripes also
    counts as in use, because no more stripes are read.
    """
    found = []
    for in_key in schemes_with_chunk_rows(rows, space, Kind.STRIPE):
        scheme, start = parse_scheme(in_key), stripe_key(space, in_key, b"")
        assert isinstance(scheme, ErasureCoded), "only coded schemes have stripes"
        stripes = enumerate(rows_with_prefix(rows, start))
        if any(number == rows_max or decode_stripe(row).count for number, (_, row) in stripes):
            found.append(scheme)
    return tuple(found)


def find_part(rows: Reader, space: int, upload_id: bytes, number: int) -> Part | None:
    """Return a part of a running or completed multipart upload with its chunk references, or None."""
    row = rows.get(part_key(space, upload_id, number))
    if row is None:
        return None
    head = decode_part_head(row)
    chunks = rows.get(part_key(space, upload_id, number, Kind.PART_CHUNKS))
    assert chunks is not None, "a part has a row of references, though it may be empty"
    return head.with_chunks(decode_part_chunks(chunks))
