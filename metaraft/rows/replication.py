"""The row keys of bucket replication, and functions that read and write these rows. Does no I/O."""

from collections.abc import Iterator
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import (
    AncestorCluster,
    BacklogEntry,
    Difference,
    Link,
    ReplicationRuleSet,
    Verification,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, Rows, bucket_key, prefix_range_end, space_key

decode_waiting = msgspec.msgpack.Decoder(BacklogEntry).decode
_decode_link = msgspec.msgpack.Decoder(Link).decode
# Cached, because each write to a replicated bucket needs its rules.
_decode_rules = lru_cache(maxsize=16)(msgspec.msgpack.Decoder(ReplicationRuleSet).decode)


def replication_rules_key(bucket: Bucket) -> bytes:
    return space_key(bucket.space, Kind.REPLICATION) + b"r" + bucket.bucket_id.to_bytes(8)


def replication_link_key(space: int, link: int) -> bytes:
    return _links_prefix(space) + link.to_bytes(8)


def _links_prefix(space: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"l"


def verification_differences_key(space: int, link: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"d" + link.to_bytes(8)


def _ancestor_clusters_prefix(space: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"a"


def backlog_prefix(space: int, link: int, index: bytes = b"") -> bytes:
    """Return the key prefix of a replication backlog, or of one of its indexes.

    `index` is `k` for the entries by object key, `d` for the index by date, and `e` for the keys that have priority.
    """
    return bucket_key(space, link, Kind.BACKLOG) + index


def backlog_entry_key(space: int, link: int, key: str, revision: int) -> bytes:
    """Return the row key of a version's entry in a replication backlog. The oldest version of an object sorts first."""
    return backlog_prefix(space, link, b"k") + key.encode() + b"\x00" + revision.to_bytes(8)


def backlog_priority_key(space: int, link: int, key: str) -> bytes:
    """Return the key of the empty row that makes replication send this object before the pre-existing versions of other
    objects in the backlog."""
    return backlog_prefix(space, link, b"e") + key.encode() + b"\x00"


def backlog_date_key(space: int, link: int, waiting: BacklogEntry) -> bytes:
    """Return the key of the empty row that indexes a backlog entry by the time since which it has waited."""
    return backlog_prefix(space, link, b"d") + waiting.since_ms.to_bytes(8) + waiting.revision.to_bytes(8)


def find_replication_rules(rows: Reader, bucket: Bucket) -> ReplicationRuleSet | None:
    row = rows.get(replication_rules_key(bucket))
    return None if row is None else _decode_rules(bytes(row))


def find_replication_link(rows: Reader, space: int, link: int) -> Link | None:
    row = rows.get(replication_link_key(space, link)) if 0 <= link <= REVISION_MAX else None
    return None if row is None else _decode_link(row)


def replication_links_of(rows: Reader, bucket: Bucket) -> Iterator[Link]:
    """Yield the replication links of a bucket, one for each target of its rules."""
    for link_id in bucket.replication:
        link = find_replication_link(rows, bucket.space, link_id)
        assert link is not None, "the links of a bucket exist"
        yield link


def all_replication_links(rows: Reader, space: int) -> list[Link]:
    start = _links_prefix(space)
    return [_decode_link(value) for _, value in rows.scan(start, prefix_range_end(start))]


def find_backlog_entry(rows: Reader, space: int, link: int, key: str, revision: int) -> BacklogEntry | None:
    row = rows.get(backlog_entry_key(space, link, key, revision))
    return None if row is None else decode_waiting(row)


def next_backlog_entry(rows: Reader, space: int, link: int, key: str, after: int = 0) -> BacklogEntry | None:
    """Return the oldest backlog entry of an object whose revision is above `after`, or None."""
    row = rows.first(backlog_entry_key(space, link, key, after + 1), backlog_entry_key(space, link, key, REVISION_MAX))
    return None if row is None else decode_waiting(row[1])


def oldest_backlog_entry_ms(rows: Reader, space: int, link: int) -> int | None:
    """Return the time since which the oldest entry of a replication backlog has waited, or None if the backlog is
    empty."""
    start = backlog_prefix(space, link, b"d")
    row = rows.first(start, prefix_range_end(start))
    return None if row is None else int.from_bytes(row[0][len(start) :][:8])


def is_awaiting_existing_versions_scan(link: Link, versions: bytes) -> bool:
    """Return whether the scan for existing versions to replicate has not yet passed an object. `versions` is the
    object's `versions_prefix`."""
    return link.scan is not None and link.scan < prefix_range_end(versions)


def ancestor_clusters(rows: Reader, space: int) -> tuple[AncestorCluster, ...]:
    """Return the clusters that this cluster was restored from, oldest first."""
    return tuple(
        msgspec.msgpack.decode(value, type=AncestorCluster)
        for _, value in rows_with_prefix(rows, _ancestor_clusters_prefix(space))
    )


def add_ancestor_cluster(rows: Rows, space: int, ancestor: AncestorCluster) -> None:
    rows.put(_ancestor_clusters_prefix(space) + ancestor.revision.to_bytes(8), encode_row(ancestor))


def read_verification_differences(rows: Reader, space: int, link: int) -> tuple[Difference, ...]:
    row = rows.get(verification_differences_key(space, link))
    return () if row is None else msgspec.msgpack.decode(row, type=tuple[Difference, ...])


def delete_verification_differences(rows: Rows, space: int, link: int) -> None:
    if rows.get(verification_differences_key(space, link)) is not None:
        rows.delete(verification_differences_key(space, link))


def replace_verification(rows: Rows, space: int, link: Link, new: Verification | None) -> None:
    """Store a link with a newly started verification, or with none, and delete the differences that the previous
    verification found."""
    delete_verification_differences(rows, space, link.link_id)
    rows.put(replication_link_key(space, link.link_id), encode_row(replace(link, verification=new)))
