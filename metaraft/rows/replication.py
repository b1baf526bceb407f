"""The rows of bucket replication: their keys, and how they are read. Pure."""

from collections.abc import Iterator
from functools import lru_cache

import msgspec

from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Link, Rules, Waiting
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, space_key, successor

decode_waiting = msgspec.msgpack.Decoder(Waiting).decode
_decode_link = msgspec.msgpack.Decoder(Link).decode
_decode_rules = lru_cache(maxsize=16)(msgspec.msgpack.Decoder(Rules).decode)  # each write to the bucket needs them


def rules_key(bucket: Bucket) -> bytes:
    return space_key(bucket.space, Kind.REPLICATION) + b"r" + bucket.bucket_id.to_bytes(8)


def link_key(space: int, link: int) -> bytes:
    return _links_key(space) + link.to_bytes(8)


def _links_key(space: int) -> bytes:
    return space_key(space, Kind.REPLICATION) + b"l"


def backlog_key(space: int, link: int, index: bytes = b"") -> bytes:
    """The prefix of all rows of a backlog, or of those by key (`k`) or by date (`d`)."""
    return bucket_key(space, link, Kind.BACKLOG) + index


def waiting_key(space: int, link: int, key: str, revision: int) -> bytes:
    """Key of a version in a backlog. The oldest version of an object comes first."""
    return backlog_key(space, link, b"k") + key.encode() + b"\x00" + revision.to_bytes(8)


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


def oldest_ms(rows: Reader, space: int, link: int) -> int | None:
    """The date since which the oldest version of a backlog waits."""
    start = backlog_key(space, link, b"d")
    row = rows.first(start, successor(start))
    return None if row is None else int.from_bytes(row[0][len(start) :][:8])


def is_unsearched(link: Link, versions: bytes) -> bool:
    """Whether the search for existing versions has yet to pass an object, given by its `versions_key`."""
    return link.scan is not None and link.scan < successor(versions)
