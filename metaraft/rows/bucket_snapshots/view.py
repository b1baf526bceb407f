"""Reads a bucket as it was at a revision, by merging its live versions (VERSION rows) and its preserved versions (PAST
rows).

Both kinds of rows have the same order, so the merge takes the lesser of two rows. One seek skips all versions of a key
that are newer than the revision. A listing reads the versions that had ended by then one by one, unless versioning is
off. A lookup skips these versions by using the `HeadRevisions` that `metaraft.state.bucket_snapshots.preserving`
writes, so it costs a few seeks for any key.

All row keys in this module have the form of VERSION keys, even for PAST rows.
"""

from functools import cached_property
from typing import NamedTuple

import msgspec

from metaraft.protocol.bucket_snapshots import bucket_alias_for_past_state, parse_alias
from metaraft.protocol.model import Bucket, Version, VersionSelector
from metaraft.protocol.results import Failed, refused
from metaraft.rows.bucket_snapshots.timeline import revision_at_snapshot_or_time
from metaraft.rows.bucket_snapshots.versions import (
    REVISION_BYTES,
    decode_end_revision,
    find_preserved_head_revisions,
    preserved_version_key,
    revision_from_row_key,
    version_as_of_revision,
)
from metaraft.rows.lookups import decode_bucket, no_such_bucket_error
from metaraft.rows.schema import (
    REVISION_MAX,
    Kind,
    Reader,
    State,
    bucket_key,
    kind_prefix,
    null_version_key,
    prefix_range_end,
    version_key,
    versions_prefix,
    versions_range_end,
)
from metaraft.rows.version_ids import candidate_revisions_of_version

type Row = tuple[bytes, bytes]

_VERSION = kind_prefix(Kind.VERSION)
_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_revision = msgspec.msgpack.Decoder(int).decode


class MergedRow(NamedTuple):
    """One row from the merge of live and preserved versions.

    `value` is None if that version did not exist at the view's revision. `following` is the row key at which to
    continue the merge.
    """

    row_key: bytes
    value: bytes | None
    following: bytes


class _CachingCursor:
    """A cursor over a bucket's rows of one kind. It caches its last result, so a merge seeks only in the kind that it
    has advanced."""

    def __init__(self, rows: Reader, base: bytes) -> None:
        self._rows = rows
        self._kind = base[:1]
        self._stop = prefix_range_end(base)
        self._start: bytes | None = None
        self._row: Row | None = None

    def first(self, start: bytes) -> Row | None:
        if self._start is None or start < self._start or (self._row is not None and start > self._row[0]):
            row = self._rows.first(self._kind + start[1:], self._stop)
            self._start, self._row = start, None if row is None else (_VERSION + row[0][1:], row[1])
        return self._row


