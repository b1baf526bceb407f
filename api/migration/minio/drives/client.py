"""Serves the import's S3 requests directly from MinIO's drives, with the responses that MinIO would send."""

import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache, lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from api.client.s3_writes import tagging_document
from api.migration.importing.direct import BY_SHARDS, VERIFIED, Answer, DirectClient, refused_answer
from api.migration.importing.listing import Plain, Version
from api.migration.importing.source import SourceStore
from api.migration.importing.source_settings import SETTINGS
from api.migration.minio.drives.files import Drive
from api.migration.minio.drives.frames import Cursor
from api.migration.minio.drives.listed import Listings, listed
from api.migration.minio.drives.objects import Object
from api.migration.minio.drives.shards import Check
from api.migration.minio.drives.stored import StoredVersion
from api.migration.minio.drives.system_files import QUOTA, BucketSettings
from api.migration.minio.drives.volume import Volume
from api.runtime.http.conditions import http_date
from cluster.errors import Corrupt

_QUOTA_PATH = "/minio/admin/v3/get-bucket-quota"
_UNVERSIONED = {"versioning": b"<VersioningConfiguration/>"}
_RANDOM_UUID = re.compile(r"[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}")
_TIME_OF_RULES = re.compile(rb"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")


def source_of(volume: Volume, listings: Listings | None = None) -> SourceStore:
    """Return an import source that reads MinIO's drives. The source's name does not depend on where the drives are
    mounted."""
    return SourceStore(f"MinIO {volume.layout.deployment_id}", lambda: DriveClient(volume, listings))


class DriveClient(DirectClient):
    """Serves the S3 requests of one import thread from MinIO's drives. It caches the last key and version, because the
    requests for them arrive consecutively."""

    is_minio = True

    def __init__(self, volume: Volume, listings: Listings | None = None) -> None:
        super().__init__()
        self._volume, self._listings = volume, listings
        self._buckets = cache(volume.buckets)
        self._versions = lru_cache(maxsize=1)(self._read_versions)
        self._reading = lru_cache(maxsize=1)(self._begin_reading)
        self._settings = lru_cache(maxsize=1)(self._read_settings)

    def buckets(self) -> Iterator[str]:
        return iter(self._volume.buckets())

    def versions(self, bucket: str, prefix: str) -> Iterator[Version]:
        """Yield the versions of the key `prefix`, or of all keys. A file in the `fs` layout that has no stored ETag is
        read to compute its MD5."""
        if self._listings and not prefix:
            for one in self._listings.get(bucket):
                is_whole = one.etag or one.marker or one.damage
                yield from [one] if is_whole else self._listed_again(bucket, one)
            return
        drives = self._volume.drives
        for key in [drives.key(bucket, prefix)] if prefix else drives.keys(bucket):
            for stored in key.versions:
                yield self._listed(bucket, key.name, stored)

    def call(self, method: str, path: str, **options: Any) -> Answer:
        """Handle a GET or HEAD request.

        Raises the error from `refused_answer` in place of an S3 error response, Refused (CannotRead) if this process
        cannot read MinIO's files, and Corrupt (Unreadable) if the data is damaged.
        """
        query, (bucket, _, key) = options.get("query") or {}, unquote(path[1:]).partition("/")
        if path == _QUOTA_PATH:
            return self._setting(query["bucket"], QUOTA)
        if method == "GET" and not key and (names := query.keys() & {*SETTINGS, *_UNVERSIONED}):
            return self._setting(bucket, names.pop())
        if method not in ("GET", "HEAD") or not key or query.keys() - {"versionId", "partNumber", "tagging"}:
            raise refused_answer(501, "NotImplemented")
        reading = self._reading(bucket, key, query.get("versionId") or next(iter(self._versions(bucket, key)), ""))
        if "tagging" in query:
            return Answer({}, [tagging_document(reading.object.tags)])
        return reading.answer(query, options.get("headers") or {})

    def read_plain(self, plain: Plain) -> bytes:
        return b"".join([_drive(folder).read_at(path, at, size) for folder, path, at, size in plain.spans])

    def allows_every_origin(self) -> bool:
        """Return whether MinIO's setting `cors_allow_origin` allows every origin, as it does by default. Return False
        if the setting cannot be read."""
        try:
            return "*" in (self._volume.cors_origins() or ["*"])
        except Corrupt:
            return False

    def read_differently(self, bucket: str, version: Version, /) -> bool:
        """Switch to a stricter check of a version's shards. Return False if a stricter check cannot change the
        result."""
        return self._reading(bucket, version.key, version.version_id).check_more()

    def _listed_again(self, bucket: str, version: Version) -> list[Version]:
        return [one for one in self.versions(bucket, version.key) if one.version_id == version.version_id]

    def _listed(self, bucket: str, key: str, stored: StoredVersion) -> Version:
        try:
            version = listed(key, stored, found := self._volume.object(bucket, key, stored))
            return version if found is None or found.etag else replace(version, etag=found.md5())
        except Corrupt as error:
            return Version(key, stored.id, "", damage=error.message)

    def _setting(self, bucket: str, name: str) -> Answer:
        if (document := (_UNVERSIONED | self._settings(bucket).documents).get(name)) is None:
            raise refused_answer(404, "NoSuchConfiguration")
        return Answer({}, [_TIME_OF_RULES.sub(b"", document)])

    def _read_settings(self, bucket: str) -> BucketSettings:
        if bucket not in self._buckets():
            raise refused_answer(404, "NoSuchBucket")
        return self._volume.bucket_settings(bucket)

    def _read_versions(self, bucket: str, key: str) -> dict[str, StoredVersion]:
        return {stored.id: stored for stored in self._volume.drives.key(bucket, key).versions}

    def _begin_reading(self, bucket: str, key: str, version_id: str) -> "_Reading":
        versions = self._versions(bucket, key)
        if (stored := versions.get(version_id) or next((one for one in versions.values() if one.damage), None)) is None:
            raise refused_answer(404, "NoSuchKey")
        if (found := self._volume.object(bucket, key, stored)) is None:
            raise refused_answer(405, "MethodNotAllowed")
        return _Reading(found)


