"""Lists a page of all versions and delete markers in a bucket, in byte order of the keys, with the newest version of
each key first. Only reads rows.

Each row that is read yields one version or one common prefix, so a page reads one row per entry. A marker is only a
position in the listing order: the version that it refers to need not exist.
"""

from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket, VersionSelector
from metaraft.protocol.originals import NULL_VERSION_ID
from metaraft.protocol.queries.objects import ListedVersion, ListVersions, VersionsFound
from metaraft.query.key_ranges import (
    PAGE_BYTES_MAX,
    RowSpan,
    row_key_after_object,
    row_range_after_marker,
    scan_with_common_prefixes,
)
from metaraft.query.lifecycle_filter import LifecycleFilteredRows
from metaraft.query.list_objects import decode_version_head, decode_version_without_body
from metaraft.query.objects import newest_version_row
from metaraft.rows.bucket_snapshots.versions import revision_from_row_key
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.lookups import decode_version
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_TAIL_BYTES,
    Kind,
    Reader,
    bucket_key,
    version_key,
    versions_prefix,
    versions_range_end,
)
from metaraft.rows.version_ids import listing_resume_revision


def list_versions(rows: Reader, bucket: Bucket, query: ListVersions, rows_max: int) -> VersionsFound:
    """Return one page of the versions and delete markers in a bucket, reading at most `rows_max` rows."""
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    prefix, delimiter = query.prefix.encode(), query.delimiter.encode()
    marker = query.after_key.encode()
    span = row_range_after_marker(
        base, prefix, delimiter, marker, lambda: _row_key_after_marker(rows, bucket, marker, query)
    )
    limit = min(query.limit, LIST_LIMIT_MAX, rows_max)
    if span is None or limit < 1:
        return VersionsFound(bucket, (), (), None)
    if query.last_key:
        span = RowSpan(span.start, min(span.stop, row_key_after_object(base, query.last_key.encode())))
    filtered = None if query.sieve is None or delimiter else LifecycleFilteredRows(rows, query.sieve, limit, rows_max)
    versions: list[ListedVersion] = []
    prefixes: list[str] = []
    last, bytes_left, skipped = b"", PAGE_BYTES_MAX, 0
    after: tuple[str, int | None] | None = None
    for row_key, key, value, group in scan_with_common_prefixes(
        filtered or rows, span, base, VERSION_TAIL_BYTES, prefix, delimiter
    ):
        if len(versions) + len(prefixes) == limit or bytes_left <= 0:
            return VersionsFound(bucket, tuple(versions), tuple(prefixes), after, skipped)
        if group is not None:
            prefixes.append(group.decode())
            after = (prefixes[-1], None)
            continue
        latest = key != last
        # The page may start within the versions of this key, so this version need not be its latest.
        if latest and not versions:
            newest = newest_version_row(rows, bucket, key)
            assert newest is not None, "a key that is being listed must have a newest version"
            latest = newest[0] == row_key
        last = key
        versions.append(listed_version(rows, key.decode(), value, query, latest=latest))
        if query.with_details or query.with_attributes:
            bytes_left -= len(value)
        after = (versions[-1].key, versions[-1].revision)
        skipped = filtered.skipped if filtered else 0
    if filtered:
        after = None if filtered.ended_after is None else (filtered.ended_after, None)
        return VersionsFound(bucket, tuple(versions), (), after, filtered.skipped)
    return VersionsFound(bucket, tuple(versions), tuple(prefixes), None)


def _row_key_after_marker(rows: Reader, bucket: Bucket, key: bytes, query: ListVersions) -> bytes:
    """Return the smallest row key that sorts after the query's marker version."""
    versions = versions_prefix(bucket.space, bucket.bucket_id, key)
    if (revision := marker_revision(BucketView(rows, bucket, None), key, query)) is None:
        return versions_range_end(versions)
    return version_key(versions, min(max(revision, 0), REVISION_MAX)) + b"\x00"


def marker_revision(view: BucketView, key: bytes, query: ListVersions) -> int | None:
    """Return the revision of `key` after which the page starts, or None if it starts after all versions of the key."""
    named = NULL_VERSION_ID if query.after_null else query.after_id
    if not named or len(key) > KEY_BYTES_MAX:
        return query.after_revision
    if (row := view.specified_version_row(key, VersionSelector.from_version_id(named))) is not None:
        return revision_from_row_key(row[0])
    return listing_resume_revision(
        view.rows, view.bucket, versions_prefix(view.bucket.space, view.bucket.bucket_id, key), named
    )


def listed_version(rows: Reader, key: str, value: bytes, query: ListVersions, *, latest: bool) -> ListedVersion:
    """Build the entry for an encoded version in a version listing."""
    head, full_version = decode_version_head(value), decode_version(value) if query.with_details else None
    return ListedVersion(
        key=key,
        revision=head.revision,
        null=head.null,
        stored_id=head.stored_id,
        arrived_ms=head.arrived_ms,
        latest=latest,
        delete_marker=head.is_delete_marker,
        created_ms=head.created_ms,
        size=head.size,
        etag=head.etag,
        owner=head.owner,
        checksums=head.checksums,
        storage_class=head.storage_class_name,
        restored_until_ms=head.restore_expiry_ms(rows),
        tags={} if full_version is None else full_version.tags,
        lock=None if full_version is None else full_version.lock,
        attributes=decode_version_without_body(value) if query.with_attributes else None,
    )
