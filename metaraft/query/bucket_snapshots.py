"""Lists bucket snapshots, the objects and versions in a past state of a bucket, and the differences between two states.
Only reads rows.

Rows that a view hides also count towards `rows_max`. So a page may end at such a row, within the versions of a key and
before the key's common prefix was listed. Its `next_after` then has a NUL after the key, as in `list_objects`. In a
listing of objects, the revision of that row follows the NUL.
"""

from itertools import islice

from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.queries.bucket_snapshots import (
    DiffBucket,
    Difference,
    DiffFound,
    GetSnapshots,
    ListedSnapshot,
    ListSnapshotSummaries,
    SnapshotsFound,
    SnapshotSummariesFound,
    SnapshotSummary,
)
from metaraft.protocol.queries.objects import (
    ListedObject,
    ListedVersion,
    ListObjects,
    ListVersions,
    ObjectsFound,
    VersionsFound,
)
from metaraft.protocol.results import Failed
from metaraft.query.key_ranges import (
    PAGE_BYTES_MAX,
    RowSpan,
    common_prefix_of_key,
    row_key_after_object,
    row_range_after_marker,
)
from metaraft.query.list_objects import (
    decode_version_head,
    decode_version_without_body,
    listed_object,
    listing_entry_bytes,
)
from metaraft.query.list_versions import listed_version, marker_revision
from metaraft.rows.bucket_snapshots.differences import compare_bucket_views
from metaraft.rows.bucket_snapshots.snapshots import snapshots_of
from metaraft.rows.bucket_snapshots.timeline import (
    Timeline,
    decode_timeline,
    is_snapshot_maintenance_due,
    oldest_history_time,
    read_bucket_timeline,
    read_state_and_revision,
    revision_at_snapshot_or_time,
)
from metaraft.rows.bucket_snapshots.versions import preserved_usage_key, read_usage_total, revision_from_row_key
from metaraft.rows.bucket_snapshots.view import BucketView, MergedRow
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_bucket
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_HEAD_BYTES,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    kind_prefix,
    prefix_range_end,
    space_key,
    version_key,
)

_ROWS_PER_SUMMARY = 8


def get_snapshots(rows: Reader, bucket: Bucket, _query: GetSnapshots, _rows_max: int) -> SnapshotsFound:
    """Return the summary and all snapshots of a bucket. `SNAPSHOTS_MAX` bounds the number of rows read."""
    listed = tuple(
        ListedSnapshot(one, read_usage_total(rows, preserved_usage_key(bucket, one.revision, one.revision)))
        for one in snapshots_of(rows, bucket)
    )
    return SnapshotsFound(_snapshot_summary(rows, bucket, read_bucket_timeline(rows, bucket)), listed)


