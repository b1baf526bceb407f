"""Keys and lookups of ended versions, and of the previous attributes of a version. Pure reads.

A version is in a VERSION row or in a PAST row, never in both. It existed at the revision R if its `revision` is at most
R, and it is in a VERSION row or `ended` after R.
"""

import msgspec

from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, prefix, successor, version_key

REVISION_BYTES = 8


class Former(msgspec.Struct, frozen=True, array_like=True):
    """What a client can change in a version without making a new one."""

    tags: dict[str, str]
    acl: Acl | None
    lock: Lock | None


class Heads(msgspec.Struct, frozen=True, array_like=True):
    """The revisions of a key's current version and of its null version; 0 if it has no such version."""

    current: int
    null: int


_decode_heads = msgspec.msgpack.Decoder(Heads).decode
_decode_fields = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode
_decode_former = msgspec.msgpack.Decoder(Former).decode
decode_usage = msgspec.msgpack.Decoder(Usage).decode
_ENDED = Version.__struct_fields__.index("ended")
_PAST, _FORMER = prefix(Kind.PAST), prefix(Kind.FORMER)


def is_covered(bucket: Bucket, revision: int) -> bool:
    """Whether the version with this revision must be preserved if it ends now."""
    return revision < bucket.snapshot or bucket.history_ms > 0


def stored_version(rows: Reader, row_key: bytes) -> tuple[bytes, bytes] | None:
    """The VERSION row, or else the PAST row, whose key differs from `row_key` at most in its kind."""
    for key in (prefix(Kind.VERSION) + row_key[1:], preserved_key(row_key)):
        if (value := rows.get(key)) is not None:
            return key, value
    return None


def preserved_key(version_row: bytes) -> bytes:
    """Key of the PAST row for the key of a VERSION row; likewise for a prefix of such keys."""
    return _PAST + version_row[1:]


def revision_of(version_row: bytes) -> int:
    """The revision in the key of a VERSION row or a PAST row."""
    return REVISION_MAX - int.from_bytes(version_row[-REVISION_BYTES:])


def ended_of(value: bytes) -> int:
    """The revision at which the version in a PAST row ended."""
    ended: int = _decode_revision(_decode_fields(value)[_ENDED])
    return ended


def former_key(version_row: bytes, changed: int) -> bytes:
    """Key of the FORMER row for the change of a version at the revision `changed`."""
    return _FORMER + version_row[1:] + changed.to_bytes(REVISION_BYTES)


def first_former(rows: Reader, version_row: bytes, revision: int) -> tuple[bytes, bytes] | None:
    """The FORMER row of the first change of a version after a revision."""
    return rows.first(former_key(version_row, revision + 1), successor(_FORMER + version_row[1:]))


def as_it_was(rows: Reader, version_row: bytes, version: Version, revision: int) -> Version:
    """The version of a VERSION row or a PAST row, with the tags, ACL and lock that it had at a covered revision."""
    row = first_former(rows, version_row, revision)
    if row is None:
        return version
    former = _decode_former(row[1])
    return msgspec.structs.replace(version, tags=former.tags, acl=former.acl, lock=former.lock)


def heads_row(versions: bytes) -> bytes:
    """The key of the version 0 of a key. No version has that revision, and its FORMER rows have `Heads`."""
    return version_key(versions, 0)


def heads_after(rows: Reader, versions: bytes, revision: int) -> Heads | None:
    """The `Heads` that the first change of a key after a revision has preserved."""
    row = first_former(rows, heads_row(versions), revision)
    return None if row is None else _decode_heads(row[1])


def listing_key(bucket: Bucket, row_key: bytes, revision: int) -> bytes:
    """Key of the ENDED row that lists a PAST row or a FORMER row, which this revision wrote."""
    has_heads = row_key[0] == Kind.FORMER and revision_of(row_key[:-REVISION_BYTES]) == 0
    return ended_key(bucket, revision) + (b"\x00" if has_heads else b"")


def ended_key(bucket: Bucket, revision: int) -> bytes:
    """The least key of the ENDED rows of a revision."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.ENDED) + revision.to_bytes(REVISION_BYTES)


def preserved_usage_key(bucket: Bucket, *snapshots: int) -> bytes:
    """Key of the KEPT row of a bucket, or of the one for the revisions of a newest and an oldest snapshot."""
    revisions = b"".join(revision.to_bytes(REVISION_BYTES) for revision in snapshots)
    return bucket_key(bucket.space, bucket.bucket_id, Kind.KEPT) + revisions


def preserved_usage(rows: Reader, key: bytes) -> Usage:
    """The sums of the KEPT row with this key."""
    row = rows.get(key)
    return Usage() if row is None else decode_usage(row)
