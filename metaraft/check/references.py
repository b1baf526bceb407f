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

from metaraft.check.bucket_snapshots import wrong_snapshot_rows
from metaraft.check.features import (
    wrong_backlogs,
    wrong_backups,
    wrong_classes,
    wrong_id_rows,
    wrong_inventory_rows,
    wrong_rewrites,
    wrong_shares,
)
from metaraft.check.feeds import wrong_feed_rows
from metaraft.check.iam import wrong_access_rows
from metaraft.check.named_keys import compare_key_uses
from metaraft.protocol.check import ChunkCount, UsageCount, WrongCounters
from metaraft.protocol.model import DEFAULT_SPACE, DeleteMarker, Part, Parts, Usage, Version
from metaraft.rows.lookups import (
    decode_bucket,
    decode_chunk,
    decode_part_chunks,
    decode_part_head,
    decode_stripe,
    decode_trash,
    decode_usage,
    decode_version,
    rows_below,
)
from metaraft.rows.quotas import wrong_quotas
from metaraft.rows.savings import saving_key
from metaraft.rows.schema import (
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    owner_key,
    parse_scheme,
    scheme_bytes,
    space_key,
)

NAMED_MAX = 100_000
"""The maximum number of chunks with a wrong reference count that the result lists (about 20 MB). The result still
counts all of them."""

_AT_ONCE_MAX = 1_000_000
"""The maximum number of chunks whose references are counted individually in one pass over the rows (about 200 MB of
memory)."""

_GROUP_BYTES = SCHEME_BYTES + 2
_WEIGHT_BYTES = 8
_SPACE_BYTES = len(space_key(0))