def list_snapshot_summaries(
    rows: Reader, space: int, query: ListSnapshotSummaries, rows_max: int
) -> SnapshotSummariesFound:
    """Return one page of per-bucket snapshot summaries."""
    start = bucket_key(space, min(max(query.after, 0), REVISION_MAX), Kind.TIMELINE) + b"\x00"
    limit = max(rows_max // _ROWS_PER_SUMMARY, 1)
    page = list(islice(rows.scan(start, prefix_range_end(space_key(space, Kind.TIMELINE))), limit + 1))
    pasts = []
    for key, value in page[:limit]:
        row = rows.get(kind_prefix(Kind.BUCKET) + key[1:])
        assert row is not None, "a snapshot timeline row must belong to an existing bucket"
        pasts.append(_snapshot_summary(rows, decode_bucket(row), decode_timeline(value)))
    return SnapshotSummariesFound(tuple(pasts), pasts[-1].bucket.bucket_id if len(page) > limit else None)


def _snapshot_summary(rows: Reader, bucket: Bucket, timeline: Timeline) -> SnapshotSummary:
    state, revision = read_state_and_revision(rows, bucket.space)
    return SnapshotSummary(
        bucket=bucket,
        snapshots=timeline.snapshots,
        kept=read_usage_total(rows, preserved_usage_key(bucket)),
        schedules=tuple(one.schedule for one in timeline.schedules),
        oldest_ms=oldest_history_time(bucket, timeline, state),
        next_ms=min((one.next_ms for one in timeline.schedules), default=None),
        trimming=timeline.sweep is not None,
        due=is_snapshot_maintenance_due(rows, bucket, timeline, state, revision),
    )


_NUL = b"\x00"


def list_objects_in_past_state(view: BucketView, query: ListObjects, rows_max: int) -> ObjectsFound:
    """Return one page of the objects in a past state of a bucket. Works like `list_objects`."""
    prefix, delimiter = query.prefix.encode(), query.delimiter.encode()
    marker, nul, revision = query.after.encode().partition(_NUL)
    is_within_key = revision.isdigit() and len(revision) <= len(str(REVISION_MAX))
    span = _row_range_after_marker(
        view, prefix, b"" if nul else delimiter, marker, int(revision) if is_within_key else None
    )
    limit = min(query.limit, LIST_LIMIT_MAX)
    if span is None or limit < 1:
        return ObjectsFound((), (), None, view.bucket)
    objects: list[ListedObject] = []
    prefixes: list[str] = []
    position, after, bytes_left, rows_left = span.start, b"", PAGE_BYTES_MAX, rows_max
    while (step := view.next_merged_row(position, span.stop)) is not None:
        head = None if step.value is None else decode_version_head(step.value)
        is_full = len(objects) + len(prefixes) == limit or bytes_left <= 0
        if not rows_left or (is_full and head is not None and not head.is_delete_marker):
            return ObjectsFound(tuple(objects), tuple(prefixes), after.decode(), view.bucket)
        rows_left -= 1
        key = step.row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
        position = row_key_after_object(view.base, key)
        if head is None and step.following < position:
            position, after = (
                step.following,
                after if is_full else b"%s\x00%d" % (key, revision_from_row_key(step.row_key)),
            )
        elif head is None or head.is_delete_marker:
            after = after if is_full else key + (_NUL if common_prefix_of_key(key, prefix, delimiter) else b"")
        elif (group := common_prefix_of_key(key, prefix, delimiter)) is None:
            attributes = (
                decode_version_without_body(_encoded_version_in_view(view, step)) if query.with_attributes else None
            )
            objects.append(listed_object(view.rows, key.decode(), head, attributes))
            after = key
            bytes_left -= len(key) + len(head.content_type) if attributes is None else listing_entry_bytes(objects[-1])
        else:
            prefixes.append(group.decode())
            position, after = prefix_range_end(view.base + group), group
    return ObjectsFound(tuple(objects), tuple(prefixes), None, view.bucket)


def list_versions_in_past_state(view: BucketView, query: ListVersions, rows_max: int) -> VersionsFound:
    """Return one page of the versions in a past state of a bucket. Works like `list_versions`."""
    prefix, delimiter = query.prefix.encode(), query.delimiter.encode()
    marker, nul, _ = query.after_key.encode().partition(_NUL)
    revision = marker_revision(view, marker, query)
    span = _row_range_after_marker(view, prefix, b"" if nul else delimiter, marker, revision)
    limit = min(query.limit, LIST_LIMIT_MAX)
    if span is None or limit < 1:
        return VersionsFound(view.bucket, (), (), None)
    versions: list[ListedVersion] = []
    prefixes: list[str] = []
    after: tuple[str, int | None] = ("", None)
    position, last, bytes_left, rows_left = span.start, b"", PAGE_BYTES_MAX, rows_max
    while (step := view.next_merged_row(position, span.stop)) is not None:
        is_full = len(versions) + len(prefixes) == limit or bytes_left <= 0
        if not rows_left or (is_full and step.value is not None):
            return VersionsFound(view.bucket, tuple(versions), tuple(prefixes), after)
        rows_left -= 1
        key = step.row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
        position, group = step.following, common_prefix_of_key(key, prefix, delimiter)
        if step.value is None:
            after = (
                after if is_full else ((key + (_NUL if group else b"")).decode(), revision_from_row_key(step.row_key))
            )
        elif group is None:
            row = step.row_key, step.value
            # The page may start among the versions of the key in the pagination marker, so the first version listed
            # need not be the latest version of that key.
            latest = key != last and (key != marker or view.current_version_row(key) == row)
            needs_full_version = query.with_details or query.with_attributes
            value = _encoded_version_in_view(view, step) if needs_full_version else step.value
            versions.append(listed_version(view.rows, key.decode(), value, query, latest=latest))
            last, after = key, (versions[-1].key, versions[-1].revision)
            bytes_left -= len(value) if needs_full_version else 0
        else:
            prefixes.append(group.decode())
            position, after = prefix_range_end(view.base + group), (prefixes[-1], None)
    return VersionsFound(view.bucket, tuple(versions), tuple(prefixes), None)


def _encoded_version_in_view(view: BucketView, step: MergedRow) -> bytes:
    """Return the encoded version of `step`, with the tags, ACL and lock that it had at the time of the view."""
    assert step.value is not None, "the version must be visible in this view of the bucket"
    return encode_row(view.decode_version((step.row_key, step.value))) if view.has_previous_attributes else step.value


def _row_range_after_marker(
    view: BucketView, prefix: bytes, delimiter: bytes, marker: bytes, revision: int | None
) -> RowSpan | None:
    """Return the range of rows that follow the version `revision` of the key `marker`, or all its versions if
    `revision` is None."""
    if revision is None:
        return row_range_after_marker(view.base, prefix, delimiter, marker)
    row_key = version_key(view.base + marker + _NUL, min(max(revision, 0), REVISION_MAX))
    return row_range_after_marker(view.base, prefix, delimiter, marker, lambda: row_key + _NUL)


def diff_bucket_states(rows: Reader, bucket: Bucket, query: DiffBucket, rows_max: int) -> DiffFound | Failed:
    """Return one page of the keys that differ between two states of a bucket. Each key costs up to four row reads: a
    live row and a preserved row in each state."""
    old, new = (view_at_snapshot_or_time(rows, bucket, point) for point in (query.old, query.new))
    if isinstance(old, Failed):
        return old
    if isinstance(new, Failed):
        return new
    prefix, after = query.prefix.encode(), query.after.encode().partition(_NUL)[0][:KEY_BYTES_MAX]
    if len(prefix) > KEY_BYTES_MAX or _NUL in prefix:
        return DiffFound(bucket, (), None)
    found: list[Difference] = []
    limit, bytes_left = min(max(query.limit, 1), LIST_LIMIT_MAX), PAGE_BYTES_MAX
    keys = compare_bucket_views(old, new, prefix, after)
    for one in islice(keys, max(1, rows_max // 4)):
        after = one.key
        if one.changed:
            key = one.key.decode()
            found.append(
                Difference(key, _listed_object_or_none(rows, key, one.old), _listed_object_or_none(rows, key, one.new))
            )
            bytes_left -= len(encode_row(found[-1]))
            if len(found) == limit or bytes_left <= 0:
                break
    return DiffFound(bucket, tuple(found), None if next(keys, None) is None else after.decode())


def view_at_snapshot_or_time(rows: Reader, bucket: Bucket, point: Point | None) -> BucketView | Failed:
    revision = None if point is None else revision_at_snapshot_or_time(rows, bucket, point)
    return revision if isinstance(revision, Failed) else BucketView(rows, bucket, revision)


def _listed_object_or_none(rows: Reader, key: str, version: Version | None) -> ListedObject | None:
    return None if version is None else listed_object(rows, key, decode_version_head(encode_row(version)))
