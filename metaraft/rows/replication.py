"""The rows of bucket replication: their keys, and how they are read and written. Pure."""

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
_decode_rules = lru_cache(maxsize=16)(msgspec.msgpack.Decoder(Rules).decode)  # each write to the bucket needs them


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
    """The prefix of all rows of a backlog, or of those by key (`k`), by date (`d`), or of the express keys (`e`)."""
    return bucket_key(space, link, Kind.BACKLOG) + index


def waiting_key(space: int, link: int, key: str, revision: int) -> bytes:
    """Key of a version in a backlog. The oldest version of an object comes first."""
    return backlog_key(space, link, b"k") + key.encode() + b"\x00" + revision.to_bytes(8)


def express_key(space: int, link: int, key: str) -> bytes:
    """Key of the empty row that lets an object's waiting versions go before the existing versions of others."""
    return backlog_key(space, link, b"e") + key.encode() + b"\x00"


def date_key(space: int, link: int, waiting: Waiting) -> bytes:
    """Key of the empty row that orders a version by how long it has waited."""
    return backlog_key(space, link, b"d") + waiting.since_ms.to_bytes(8) + waiting.revision.to_bytes(8)


def find_rules(rows: Reader, bucket: Bucket) -> Rules | None:
    row = rows.get(rules_key(bucket))
    return None if row is None else _decode_rules(bytes(row))


def find_link(rows: Reader, space: int, link: int) -> Link | None:
    row = rows.get(link_key(space, link)) if 0 <= link <= REVISION_MAX else None
    return None if row is None else _decode_link(row)


def links_of(rows: Reader, bucket: Bucket) -> Iterator[Link]:
    """The links that a bucket's rules use."""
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
    """The oldest waiting version of an object with a revision above `after`."""
    row = rows.first(waiting_key(space, link, key, after + 1), waiting_key(space, link, key, REVISION_MAX))
    return None if row is None else decode_waiting(row[1])


def oldest_ms(rows: Reader, space: int, link: int) -> int | None:
    """The date since which the oldest version of a backlog waits."""
    start = backlog_key(space, link, b"d")
    row = rows.first(start, successor(start))
    return None if row is None else int.from_bytes(row[0][len(start) :][:8])


def is_unsearched(link: Link, versions: bytes) -> bool:
    """Whether the search for existing versions has yet to pass an object, given by its `versions_key`."""
    return link.scan is not None and link.scan < successor(versions)


def ancestors(rows: Reader, space: int) -> tuple[Ancestor, ...]:
    """The clusters that this one was restored from, the oldest first."""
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
    """Store a link with a verification that has yet to take its first step, or with none."""
    forget_differences(rows, space, link.link_id)
    rows.put(link_key(space, link.link_id), encode_row(replace(link, verification=new)))
