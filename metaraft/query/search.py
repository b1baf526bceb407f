"""Lists the current versions that match a search filter. Only reads rows.

There is no index. A query examines a bounded number of rows, so a page may be empty even though more pages follow.
If a filter has only the condition `contains`, the `prefixes` of a page are the matching folders. Several pages may
repeat a folder.
"""

from collections.abc import Iterator
from itertools import pairwise

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.objects import FindObjects, ListedObject, ListObjects, ObjectsFound
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.search import ANY_VALUE, Filter, FilterMatcher, NameMatcher
from metaraft.query.bucket_snapshots import list_objects_in_past_state
from metaraft.query.key_ranges import PAGE_BYTES_MAX, RowSpan, row_key_after_object, row_range_after_marker
from metaraft.query.list_objects import (
    decode_version_head,
    decode_version_without_body,
    listed_object,
    listing_entry_bytes,
)
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, Kind, Reader, bucket_key

_PATTERN_CHARACTERS_PER_ROW = 16
"""The number of characters in a search pattern that cost as much time as reading one additional row. Long patterns are
costly because a pattern may have to be tried at each position of a key."""

_KEYS_PER_DECODING = 3
"""The cost of decoding and matching a row, counted in additional keys (measured: such a row costs about as much as four
keys)."""

_KEY_BYTES_PER_ROW, _FOLDERS_PER_ROW = 128, 8
"""A long key with many folders costs a search by name more time. These amounts count as one additional row."""

_encode = msgspec.msgpack.Encoder().encode
_decode_pairs = msgspec.msgpack.Decoder(dict[str, str]).decode


def find_objects(rows: Reader, bucket: Bucket, query: FindObjects, rows_max: int) -> ObjectsFound | Failed:
    """Return one page of the current objects that match the query's filter."""
    if (reason := query.filter.invalid()) is not None:
        return refused("InvalidArgument", reason)
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    span = row_range_after_marker(base, query.prefix.encode(), b"", query.after.encode())
    matcher, needle, keys_left = (
        FilterMatcher(query.filter),
        _byte_string_required_by_filter(query.filter),
        _keys_to_examine_max(query.filter, rows_max),
    )
    found: list[ListedObject] = []
    limit, bytes_left, last = _page_limit(query), PAGE_BYTES_MAX, b""
    folders, previous, names = list[str](), query.prefix, _matcher_of_folders(matcher, query.filter)
    for key, value in _newest_version_rows(rows, span) if span else ():
        if keys_left <= 0 or len(found) + len(folders) >= limit or bytes_left <= 0:
            return ObjectsFound(tuple(found), tuple(folders), last.decode(), bucket)
        last, keys_left = key, keys_left - 1
        if needle not in value:
            continue
        new_folders: list[str] = []
        if names is not None:
            keys_left -= len(key) // _KEY_BYTES_PER_ROW * (1 + key.count(b"/") // _FOLDERS_PER_ROW)
            new_folders = [*names.folders(text := key.decode(), previous)]
            if not new_folders and not names.accepts(text):
                previous = text
                continue
        head, keys_left = decode_version_head(value), keys_left - _KEYS_PER_DECODING
        if names is not None and not head.is_delete_marker:
            folders, previous = folders + new_folders, key.decode()
            bytes_left -= sum(map(len, new_folders))
        if head.is_delete_marker or not matcher.accepts_key_size_time_and_type(
            key.decode(), head.size, head.created_ms, head.content_type
        ):
            continue
        if not needle or matcher.accepts_tags_and_metadata(_decode_pairs(head.tags), _decode_pairs(head.user_metadata)):
            found.append(
                listed_object(
                    rows, key.decode(), head, decode_version_without_body(value) if query.with_attributes else None
                )
            )
            bytes_left -= listing_entry_bytes(found[-1])
    return ObjectsFound(tuple(found), tuple(folders), None, bucket)


def find_objects_in_past_state(view: BucketView, query: FindObjects, rows_max: int) -> ObjectsFound | Failed:
    """Return one page of the objects in a past state of a bucket that match the query's filter. The tags of that time
    may be in other rows, so this filters the result of an ordinary listing."""
    wanted = query.filter
    if (reason := wanted.invalid()) is not None:
        return refused("InvalidArgument", reason)
    with_attributes = query.with_attributes or bool(wanted.tags or wanted.metadata)
    listing = ListObjects(query.bucket, query.prefix, "", query.after, _page_limit(query), with_attributes)
    page, matcher = (
        list_objects_in_past_state(view, listing, _keys_to_examine_max(wanted, rows_max)),
        FilterMatcher(wanted),
    )
    found = (
        one
        for one in page.objects
        if matcher.accepts_key_size_time_and_type(one.key, one.size, one.created_ms, one.content_type)
        and (
            one.attributes is None
            or matcher.accepts_tags_and_metadata(one.attributes.tags, one.attributes.user_metadata)
        )
    )
    names, keys = _matcher_of_folders(matcher, wanted), (query.prefix, *(one.key for one in page.objects))
    folders = () if names is None else (one for before, key in pairwise(keys) for one in names.folders(key, before))
    return msgspec.structs.replace(page, objects=tuple(found), prefixes=tuple(folders))


def _matcher_of_folders(matcher: FilterMatcher, wanted: Filter) -> NameMatcher | None:
    """Return the matcher for the names of folders, or None if the filter has a condition that only objects can meet."""
    return matcher.names if wanted == Filter(contains=wanted.contains) else None


def _page_limit(query: FindObjects) -> int:
    return min(max(query.limit, 1), LIST_LIMIT_MAX)


def _keys_to_examine_max(wanted: Filter, rows_max: int) -> int:
    """Return the number of keys that one search query may examine. A key with several versions costs two rows."""
    characters = len(wanted.match or "") + len(wanted.path or "") + len(wanted.contains or "")
    return max(1, rows_max // (2 + characters // _PATTERN_CHARACTERS_PER_ROW))


def _byte_string_required_by_filter(wanted: Filter) -> bytes:
    """Return a byte string that every row with the wanted tags and metadata must contain, so that other rows can be
    skipped without decoding. It is empty if the filter has no tags or metadata."""
    pairs = (*wanted.tags.items(), *wanted.metadata.items())
    return max(
        (_encode(name) + (b"" if value == ANY_VALUE else _encode(value)) for name, value in pairs), key=len, default=b""
    )


def _newest_version_rows(rows: Reader, span: RowSpan) -> Iterator[tuple[bytes, bytes]]:
    """Yield each key with the value of its newest version. Stepping to the next row is cheaper than a seek, so this
    only seeks past keys that have older versions."""
    position: bytes | None = span.start
    last = b""
    while position is not None:
        start, position = position, None
        for row_key, value in rows.scan(start, span.stop):
            key = row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
            if key == last:
                position = row_key_after_object(row_key[:VERSION_HEAD_BYTES], key)
                break
            last = key
            yield key, value
