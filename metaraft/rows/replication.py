"""The row keys of bucket replication, and functions that read and write these rows. Does no I/O."""

from collections.abc import Iterator
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Ancestor, Difference, Link, Rules, Verification, Waiting
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import rows_below
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, Rows, bucket_key, space_key, successor

decode_waiting = msgspec.msgpack.Decoder(Waiting).decode
_decode_link = msgspec.msgpack.Decoder(Link).decode
# Cached, because each write to a replicated bucket needs its rules.
_decode_rules = lru_cache(maxsize=16)(msgspec.msgpack.Decoder(Rules).decode)


def rules_key(bucket: Bucket) -> bytes:
    return space_key(bucket.space, Kind.REPLICATION) + b"r" + bucket.bucket_id.to_bytes(8)


def link_key(space: int, link: int) -> bytes:
    return _links_key(space) + link.to_bytes(8)


def _links_key(space: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"l"


def differences_key(space: int, link: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"d" + link.to_bytes(8)


def _ancestors_key(space: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"a"


def backlog_key(space: int, link: int, index: bytes = b"") -> bytes:
    """Return the key prefix of a replication backlog, or of one of its indexes.

    `index` is `k` for the entries by object key, `d` for the index by date, and `e` for the keys that have priority.
    """
    return bucket_key(space, link, Kind.BACKLOG) + index


def waiting_key(space: int, link: int, key: str, revision: int) -> bytes:
    """Return the row key of a version's entry in a replication backlog. The oldest version of an object sorts first."""
    return backlog_key(space, link, b"k") + key.encode() + b"\x00" + revision.to_bytes(8)


def express_key(space: int, link: int, key: str) -> bytes:
    """Return the key of the empty row that gives an object priority in a replication backlog over the existing versions
    of other objects."""
    return backlog_key(space, link, b"e") + key.encode() + b"\x00"


def date_key(space: int, link: int, waiting: Waiting) -> bytes:
    """Return the key of the empty row that indexes a backlog entry by the time since which it has waited."""
    return backlog_key(space, link, b"d") + waiting.since_ms.to_bytes(8) + waiting.revision.to_bytes(8)


def find_rules(rows: Reader, bucket: Bucket) -> Rules | None:
    row = rows.get(rules_key(bucket))
    return None if row is None else _decode_rules(bytes(row))


def find_link(rows: Reader, space: int, link: int) -> Link | None:
    row = rows.get(link_key(space, link)) if 0 <= link <= REVISION_MAX else None
    return None if row is None else _decode_link(row)


def links_of(rows: Reader, bucket: Bucket) -> Iterator[Link]:
    """Yield the replication links of a bucket, one for each target of its rules."""
    for link_id in bucket.replication:
        link = find_link(rows, bucket.space, link_id)
        assert link is not None, "the links of a bucket exist"
        yield link


def all_links(rows: Reader, space: int) -> list[Link]:
    start = _links_key(space)
    return [_decode_link(value) for _, value in rows.scan(start, successor(start))]


def find_waiting(rows: Reader, space: int, link: int, key: str, revision: int) -> Waiting | None:
    row = rows.get(waiting_key(space, link, key, revision))
    return None if row is None else decode_waiting(row)


def next_waiting(rows: Reader, space: int, link: int, key: str, after: int = 0) -> Waiting | None:
    """Return the oldest backlog entry of an object whose revision is above `after`, or None."""
    row = rows.first(waiting_key(space, link, key, after + 1), waiting_key(space, link, key, REVISION_MAX))
    return None if row is None else decode_waiting(row[1])


def oldest_ms(rows: Reader, space: int, link: int) -> int | None:
    """Return the time since which the oldest entry of a replication backlog has waited, or None if the backlog is
    empty."""
    start = backlog_key(space, link, b"d")
    row = rows.first(start, successor(start))
    return None if row is None else int.from_bytes(row[0][len(start) :][:8])


def is_unsearched(link: Link, versions: bytes) -> bool:
    """Return whether the scan for existing versions to replicate has not yet passed an object. `versions` is the
    object's `versions_key`."""
    return link.scan is not None and link.scan < successor(versions)


def ancestors(rows: Reader, space: int) -> tuple[Ancestor, ...]:
    """Return the clusters that this cluster was restored from, oldest first."""
    return tuple(msgspec.msgpack.decode(value, type=Ancestor) for _, value in rows_below(rows, _ancestors_key(space)))


def add_ancestor(rows: Rows, space: int, ancestor: Ancestor) -> None:
    rows.put(_ancestors_key(space) + ancestor.revision.to_bytes(8), encode_row(ancestor))


def differences_of(rows: Reader, space: int, link: int) -> tuple[Difference, ...]:
    row = rows.get(differences_key(space, link))
    return () if row is None else msgspec.msgpack.decode(row, type=tuple[Difference, ...])


def forget_differences(rows: Rows, space: int, link: int) -> None:
    if rows.get(differences_key(space, link)) is not None:
        rows.delete(differences_key(space, link))


def replace_verification(rows: Rows, space: int, link: Link, new: Verification | None) -> None:
    """Store a link with a newly started verification, or with none, and delete the differences that the previous
    verification found."""
    forget_differences(rows, space, link.link_id)
    rows.put(link_key(space, link.link_id), encode_row(replace(link, verification=new)))
