"""Serves the import's S3 requests directly from MinIO's drives, with the responses that MinIO would send."""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from api.client.s3_writes import tagging_document
from api.migration.importing.direct import (
    VERIFIED_BY_SHARDS,
    VERIFIED_HEADER,
    DirectClient,
    DirectResponse,
    make_s3_error,
)
from api.migration.importing.listing import SmallLocalContent, Version
from api.migration.importing.source import SourceStore
from api.migration.importing.source_settings import SETTINGS
from api.migration.minio.drives.files import Drive
from api.migration.minio.drives.frames import RangeReader
from api.migration.minio.drives.listed import ListingCache, make_listing_entry
from api.migration.minio.drives.objects import MinioObject
from api.migration.minio.drives.prefetch import prefetch
from api.migration.minio.drives.shards import ShardCheck
from api.migration.minio.drives.stored import StoredVersion
from api.migration.minio.drives.system_files import QUOTA, BucketSettings
from api.migration.minio.drives.volume import Volume
from api.runtime.http.conditions import http_date
from cluster.errors import Corrupt

_QUOTA_PATH = "/minio/admin/v3/get-bucket-quota"
_DEFAULT_VERSIONING_DOCUMENT = {"versioning": b"<VersioningConfiguration/>"}
_RANDOM_UUID = re.compile(r"[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}")
_LIFECYCLE_TIMESTAMP = re.compile(rb"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")


def make_volume_source(
    volume: Volume, listings: ListingCache | None = None, before_read: Callable[[int], None] | None = None
) -> SourceStore:
    """Return an import source that reads MinIO's drives. The source's name does not depend on where the drives are
    mounted. `before_read` is called with the size of each version or part that the import is about to read."""
    return SourceStore(f"MinIO {volume.layout.deployment_id}", lambda: DriveClient(volume, listings, before_read))


class DriveClient(DirectClient):
    """Serves the S3 requests of one import thread from MinIO's drives. It caches the last key and version, because the
    requests for them arrive consecutively."""

    is_minio = True

    def __init__(
        self, volume: Volume, listings: ListingCache | None = None, before_read: Callable[[int], None] | None = None
    ) -> None:
        super().__init__()
        self._volume, self._listings, self._before_read = volume, listings, before_read
        self._buckets = cache(volume.buckets)
        self._versions = lru_cache(maxsize=1)(self._read_versions)
        self._cached_reader = lru_cache(maxsize=1)(self._open_version)
        self._settings = lru_cache(maxsize=1)(self._read_settings)

    def buckets(self) -> Iterator[str]:
        return iter(self._volume.buckets())

    def versions(self, bucket: str, prefix: str) -> Iterator[Version]:
        """Yield the versions of the key `prefix`, or of all keys. A file in the `fs` layout that has no stored ETag is
        read to compute its MD5."""
        if self._listings and not prefix:
            for one in self._listings.get(bucket):
                is_whole = one.etag or one.marker or one.damage
                yield from [one] if is_whole else self._relist_version_from_drives(bucket, one)
            return
        drives = self._volume.drives
        for key in [drives.read_key(bucket, prefix)] if prefix else drives.walk_keys(bucket):
            for stored in key.versions:
                yield self._make_listing_entry(bucket, key.name, stored)

    def call(self, method: str, path: str, **options: Any) -> DirectResponse:
        """Handle a GET or HEAD request.

        Raises the error from `make_s3_error` in place of an S3 error response, Refused (CannotRead) if this process
        cannot read MinIO's files, and Corrupt (Unreadable) if the data is damaged.
        """
        query, (bucket, _, key) = options.get("query") or {}, unquote(path[1:]).partition("/")
        if path == _QUOTA_PATH:
            return self._respond_with_setting(query["bucket"], QUOTA)
        if method == "GET" and not key and (names := query.keys() & {*SETTINGS, *_DEFAULT_VERSIONING_DOCUMENT}):
            return self._respond_with_setting(bucket, names.pop())
        if method not in ("GET", "HEAD") or not key or query.keys() - {"versionId", "partNumber", "tagging"}:
            raise make_s3_error(501, "NotImplemented")
        reading = self._cached_reader(
            bucket, key, query.get("versionId") or next(iter(self._versions(bucket, key)), "")
        )
        if "tagging" in query:
            return DirectResponse({}, [tagging_document(reading.object.tags)])
        response = reading.respond(query, options.get("headers") or {})
        if method == "HEAD":
            return DirectResponse(dict(response.headers.raw_items()))
        if self._before_read:
            self._before_read(int(response.headers["Content-Length"]))
        return response

    def read_small_content(self, plain: SmallLocalContent) -> bytes:
        return b"".join([_get_cached_drive(folder).read_at(path, at, size) for folder, path, at, size in plain.spans])

    def prefetch_small_contents(self, plains: Sequence[SmallLocalContent]) -> None:
        prefetch(self.read_small_content, plains)

    def allows_every_origin(self) -> bool:
        """Return whether MinIO's setting `cors_allow_origin` allows every origin, as it does by default. Return False
        if the setting cannot be read."""
        try:
            return "*" in (self._volume.cors_origins() or ["*"])
        except Corrupt:
            return False

    def try_other_shards(self, bucket: str, version: Version, /) -> bool:
        """Switch to a stricter check of a version's shards. Return False if a stricter check cannot change the
        result."""
        return self._cached_reader(bucket, version.key, version.version_id).switch_to_stricter_shard_check()

    def _relist_version_from_drives(self, bucket: str, version: Version) -> list[Version]:
        return [one for one in self.versions(bucket, version.key) if one.version_id == version.version_id]

    def _make_listing_entry(self, bucket: str, key: str, stored: StoredVersion) -> Version:
        try:
            version = make_listing_entry(key, stored, found := self._volume.open_object(bucket, key, stored))
            return version if found is None or found.etag else replace(version, etag=found.compute_md5())
        except Corrupt as error:
            return Version(key, stored.id, "", damage=error.message)

    def _respond_with_setting(self, bucket: str, name: str) -> DirectResponse:
        if (document := (_DEFAULT_VERSIONING_DOCUMENT | self._settings(bucket).documents).get(name)) is None:
            raise make_s3_error(404, "NoSuchConfiguration")
        return DirectResponse({}, [_LIFECYCLE_TIMESTAMP.sub(b"", document)])

    def _read_settings(self, bucket: str) -> BucketSettings:
        if bucket not in self._buckets():
            raise make_s3_error(404, "NoSuchBucket")
        return self._volume.bucket_settings(bucket)

    def _read_versions(self, bucket: str, key: str) -> dict[str, StoredVersion]:
        return {stored.id: stored for stored in self._volume.drives.read_key(bucket, key).versions}

    def _open_version(self, bucket: str, key: str, version_id: str) -> _VersionReader:
        versions = self._versions(bucket, key)
        if (stored := versions.get(version_id) or next((one for one in versions.values() if one.damage), None)) is None:
            raise make_s3_error(404, "NoSuchKey")
        if (found := self._volume.open_object(bucket, key, stored)) is None:
            raise make_s3_error(405, "MethodNotAllowed")
        return _VersionReader(found)