class BucketView:
    """A read-only view of a bucket's versions at a past revision, or of its current state if `revision` is None.

    A snapshot or the history must cover the revision. The view must not be used after a write to the rows that it has
    read.
    """

    def __init__(self, rows: Reader, bucket: Bucket, revision: int | None) -> None:
        self.rows = rows
        self.bucket = bucket
        self.revision = REVISION_MAX if revision is None else revision
        self.base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
        self._live = _CachingCursor(rows, self.base)
        self._past = None if revision is None else _CachingCursor(rows, preserved_version_key(self.base))

    def next_merged_row(self, start: bytes, stop: bytes) -> MergedRow | None:
        """Return the first live or preserved version in the key range [start, stop), or None. Costs at most two
        seeks."""
        live = self._live.first(start)
        past = None if self._past is None else self._past.first(start)
        row = past if live is None or (past is not None and past[0] < live[0]) else live
        if row is None or row[0] >= stop:
            return None
        row_key, versions = row[0], row[0][:-REVISION_BYTES]
        if revision_from_row_key(row_key) > self.revision:
            return MergedRow(row_key, None, version_key(versions, self.revision))
        following = versions_range_end(versions) if self.bucket.versioning == "off" else row_key + b"\x00"
        return MergedRow(
            row_key, row[1] if row is live or decode_end_revision(row[1]) > self.revision else None, following
        )

    def current_version_row(self, key: bytes) -> Row | None:
        """Return the row of a key's newest version in this view, which may be a delete marker, or None."""
        versions = self._versions_prefix(key)
        stop = versions_range_end(versions)
        step = self.next_merged_row(version_key(versions, self.revision), stop)
        if step is not None and step.value is None:
            revision = self._current_revision(versions)
            step = (
                self.next_merged_row(version_key(versions, revision), stop) if 0 < revision <= self.revision else None
            )
        while step is not None:  # loops more than once only if `trilith check` has erased a lost version
            if step.value is not None:
                return step.row_key, step.value
            step = self.next_merged_row(step.following, stop)
        return None

    def _current_revision(self, versions: bytes) -> int:
        """Return the revision of the key's current version in this view, for a key whose newest version had already
        been deleted.

        If the key had no version, the result is 0 or later than the view's revision.
        """
        if (heads := find_preserved_head_revisions(self.rows, versions, self.revision)) is not None:
            return heads.current
        live = self.rows.first(versions, versions_range_end(versions))
        return 0 if live is None else revision_from_row_key(live[0])

    def specified_version_row(self, key: bytes, which: VersionSelector) -> Row | None:
        """Return the row of the version that `which` specifies, or None. A null version cannot be specified by its
        revision."""
        if which.revision is None:
            return self._null_version_row(key)
        for revision in candidate_revisions_of_version(self.rows, self._versions_prefix(key), which):
            if (row := self._row_at_revision(key, revision)) is not None:
                version = _decode_version(row[1])
                if which.matches(revision, version.null, version.stored_id):
                    return row
        return None

    def decode_version(self, row: Row) -> Version:
        """Decode the version in a row, with the tags, ACL and lock that it had at the view's revision."""
        version = _decode_version(row[1])
        return (
            version_as_of_revision(self.rows, row[0], version, self.revision)
            if self.has_previous_attributes
            else version
        )

    @cached_property
    def has_previous_attributes(self) -> bool:
        """Whether the bucket has preserved attributes, so that a version's tags, ACL or lock in this view may differ
        from its row."""
        start = bucket_key(self.bucket.space, self.bucket.bucket_id, Kind.PREVIOUS)
        return self._past is not None and self.rows.first(start, prefix_range_end(start)) is not None

    def _versions_prefix(self, key: bytes) -> bytes:
        return versions_prefix(self.bucket.space, self.bucket.bucket_id, key)

    def _row_at_revision(self, key: bytes, revision: int) -> Row | None:
        if not 0 <= revision <= self.revision:
            return None
        row_key = version_key(self._versions_prefix(key), revision)
        step = self.next_merged_row(row_key, row_key + b"\x00")
        return None if step is None or step.value is None else (row_key, step.value)

    def _null_version_row(self, key: bytes) -> Row | None:
        """Return the row of a key's null version in this view, or None.

        The null version is either the current version, or is recorded in the preserved `HeadRevisions`, or is still
        live.
        """
        current = self.current_version_row(key)
        if current is None or _decode_version(current[1]).null:
            return current
        versions = self._versions_prefix(key)
        if (
            self._past is not None
            and (heads := find_preserved_head_revisions(self.rows, versions, self.revision)) is not None
        ):
            return self._row_at_revision(key, heads.null)
        if (named := self.rows.get(null_version_key(self.bucket.space, self.bucket.bucket_id, key))) is not None:
            return self._row_at_revision(key, _decode_revision(named))
        live = self.rows.first(versions, versions_range_end(versions))
        return (
            self._row_at_revision(key, revision_from_row_key(live[0]))
            if live is not None and _decode_version(live[1]).null
            else None
        )


def bucket_view_of_alias(
    rows: Reader, space: int, name: str, current: tuple[State, int] | None = None
) -> BucketView | Failed:
    """Return the view of the snapshot or point in time that the bucket alias `name` refers to.

    Call this only if no bucket has that name. A command passes the cluster state and the newest revision as `current`.

    Returns the error NoSuchBucket if the alias is not valid. Callers without any permission get that error too, so its
    message reveals nothing about the bucket.
    """
    parsed = parse_alias(name)
    row = None if parsed is None else rows.get(bucket_key(space, parsed[0]))
    if parsed is None or row is None or bucket_alias_for_past_state(bucket := decode_bucket(row), parsed[1]) != name:
        return no_such_bucket_error(name)
    revision = revision_at_snapshot_or_time(rows, bucket, parsed[1], current)
    if isinstance(revision, Failed):
        gone = "its snapshot does not exist" if parsed[1].revision else "its time is outside the bucket's history"
        return refused("NoSuchBucket", f"the alias {name!r} names no bucket: {gone}")
    return BucketView(rows, bucket, revision)
