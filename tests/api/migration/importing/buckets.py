"""Fills buckets, and reads all that an import must keep."""

import hashlib
from collections.abc import Iterator

from api.client.s3 import S3Client, s3_path
from api.migration.importing.listing import list_keys_with_versions
from api.protocols.s3.protocol import xml


def put(client: S3Client, bucket: str, key: str, body: bytes, **headers: str) -> None:
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    client.send_bytes("PUT", s3_path(bucket, key), body, {}, sent).body()


def put_parts(client: S3Client, bucket: str, key: str, *parts: bytes, **headers: str) -> None:
    path = s3_path(bucket, key)
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    made = client.call("POST", path, query={"uploads": ""}, headers=sent).body()
    upload = xml.parse(made, "InitiateMultipartUploadResult").value("UploadId") or ""
    elements = []
    for number, part in enumerate(parts, 1):
        query = {"partNumber": str(number), "uploadId": upload}
        response = client.send_bytes("PUT", path, part, query)
        response.body()
        etag = response.headers["ETag"]
        elements.append(xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", etag)))
    client.send_bytes("POST", path, xml.document("CompleteMultipartUpload", elements), {"uploadId": upload}).body()


def content(client: S3Client, bucket: str) -> Iterator[tuple[object, ...]]:
    """All that must be equal: versions in order, with ids, dates, bytes, checksums, metadata and tags."""
    for key, versions in list_keys_with_versions(client, bucket):
        for version in versions:
            if version.marker:
                yield key, version.version_id, version.modified
                continue
            query = {"versionId": version.version_id}
            response = client.call("GET", s3_path(bucket, key), query=query, headers={"x-amz-checksum-mode": "ENABLED"})
            kept = {name.lower(): value for name, value in response.headers.items()}
            for name in ("date", "x-amz-request-id", "x-amz-id-2", "x-request-id"):
                kept.pop(name, None)
            digest = hashlib.sha256(response.body()).hexdigest()
            tags = client.call("GET", s3_path(bucket, key), query=query | {"tagging": ""}).body()
            yield key, digest, tuple(sorted(kept.items())), tags
