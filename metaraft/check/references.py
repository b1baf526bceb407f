"""Compares the reference counts and usage counters of a snapshot with the rows that they count. Pure reads.

A snapshot has the rows of one log index, so a difference is always a fault and never a change in progress. Three kinds
of rows reference chunks: versions (ended or not), parts (of uploads, objects and drafts), and trash rows. A trash row
keeps its references until the steward removes them. A stripe that has references references each of its fragments once.

Memory does not grow with the number of chunks. The first bytes of a chunk's id select a group, and the next bytes,
which are a hash, are the chunk's weight. In each group, the sum of count times weight over the chunk rows must equal
the sum of the weights over all references. Only in groups where the sums differ are the chunks counted one by one, a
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
"""The most wrong chunks that the result lists (some 20 MB). The result still counts all of them."""

_AT_ONCE_MAX = 1_000_000
"""Chunks that are counted one by one in one pass over the rows (some 200 MB)."""

_GROUP_BYTES = SCHEME_BYTES + 2
_WEIGHT_BYTES = 8
_SPACE_BYTES = len(space_key(0))


def compare(rows: Reader, space: int = DEFAULT_SPACE) -> WrongCounters:
    """Compare all counters of a space."""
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
            yield f"the {kind.name} row of bucket {bucket_id} is {'left over' if bucket_id in found else 'missing'}"


def _weight(place: bytes) -> int:
    return int.from_bytes(place[_GROUP_BYTES : _GROUP_BYTES + _WEIGHT_BYTES], "big")


def _count_each(rows: Reader, space: int, groups: frozenset[bytes]) -> Iterator[ChunkCount]:
    """The chunks of these groups with wrong counts."""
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
    """Scheme and id of each chunk, as in its row's key, and its reference count. So also for stripes and fragments."""
    for key, value in _scan(rows, space, Kind.CHUNK):
        yield key[_SPACE_BYTES:], decode_chunk(value).count
    for key, value in _scan(rows, space, Kind.STRIPE):
        yield key[_SPACE_BYTES:], decode_stripe(value).count


def _references(rows: Reader, space: int, usage: "_UsageSums | None" = None) -> Iterator[bytes]:
    """Scheme and id of the chunk of each reference. The versions are added to `usage`."""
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
        assert head is not None, "a part's references have a head"
        scheme = scheme_bytes(decode_part_head(head).scheme)
        for ref in decode_part_chunks(value):
            yield scheme + ref.chunk_id


def _chunks(parts: Iterable[Part]) -> Iterator[bytes]:
    for part in parts:
        scheme = scheme_bytes(part.scheme)
        for ref in part.chunks:
            yield scheme + ref.chunk_id


class _UsageSums:
    """The usage of buckets and owners, summed over versions."""

    def __init__(self) -> None:
        self._sums: dict[tuple[bytes, str], list[int]] = {}  # bytes and objects, by bucket and owner
        self._saved: Counter[int | None] = Counter()  # by bucket id; None stands for all buckets

    def add(self, key: bytes, version: Version) -> None:
        """Add a version with its row's key."""
        if not isinstance(version.body, DeleteMarker):
            total = self._sums.setdefault((key[1:VERSION_HEAD_BYTES], version.owner), [0, 0])
            total[0] += version.size
            total[1] += 1
        if saved_bytes := version.saved_bytes:
            self._saved.update({int.from_bytes(key[_SPACE_BYTES:VERSION_HEAD_BYTES]): saved_bytes, None: saved_bytes})

    def wrong_savings(self, rows: Reader, space: int) -> Iterator[str]:
        """Describe each SAVING row that differs from the sums."""
        errors = Counter({key: decode_usage(value).bytes for key, value in _scan(rows, space, Kind.SAVING)})
        errors.subtract({saving_key(space, bucket_id): saved for bucket_id, saved in self._saved.items()})
        for key, error in sorted(errors.items()):
            if error:
                name = "all buckets" if key == saving_key(space) else f"bucket {int.from_bytes(key[_SPACE_BYTES:])}"
                yield f"the count of the bytes that compression saves in {name} is off by {error:+}"

    def differences(self, rows: Reader, space: int) -> Iterator[UsageCount]:
        """The usage rows that differ from the sums. A usage of 0 has no row."""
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
