"""The row keys and lookups of preserved versions, and of the previous attributes of versions. Only reads rows.

A live version is in a VERSION row. After it has been overwritten or deleted, it may be preserved in a PAST row; it is
never in both. A version existed at the revision R if its `revision` is at most R, and it is either live or `ended`
after R.
"""

import msgspec

from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.rows.schema import REVISION_MAX, Kind, Reader, bucket_key, kind_prefix, prefix_range_end, version_key

REVISION_BYTES = 8


class PreviousAttributes(msgspec.Struct, frozen=True, array_like=True):
    """The tags, ACL and lock that a version had before a change. A client can change these attributes without creating
    a new version."""

    tags: dict[str, str]
    acl: Acl | None
    lock: Lock | None


class HeadRevisions(msgspec.Struct, frozen=True, array_like=True):
    """The revisions of a key's current version and of its null version. A value is 0 if the key has no such version."""

    current: int
    null: int


_decode_heads = msgspec.msgpack.Decoder(HeadRevisions).decode
_decode_fields = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode
_decode_previous_attributes = msgspec.msgpack.Decoder(PreviousAttributes).decode
decode_usage = msgspec.msgpack.Decoder(Usage).decode
_ENDED_FIELD_INDEX = Version.__struct_fields__.index("ended")
_PAST_PREFIX, _ATTRIBUTES_PREFIX = kind_prefix(Kind.PAST), kind_prefix(Kind.PREVIOUS)


def must_preserve_version(bucket: Bucket, revision: int) -> bool:
    """Return whether a snapshot or the history needs the version with this revision, so that it must be preserved if it
    is removed now."""
    return revision < bucket.snapshot or bucket.history_ms > 0


def find_live_or_preserved_row(rows: Reader, row_key: bytes) -> tuple[bytes, bytes] | None:
    """Return the key and the value of a version's row, whether the version is live (VERSION) or preserved (PAST), or
    None.

    The first byte of `row_key`, which is the row kind, is ignored.
    """
    for key in (kind_prefix(Kind.VERSION) + row_key[1:], preserved_version_key(row_key)):
        if (value := rows.get(key)) is not None:
            return key, value
    return None


def preserved_version_key(version_row: bytes) -> bytes:
    """Convert the row key of a live version (VERSION) to the key under which it is preserved (PAST). Also works for key
    prefixes."""
    return _PAST_PREFIX + version_row[1:]


def revision_from_row_key(version_row: bytes) -> int:
    """Return the revision that is encoded in the row key of a live or preserved version."""
    return REVISION_MAX - int.from_bytes(version_row[-REVISION_BYTES:])


def decode_end_revision(value: bytes) -> int:
    """Return the revision at which a preserved version was overwritten or deleted, given the value of its PAST row."""
    ended: int = _decode_revision(_decode_fields(value)[_ENDED_FIELD_INDEX])
    return ended


def previous_attributes_key(version_row: bytes, changed: int) -> bytes:
    """Return the key of the `PREVIOUS` row that preserves a version's attributes from before the revision `changed`."""
    return _ATTRIBUTES_PREFIX + version_row[1:] + changed.to_bytes(REVISION_BYTES)


def first_attribute_change_after_revision(
    rows: Reader, version_row: bytes, revision: int
) -> tuple[bytes, bytes] | None:
    """Return the row with the tags, ACL and lock that a version had before they first changed after `revision`, or None
    if they have not changed."""
    return rows.first(
        previous_attributes_key(version_row, revision + 1), prefix_range_end(_ATTRIBUTES_PREFIX + version_row[1:])
    )


def version_as_of_revision(rows: Reader, version_row: bytes, version: Version, revision: int) -> Version:
    """Return `version` with the tags, ACL and lock that it had at `revision`.

    A snapshot or the history must cover that revision.
    """
    row = first_attribute_change_after_revision(rows, version_row, revision)
    if row is None:
        return version
    attributes = _decode_previous_attributes(row[1])
    return msgspec.structs.replace(version, tags=attributes.tags, acl=attributes.acl, lock=attributes.lock)


def head_revisions_row_key(versions: bytes) -> bytes:
    """Return the row key of an object's pseudo-version 0, which preserves which of the object's versions were its
    current and its null version (`HeadRevisions`). No real version has the revision 0."""
    return version_key(versions, 0)


def find_preserved_head_revisions(rows: Reader, versions: bytes, revision: int) -> HeadRevisions | None:
    """Return the current and the null version (`HeadRevisions`) that a key had at `revision`, if a later change has
    preserved them. Otherwise return None."""
    row = first_attribute_change_after_revision(rows, head_revisions_row_key(versions), revision)
    return None if row is None else _decode_heads(row[1])


def end_revision_index_key(bucket: Bucket, row_key: bytes, revision: int) -> bytes:
    """Return the key of the index (ENDED) row that finds the preserved row `row_key` by the revision that wrote it."""
    has_heads = row_key[0] == Kind.PREVIOUS and revision_from_row_key(row_key[:-REVISION_BYTES]) == 0
    return end_revision_index_prefix(bucket, revision) + (b"\x00" if has_heads else b"")


def end_revision_index_prefix(bucket: Bucket, revision: int) -> bytes:
    """Return the lowest key of the ENDED rows of a revision. They index the old rows that this revision overwrote or
    deleted, and that were preserved for snapshots or the history."""
    return bucket_key(bucket.space, bucket.bucket_id, Kind.ENDED) + revision.to_bytes(REVISION_BYTES)


def preserved_usage_key(bucket: Bucket, *snapshots: int) -> bytes:
    """Return the key of the KEPT row with the total usage of a bucket's preserved versions.

    If the revisions of a newest and an oldest snapshot are given, the row counts only the versions in exactly that
    range of snapshots.
    """
    revisions = b"".join(revision.to_bytes(REVISION_BYTES) for revision in snapshots)
    return bucket_key(bucket.space, bucket.bucket_id, Kind.KEPT) + revisions


def read_usage_total(rows: Reader, key: bytes) -> Usage:
    """Return the usage total that is stored in the row `key`, or zero if there is no such row."""
    row = rows.get(key)
    return Usage() if row is None else decode_usage(row)
