"""Converts the versions on MinIO's drives to the listing entries that MinIO would return."""

from collections.abc import Iterable, Iterator
from itertools import batched, count

import msgspec

from api.client.s3_writes import tagging_header
from api.migration.importing.listing import PAGE_KEYS, SmallLocalContent, Version, encode_tags
from api.migration.importing.metadata import MINIO_METADATA_PREFIX
from api.migration.importing.scratch import TemporaryDatabase
from api.migration.minio.drives.objects import MinioObject
from api.migration.minio.drives.shards import file_ranges_of_version
from api.migration.minio.drives.stored import StoredVersion
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.runtime.http.timestamps import iso_time
from cluster.limits import KIB

_PLAIN_BYTES_MAX = 64 * KIB


def make_listing_entry(key: str, stored: StoredVersion, found: MinioObject | None) -> Version:
    """Return the listing entry for a stored version, or for a delete marker if `found` is None. The ETag may be empty
    for a file in the `fs` layout."""
    modified = iso_time(stored.modified_ns // 1_000_000)
    if found is None:
        return Version(key, stored.id, modified, marker=True)
    tags, locked = encode_tags(found.tags), "object-lock-" in " ".join(stored.metadata)
    plain = None if locked else _locate_small_content(found)
    return Version(key, stored.id, modified, found.etag, found.size, tags=tags, locked=locked, plain=plain)


def _locate_small_content(found: MinioObject) -> SmallLocalContent | None:
    is_small = found.size <= _PLAIN_BYTES_MAX and len(found.part_sizes) == 1
    if not is_small or not found.has_md5_etag or "-" in found.etag or found.is_compressed:
        return None
    headers, spans = found.headers() | found.checksum, file_ranges_of_version(found.stored)
    headers.pop("x-amz-checksum-type", None)
    if found.tags:
        headers["x-amz-tagging"] = tagging_header(found.tags)
    loses_a_header = any(name.startswith((SNOWBALL, MINIO_METADATA_PREFIX)) for name in headers)
    return None if spans is None or loses_a_header else SmallLocalContent(headers, spans)


class ListingCache(TemporaryDatabase):
    """The versions that the initial scan of MinIO's drives found in each bucket, kept in a temporary file so that the
    import does not have to walk the drives again."""

    def __init__(self) -> None:
        super().__init__("CREATE TABLE pages (bucket TEXT, number, versions, PRIMARY KEY (bucket, number))")

    def put(self, bucket: str, versions: Iterable[Version]) -> None:
        """Store all versions of a bucket."""
        for number, page in enumerate(batched(versions, PAGE_KEYS, strict=False)):
            self.execute("INSERT INTO pages VALUES (?, ?, ?)", bucket, number, msgspec.msgpack.encode(page))

    def get(self, bucket: str) -> Iterator[Version]:
        """Yield the versions of a bucket, in the order in which they were stored."""
        for number in count():
            if not (rows := self.execute("SELECT versions FROM pages WHERE bucket = ? AND number = ?", bucket, number)):
                return
            yield from msgspec.msgpack.decode(rows[0][0], type=list[Version])