def compare(rows: Reader, space: int = DEFAULT_SPACE) -> WrongCounters:
    """Recompute all reference counts, usage counters and indexes of a space, and return those whose stored values are
    wrong."""
    usage = _UsageSums()
    sums: Counter[bytes] = Counter()
    for place in _references(rows, space, usage):
        sums[place[:_GROUP_BYTES]] -= _weight(place)
    chunks = 0
    for place, count in _counts(rows, space):
        sums[place[:_GROUP_BYTES]] += count * _weight(place)
        chunks += 1
    wrong = sorted(group for group, total in sums.items() if total)
    found = WrongCounters(0, [], list(usage.differences(rows, space)), list(wrong_access_rows(rows)))
    found.named_keys = compare_key_uses(rows, space)
    found.savings += usage.wrong_savings(rows, space)
    found.quotas += wrong_quotas(rows, space)
    found.feeds += wrong_feed_rows(rows, space)
    found.replication += wrong_backlogs(rows, space)
    found.lifecycle += _wrong_lifecycle_rows(rows, space)
    found.classes += wrong_classes(rows, space)
    found.rewrites += wrong_rewrites(rows, space)
    found.backups += wrong_backups(rows, space)
    found.inventory += wrong_inventory_rows(rows, space)
    found.version_ids += wrong_id_rows(rows, space)
    found.slices += wrong_shares(rows)
    found.past += wrong_snapshot_rows(rows, space)
    for groups in batched(wrong, max(1, _AT_ONCE_MAX * len(sums) // max(1, chunks)), strict=False):
        for one in _count_each(rows, space, frozenset(groups)):
            found.wrong_chunks += 1
            if len(found.chunks) < NAMED_MAX:
                found.chunks.append(one)
    return found


def _wrong_lifecycle_rows(rows: Reader, space: int) -> Iterator[str]:
    buckets = (decode_bucket(value) for _, value in rows_below(rows, space_key(space, Kind.BUCKET)))
    expected = {bucket.bucket_id for bucket in buckets if bucket.lifecycle}
    for kind in (Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN):
        found = {int.from_bytes(key[_SPACE_BYTES:]) for key, _ in rows_below(rows, space_key(space, kind))}
        for bucket_id in sorted(expected ^ found):
            yield (
                f"the lifecycle metadata row {kind.name} of the bucket with id {bucket_id} is "
                f"{'orphaned' if bucket_id in found else 'missing'}"
            )


def _weight(place: bytes) -> int:
    return int.from_bytes(place[_GROUP_BYTES : _GROUP_BYTES + _WEIGHT_BYTES], "big")


def _count_each(rows: Reader, space: int, groups: frozenset[bytes]) -> Iterator[ChunkCount]:
    """Count the references of each chunk in these groups, and yield the chunks whose stored count is wrong."""
    found = Counter(place for place in _references(rows, space) if place[:_GROUP_BYTES] in groups)
    stored = {place: count for place, count in _counts(rows, space) if place[:_GROUP_BYTES] in groups}
    for place in sorted(found.keys() | stored.keys()):
        if found[place] != stored.get(place):
            scheme, chunk_id = parse_scheme(place[:SCHEME_BYTES]), place[SCHEME_BYTES:].hex()
            yield ChunkCount(scheme, chunk_id, found[place], stored.get(place))


# ---- rows


def _scan(rows: Reader, space: int, kind: Kind) -> Iterator[tuple[bytes, bytes]]:
    return rows_below(rows, space_key(space, kind))


def _counts(rows: Reader, space: int) -> Iterator[tuple[bytes, int]]:
    """Yield the scheme and id, encoded as in the row key, and the stored reference count of each chunk, fragment and
    stripe."""
    for key, value in _scan(rows, space, Kind.CHUNK):
        yield key[_SPACE_BYTES:], decode_chunk(value).count
    for key, value in _scan(rows, space, Kind.STRIPE):
        yield key[_SPACE_BYTES:], decode_stripe(value).count


def _references(rows: Reader, space: int, usage: "_UsageSums | None" = None) -> Iterator[bytes]:
    """Yield the encoded scheme and id of the referenced chunk, once for each reference. Also add the live versions to
    `usage`."""
    for key, value in chain(_scan(rows, space, Kind.VERSION), _scan(rows, space, Kind.PAST)):
        version = decode_version(value)
        if usage is not None and key[0] == Kind.VERSION:
            usage.add(key, version)
        if isinstance(version.body, Parts):
            yield from _chunks(version.body.parts)
    for key, value in _scan(rows, space, Kind.STRIPE):
        stripe = decode_stripe(value)
        for fragment_id in stripe.fragments if stripe.count else ():
            yield key[_SPACE_BYTES:][:SCHEME_BYTES] + fragment_id
    for _, value in _scan(rows, space, Kind.TRASH):
        yield from _chunks(decode_trash(value).parts)
    for key, value in _scan(rows, space, Kind.PART_CHUNKS):
        head = rows.get(bytes([Kind.PART]) + key[1:])
        assert head is not None, "every PART_CHUNKS row must have a matching PART row"
        scheme = scheme_bytes(decode_part_head(head).scheme)
        for ref in decode_part_chunks(value):
            yield scheme + ref.chunk_id


def _chunks(parts: Iterable[Part]) -> Iterator[bytes]:
    for part in parts:
        scheme = scheme_bytes(part.scheme)
        for ref in part.chunks:
            yield scheme + ref.chunk_id


class _UsageSums:
    """Adds up the usage of buckets and owners from their versions, for comparison with the stored counters."""

    def __init__(self) -> None:
        self._sums: dict[tuple[bytes, str], list[int]] = {}  # bytes and objects, by bucket and owner
        # Bytes that compression saves, by bucket id; the key None has the total of all buckets.
        self._saved: Counter[int | None] = Counter()

    def add(self, key: bytes, version: Version) -> None:
        """Add a version to the totals. `key` is the key of the version's row."""
        if not isinstance(version.body, DeleteMarker):
            total = self._sums.setdefault((key[1:VERSION_HEAD_BYTES], version.owner), [0, 0])
            total[0] += version.size
            total[1] += 1
        if saved_bytes := version.saved_bytes:
            self._saved.update({int.from_bytes(key[_SPACE_BYTES:VERSION_HEAD_BYTES]): saved_bytes, None: saved_bytes})

    def wrong_savings(self, rows: Reader, space: int) -> Iterator[str]:
        """Yield a message for each stored count of compression savings that differs from the computed total."""
        errors = Counter({key: decode_usage(value).bytes for key, value in _scan(rows, space, Kind.SAVING)})
        errors.subtract({saving_key(space, bucket_id): saved for bucket_id, saved in self._saved.items()})
        for key, error in sorted(errors.items()):
            if error:
                name = (
                    "all buckets"
                    if key == saving_key(space)
                    else f"the bucket with id {int.from_bytes(key[_SPACE_BYTES:])}"
                )
                yield f"the counter of the bytes saved by compression in {name} is off by {error:+}"

    def differences(self, rows: Reader, space: int) -> Iterator[UsageCount]:
        """Yield each usage counter of a bucket or an owner that differs from the computed total. A missing row means a
        usage of 0."""
        sizes: Counter[bytes] = Counter()
        objects: Counter[bytes] = Counter()
        for (bucket, owner), (size, count) in self._sums.items():
            for row_key in (bytes([Kind.BUCKET_USAGE]) + bucket, owner_key(space, owner)):
                sizes[row_key] += size
                objects[row_key] += count
        kinds = (Kind.BUCKET_USAGE, Kind.OWNER_USAGE)
        stored = {key: decode_usage(value) for kind in kinds for key, value in _scan(rows, space, kind)}
        for key in sorted(stored.keys() | objects.keys()):
            found, kept = Usage(sizes[key], objects[key]), stored.get(key, Usage())
            if found == kept:
                continue
            if key[0] == Kind.OWNER_USAGE:
                yield UsageCount("", key[_SPACE_BYTES:].decode(), found, kept)
                continue
            row = rows.get(bytes([Kind.BUCKET]) + key[1:])
            yield UsageCount(key.hex() if row is None else decode_bucket(row).name, "", found, kept)