class _Reading:
    """Serves the GET and HEAD requests for one version on MinIO's drives."""

    def __init__(self, found: Object) -> None:
        self.object = found
        self._etag = found.etag or found.md5()
        self._check = Check.NONE if found.has_md5 or found.verifies_itself else Check.HASHES
        self._cursor: Cursor | None = None

    def check_more(self) -> bool:
        can_help = self.object.has_spare_shards or self._may_be_opaque
        if self._check == Check.HASHES or not can_help:
            return False
        self._check, self._cursor = Check(self._check + 1) if self.object.has_spare_shards else Check.HASHES, None
        return True

    @property
    def _may_be_opaque(self) -> bool:
        """Whether the ETag may be something other than the content's MD5.

        `minio --no-compat` writes random ETags that look like multipart ETags or like a UUID. Only the hashes of the
        shards can verify such a version.
        """
        may_be_random = "-" in self._etag or _RANDOM_UUID.fullmatch(self._etag) is not None
        return self.object.stored.coding is not None and (may_be_random or not self.object.has_md5)

    def answer(self, query: Mapping[str, str], asked: Mapping[str, str]) -> Answer:
        found, headers = self.object, self._headers()
        if "partNumber" in query:
            if not found.has_parts or not 0 <= (index := int(query["partNumber"]) - 1) < len(found.part_sizes):
                raise refused_answer(416, "InvalidPartNumber")
            headers["x-amz-mp-parts-count"] = str(len(found.part_sizes))
            size, pieces = found.part_sizes[index], found.part(index, self._check)
        elif "Range" in asked:
            first, last = map(int, asked["Range"].removeprefix("bytes=").split("-"))
            size, pieces = min(last + 1, found.size) - first, self._range(first, last + 1)
        else:
            headers |= found.checksum
            size, pieces = found.size, found.content(self._check)
        return Answer(headers | {"Content-Length": str(size)}, pieces)

    def _headers(self) -> dict[str, str]:
        found = self.object
        headers = found.headers() | {
            "ETag": f'"{self._etag}"',
            "Last-Modified": http_date(found.stored.modified_ns // 10**6),
            "x-amz-version-id": found.stored.id,
            "x-amz-tagging-count": str(len(found.tags)),
        }
        if found.verifies_itself and not found.has_md5:
            headers[VERIFIED] = "true"
        elif self._check == Check.HASHES and self._may_be_opaque:
            headers[VERIFIED] = "true" if found.verifies_itself else BY_SHARDS
        return headers

    def _range(self, start: int, stop: int) -> Iterator[bytes]:
        """Yield the content from `start` up to `stop`. Compressed content does not allow seeking, so the read continues
        from the end of the previous range if possible."""
        if self._cursor is None or self._cursor.position > start:
            self._cursor = Cursor(self.object.content(self._check))
        try:
            yield from self._cursor.read(start, stop)
        except Corrupt:
            self._cursor = None
            raise


@cache
def _drive(folder: bytes) -> Drive:
    return Drive(Path(os.fsdecode(folder)))