class _VersionReader:
    """Serves the GET and HEAD requests for one version on MinIO's drives."""

    def __init__(self, found: MinioObject) -> None:
        self.object = found
        self._etag = found.etag or found.compute_md5()
        self._check = ShardCheck.NONE if found.has_md5_etag or found.is_verified_on_read else ShardCheck.HASHES
        self._cursor: RangeReader | None = None

    def switch_to_stricter_shard_check(self) -> bool:
        # The cipher detects each damaged block, and `read_part` has then already tried the other shards.
        can_help = not self.object.is_encrypted and (self.object.has_spare_shards or self._may_have_opaque_etag)
        if self._check == ShardCheck.HASHES or not can_help:
            return False
        self._check, self._cursor = (
            ShardCheck(self._check + 1) if self.object.has_spare_shards else ShardCheck.HASHES,
            None,
        )
        return True

    @property
    def _may_have_opaque_etag(self) -> bool:
        """Whether the ETag may be something other than the content's MD5.

        `minio --no-compat` writes random ETags that look like multipart ETags or like a UUID. Only the hashes of the
        shards can verify such a version.
        """
        may_be_random = "-" in self._etag or _RANDOM_UUID.fullmatch(self._etag) is not None
        return self.object.stored.coding is not None and (may_be_random or not self.object.has_md5_etag)

    def respond(self, query: Mapping[str, str], request_headers: Mapping[str, str]) -> DirectResponse:
        found, headers = self.object, self._headers()
        if "partNumber" in query:
            if not found.has_known_part_boundaries or not 0 <= (index := int(query["partNumber"]) - 1) < len(
                found.part_sizes
            ):
                raise make_s3_error(416, "InvalidPartNumber")
            headers["x-amz-mp-parts-count"] = str(len(found.part_sizes))
            size, pieces = found.part_sizes[index], found.read_part(index, self._check)
        elif "Range" in request_headers:
            first, last = map(int, request_headers["Range"].removeprefix("bytes=").split("-"))
            size, pieces = min(last + 1, found.size) - first, self._read_range(first, last + 1)
        else:
            headers |= found.checksum
            size, pieces = found.size, found.read_content(self._check)
        return DirectResponse(headers | {"Content-Length": str(size)}, pieces)

    def _headers(self) -> dict[str, str]:
        found = self.object
        headers = found.headers() | {
            "ETag": f'"{self._etag}"',
            "Last-Modified": http_date(found.stored.modified_ns // 10**6),
            "x-amz-version-id": found.stored.id,
            "x-amz-tagging-count": str(len(found.tags)),
        }
        if found.is_verified_on_read and not found.has_md5_etag:
            headers[VERIFIED_HEADER] = "true"
        elif self._check == ShardCheck.HASHES and self._may_have_opaque_etag:
            headers[VERIFIED_HEADER] = "true" if found.is_verified_on_read else VERIFIED_BY_SHARDS
        return headers

    def _read_range(self, start: int, stop: int) -> Iterator[bytes]:
        """Yield the content from `start` up to `stop`. Compressed content does not allow seeking, so the read continues
        from the end of the previous range if possible."""
        if self._cursor is None or self._cursor.position > start:
            self._cursor = RangeReader(self.object.read_content(self._check))
        try:
            yield from self._cursor.read(start, stop)
        except Corrupt:
            self._cursor = None
            raise


@cache
def _get_cached_drive(folder: bytes) -> Drive:
    return Drive(Path(os.fsdecode(folder)))
