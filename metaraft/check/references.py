"""Checks the reference counts and usage counters in a metadata snapshot against the rows that they count. Only reads
rows.

A snapshot has the rows of one log index, so a difference is always an error and never a change in progress. Three kinds
of rows reference chunks: versions (live or preserved), parts (of uploads, objects and rewrite drafts), and trash rows.
A trash row keeps its references until the steward removes them. A referenced stripe references each of its fragments
once.

Memory use does not grow with the number of chunks. The first bytes of a chunk's id select a group, and the next bytes,
which are a hash, are the chunk's weight. In each group, the sum of count times weight over the chunk rows must equal
the sum of the weights over all references. The chunks are counted individually only in groups where the sums differ, a
few groups at a time.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import batched, chain

from metaraft.check.bucket_snapshots import find_snapshot_errors
from metaraft.check.features import (
    find_backup_errors,
    find_inventory_errors,
    find_overlapping_steward_assignments,
    find_replication_backlog_errors,
    find_rewrite_errors,
    find_storage_class_errors,
    find_version_id_errors,
)
from metaraft.check.feeds import find_feed_errors
from metaraft.check.iam import find_iam_errors
from metaraft.check.named_keys import verify_named_key_use_counts
from metaraft.protocol.check import ChunkRefcountMismatch, UsageMismatch, WrongCounters
from metaraft.protocol.model import DEFAULT_SPACE, DeleteMarker, Part, Parts, Usage, Version, parse_scheme
from metaraft.rows.lookups import (
    decode_bucket,
    decode_chunk,
    decode_part_chunks,
    decode_part_head,
    decode_stripe,
    decode_trash,
    decode_usage,
    decode_version,
    rows_with_prefix,
)
from metaraft.rows.quotas import find_quota_errors
from metaraft.rows.savings import compression_saving_key
from metaraft.rows.schema import (
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    owner_usage_key,
    scheme_bytes,
    space_key,
)

CHUNKS_LISTED_MAX = 100_000
"""The maximum number of chunks with a wrong reference count that the result lists (about 20 MB). The result still
counts all of them."""

_CHUNKS_PER_PASS_MAX = 1_000_000
"""The maximum number of chunks whose references are counted individually in one pass over the rows (about 200 MB of
memory)."""

_GROUP_BYTES = SCHEME_BYTES + 2
_WEIGHT_BYTES = 8
_SPACE_PREFIX_BYTES = len(space_key(0))


def find_wrong_counters(rows: Reader, space: int = DEFAULT_SPACE) -> WrongCounters:
    """Recompute all reference counts, usage counters and indexes of a space (deduplication namespace), and return those
    whose stored values are wrong."""
    usage = _UsageSums()
    sums: Counter[bytes] = Counter()
    for scheme_and_id in _iter_chunk_references(rows, space, usage):
        sums[scheme_and_id[:_GROUP_BYTES]] -= _chunk_weight(scheme_and_id)
    chunks = 0
    for scheme_and_id, count in _iter_stored_reference_counts(rows, space):
        sums[scheme_and_id[:_GROUP_BYTES]] += count * _chunk_weight(scheme_and_id)
        chunks += 1
    wrong = sorted(group for group, total in sums.items() if total)
    found = WrongCounters(0, [], list(usage.find_usage_errors(rows, space)), list(find_iam_errors(rows)))
    found.named_keys = verify_named_key_use_counts(rows, space)
    found.savings += usage.find_compression_saving_errors(rows, space)
    found.quotas += find_quota_errors(rows, space)
    found.feeds += find_feed_errors(rows, space)
    found.replication += find_replication_backlog_errors(rows, space)
    found.lifecycle += _find_lifecycle_errors(rows, space)
    found.classes += find_storage_class_errors(rows, space)
    found.rewrites += find_rewrite_errors(rows, space)
    found.backups += find_backup_errors(rows, space)
    found.inventory += find_inventory_errors(rows, space)
    found.version_ids += find_version_id_errors(rows, space)
    found.slices += find_overlapping_steward_assignments(rows)
    found.past += find_snapshot_errors(rows, space)
    for groups in batched(wrong, max(1, _CHUNKS_PER_PASS_MAX * len(sums) // max(1, chunks)), strict=False):
        for one in _recount_chunks_in_groups(rows, space, frozenset(groups)):
            found.wrong_chunks += 1
            if len(found.chunks) < CHUNKS_LISTED_MAX:
                found.chunks.append(one)
    return found


def _find_lifecycle_errors(rows: Reader, space: int) -> Iterator[str]:
    buckets = (decode_bucket(value) for _, value in rows_with_prefix(rows, space_key(space, Kind.BUCKET)))
    expected = {bucket.bucket_id for bucket in buckets if bucket.lifecycle}
    for kind in (Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN):
        found = {int.from_bytes(key[_SPACE_PREFIX_BYTES:]) for key, _ in rows_with_prefix(rows, space_key(space, kind))}
        for bucket_id in sorted(expected ^ found):
            yield (
                f"the lifecycle metadata row {kind.name} of the bucket with id {bucket_id} is "
                f"{'orphaned' if bucket_id in found else 'missing'}"
            )


def _chunk_weight(scheme_and_id: bytes) -> int:
    return int.from_bytes(scheme_and_id[_GROUP_BYTES : _GROUP_BYTES + _WEIGHT_BYTES], "big")


def _recount_chunks_in_groups(rows: Reader, space: int, groups: frozenset[bytes]) -> Iterator[ChunkRefcountMismatch]:
    """Count the references of each chunk in these groups, and yield the chunks whose stored count is wrong."""
    found = Counter(
        scheme_and_id for scheme_and_id in _iter_chunk_references(rows, space) if scheme_and_id[:_GROUP_BYTES] in groups
    )
    stored = {
        scheme_and_id: count
        for scheme_and_id, count in _iter_stored_reference_counts(rows, space)
        if scheme_and_id[:_GROUP_BYTES] in groups
    }
    for scheme_and_id in sorted(found.keys() | stored.keys()):
        if found[scheme_and_id] != stored.get(scheme_and_id):
            scheme, chunk_id = parse_scheme(scheme_and_id[:SCHEME_BYTES]), scheme_and_id[SCHEME_BYTES:].hex()
            yield ChunkRefcountMismatch(scheme, chunk_id, found[scheme_and_id], stored.get(scheme_and_id))


# ---- rows


def _scan_space_rows(rows: Reader, space: int, kind: Kind) -> Iterator[tuple[bytes, bytes]]:
    return rows_with_prefix(rows, space_key(space, kind))


def _iter_stored_reference_counts(rows: Reader, space: int) -> Iterator[tuple[bytes, int]]:
    """Yield a pair for each chunk, fragment and stripe: its redundancy scheme and id, encoded as in the row key, and
    its stored reference count."""
    for key, value in _scan_space_rows(rows, space, Kind.CHUNK):
        yield key[_SPACE_PREFIX_BYTES:], decode_chunk(value).count
    for key, value in _scan_space_rows(rows, space, Kind.STRIPE):
        yield key[_SPACE_PREFIX_BYTES:], decode_stripe(value).count


def _iter_chunk_references(rows: Reader, space: int, usage: _UsageSums | None = None) -> Iterator[bytes]:
    """Yield the encoded redundancy scheme and id of the referenced chunk, once for each reference. Also add the live
    versions to `usage`."""
    for key, value in chain(_scan_space_rows(rows, space, Kind.VERSION), _scan_space_rows(rows, space, Kind.PAST)):
        version = decode_version(value)
        if usage is not None and key[0] == Kind.VERSION:
            usage.add(key, version)
        if isinstance(version.body, Parts):
            yield from _iter_part_references(version.body.parts)
    for key, value in _scan_space_rows(rows, space, Kind.STRIPE):
        stripe = decode_stripe(value)
        for fragment_id in stripe.fragments if stripe.count else ():
            yield key[_SPACE_PREFIX_BYTES:][:SCHEME_BYTES] + fragment_id
    for _, value in _scan_space_rows(rows, space, Kind.TRASH):
        yield from _iter_part_references(decode_trash(value).parts)
    for key, value in _scan_space_rows(rows, space, Kind.PART_CHUNKS):
        head = rows.get(bytes([Kind.PART]) + key[1:])
        assert head is not None, "every PART_CHUNKS row must have a matching PART row"
        scheme = scheme_bytes(decode_part_head(head).scheme)
        for ref in decode_part_chunks(value):
            yield scheme + ref.chunk_id


def _iter_part_references(parts: Iterable[Part]) -> Iterator[bytes]:
    for part in parts:
        scheme = scheme_bytes(part.scheme)
        for ref in part.chunks:
            yield scheme + ref.chunk_id


class _UsageSums:
    """Adds up the usage of buckets and owners from their versions, for comparison with the stored counters."""

    def __init__(self) -> None:
        self._sums: dict[tuple[bytes, str], list[int]] = {}  # bytes and objects, keyed by bucket and owner
        # Bytes that compression saves, keyed by bucket id; the key None has the total of all buckets.
        self._saved: Counter[int | None] = Counter()

    def add(self, key: bytes, version: Version) -> None:
        """Add a version to the totals. `key` is the key of the version's row."""
        if not isinstance(version.body, DeleteMarker):
            total = self._sums.setdefault((key[1:VERSION_HEAD_BYTES], version.owner), [0, 0])
            total[0] += version.size
            total[1] += 1
        if saved_bytes := version.saved_bytes:
            self._saved.update(
                {int.from_bytes(key[_SPACE_PREFIX_BYTES:VERSION_HEAD_BYTES]): saved_bytes, None: saved_bytes}
            )

    def find_compression_saving_errors(self, rows: Reader, space: int) -> Iterator[str]:
        """Yield a message for each stored count of compression savings that differs from the computed total."""
        errors = Counter({key: decode_usage(value).bytes for key, value in _scan_space_rows(rows, space, Kind.SAVING)})
        errors.subtract({compression_saving_key(space, bucket_id): saved for bucket_id, saved in self._saved.items()})
        for key, error in sorted(errors.items()):
            if error:
                name = (
                    "all buckets"
                    if key == compression_saving_key(space)
                    else f"the bucket with id {int.from_bytes(key[_SPACE_PREFIX_BYTES:])}"
                )
                yield f"the counter of the bytes saved by compression in {name} is off by {error:+}"

    def find_usage_errors(self, rows: Reader, space: int) -> Iterator[UsageMismatch]:
        """Yield each usage counter of a bucket or an owner that differs from the computed total. A missing row means a
        usage of 0."""
        sizes: Counter[bytes] = Counter()
        objects: Counter[bytes] = Counter()
        for (bucket, owner), (size, count) in self._sums.items():
            for row_key in (bytes([Kind.BUCKET_USAGE]) + bucket, owner_usage_key(space, owner)):
                sizes[row_key] += size
                objects[row_key] += count
        kinds = (Kind.BUCKET_USAGE, Kind.OWNER_USAGE)
        stored = {key: decode_usage(value) for kind in kinds for key, value in _scan_space_rows(rows, space, kind)}
        for key in sorted(stored.keys() | objects.keys()):
            found, kept = Usage(sizes[key], objects[key]), stored.get(key, Usage())
            if found == kept:
                continue
            if key[0] == Kind.OWNER_USAGE:
                yield UsageMismatch("", key[_SPACE_PREFIX_BYTES:].decode(), found, kept)
                continue
            row = rows.get(bytes([Kind.BUCKET]) + key[1:])
            yield UsageMismatch(key.hex() if row is None else decode_bucket(row).name, "", found, kept)
