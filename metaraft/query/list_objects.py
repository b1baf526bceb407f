"""Lists a page of the current versions in a bucket, in byte order of the keys. Only reads rows.

Only the newest row of each key is read. One seek finds the next key, regardless of the number of older versions in
between (measured: a seek costs 0.8 us, a step to the next row 0.5 us). One seek also skips a common prefix.

Delete markers are read but not listed. A page may stop after a delete marker whose common prefix has not been listed
yet. The page's `next_after` then ends in a NUL, which means that the common prefix may still follow.
"""

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.model import (
    AssembledBody,
    Body,
    Bucket,
    Checksum,
    ChecksumAlgorithm,
    DeleteMarker,
    Inline,
    Parts,
    StorageClass,
    Version,
)
from metaraft.protocol.queries.objects import ListedObject, ListObjects, ObjectsFound
from metaraft.query.key_ranges import PAGE_BYTES_MAX, common_prefix_of_key, row_key_after_object, row_range_after_marker
from metaraft.rows.lookups import decode_version, restores_end_ms
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, Kind, Reader, bucket_key, prefix_range_end
from metaraft.rows.verified_rows import VerifyingReader

ENCODED_DELETE_MARKER = msgspec.Raw(b"\x91\xaddelete_marker")
"""The msgpack encoding of a `DeleteMarker`, for recognizing one without decoding the body."""

_MARKER_BYTES = bytes(ENCODED_DELETE_MARKER)
_NIL = msgspec.Raw(b"\xc0")
_EMPTY_BODIES: dict[type, Body] = {
    type(one): one for one in (Inline(b""), Parts(()), AssembledBody(b"", ()), DeleteMarker())
}

_INLINE_TAG = msgspec.msgpack.encode(Inline.__struct_config__.tag)


class VersionHead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A stored `Version` whose body and other large fields are left undecoded. Fields that old rows lack have the
    defaults of `Version`."""

    revision: int
    created_ms: int
    size: int
    etag: str
    content_type: str
    body: msgspec.Raw
    headers: msgspec.Raw = msgspec.Raw(b"\x80")
    user_metadata: msgspec.Raw = msgspec.Raw(b"\x80")
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    owner: str = ""
    null: bool = True
    tags: msgspec.Raw = msgspec.Raw(b"\x80")
    acl: msgspec.Raw = _NIL
    lock: msgspec.Raw = _NIL
    encryption: msgspec.Raw = _NIL
    replicas: msgspec.Raw = _NIL
    storage_class: StorageClass | None = None
    restored_until_ms: int = 0
    ended: int = 0
    stored_id: str = ""
    arrived_ms: int = 0

    @property
    def storage_class_name(self) -> str:
        """The name of the version's storage class."""
        return STANDARD if self.storage_class is None else self.storage_class.name

    @property
    def is_delete_marker(self) -> bool:
        """Whether this version is a delete marker."""
        return self.body == ENCODED_DELETE_MARKER

    @property
    def is_inline(self) -> bool:
        """Whether the body is `Inline`, whose tag follows the one-byte header of its array."""
        return memoryview(self.body)[1 : 1 + len(_INLINE_TAG)] == _INLINE_TAG

    def restore_expiry_ms(self, rows: Reader) -> int:
        """Return the time at which the version's restore from an archive expires, or 0 if no restore is active."""
        return (
            self.restored_until_ms if self.restored_until_ms and self.restored_until_ms > restores_end_ms(rows) else 0
        )


decode_version_head = msgspec.msgpack.Decoder(VersionHead).decode


def list_objects(rows: Reader, bucket: Bucket, query: ListObjects, rows_max: int) -> ObjectsFound:
    """Return one page of the current objects in a bucket, reading at most `rows_max` rows."""
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    prefix, delimiter, after = query.prefix.encode(), query.delimiter.encode(), query.after.encode()
    # A NUL in the pagination marker means that the marker's common prefix was not listed yet, so the range of rows must
    # not skip that prefix.
    span = row_range_after_marker(base, prefix, b"" if b"\x00" in after else delimiter, after)
    limit = min(query.limit, LIST_LIMIT_MAX)
    if span is None or limit < 1:
        return ObjectsFound((), (), None, bucket)
    objects: list[ListedObject] = []
    prefixes: list[str] = []
    bytes_left = PAGE_BYTES_MAX
    next_after = ""
    rows_read = 0
    position, group = span.start, None
    # Without versioning there are no delete markers, so a common prefix needs only the key of its row. One common
    # prefix is usually followed by another.
    skipping = rows if bucket.versioning == "off" and isinstance(rows, VerifyingReader) else None
    while row := skipping.first(position, span.stop, True) if group and skipping else rows.first(position, span.stop):
        key = row[0][VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES]
        # Searching the bytes is faster than decoding them, and a common prefix needs nothing else from its row.
        is_marker = _MARKER_BYTES in row[1] and decode_version_head(row[1]).is_delete_marker
        full = len(objects) + len(prefixes) == limit or bytes_left <= 0
        if rows_read == rows_max or (full and not is_marker):
            return ObjectsFound(tuple(objects), tuple(prefixes), next_after, bucket)
        group = common_prefix_of_key(key, prefix, delimiter) if delimiter else None
        if group is None and not row[1]:
            continue  # reads this row again, with its value
        rows_read += 1
        position = prefix_range_end(base + group) if group and not is_marker else row_key_after_object(base, key)
        if is_marker:
            next_after = key.decode() + ("" if group is None else "\x00")
        elif group is None:
            next_after, head = key.decode(), decode_version_head(row[1])
            attributes = decode_version_without_body(row[1]) if query.with_attributes else None
            objects.append(listed_object(rows, next_after, head, attributes))
            bytes_left -= len(key) + len(head.content_type) if attributes is None else listing_entry_bytes(objects[-1])
        else:
            next_after = group.decode()
            prefixes.append(next_after)
    return ObjectsFound(tuple(objects), tuple(prefixes), None, bucket)


def decode_version_without_body(value: bytes) -> Version:
    """Decode a version row, and replace its body with an empty body of the same type."""
    version = decode_version(value)
    return msgspec.structs.replace(version, body=_EMPTY_BODIES[type(version.body)])


def listing_entry_bytes(entry: ListedObject) -> int:
    """Return the encoded size of a listing entry."""
    return len(msgspec.msgpack.encode(entry))


def listed_object(rows: Reader, key: str, head: VersionHead, attributes: Version | None = None) -> ListedObject:
    """Build the entry for a version in an object listing."""
    sha256 = head.checksums.get("SHA256")
    return ListedObject(
        key=key,
        revision=head.revision,
        created_ms=head.created_ms,
        size=head.size,
        etag=head.etag,
        content_type=head.content_type,
        owner=head.owner,
        sha256=None if sha256 is None else sha256.value or None,
        checksums=head.checksums,
        storage_class=head.storage_class_name,
        restored_until_ms=head.restore_expiry_ms(rows),
        attributes=attributes,
        is_inline=head.is_inline,
    )
