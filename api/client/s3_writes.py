"""The requests of S3 that both the import and replication send: multipart uploads and tags."""

from collections.abc import Iterable, Iterator, Mapping
from urllib.parse import quote, urlencode

from api.client.http import Response
from api.client.s3 import S3Client
from api.s3.protocol import xml
from cluster.errors import Unavailable
from cluster.limits import GIB, MIB, UPLOAD_PARTS_MAX

PART_BYTES_MIN = 5 * MIB
"""S3's least size for all parts but the last."""

SINGLE_BYTES_MAX = 5 * GIB
"""S3's size limit for one request. A larger object is stored in parts of `LARGE_PART_BYTES`."""
LARGE_PART_BYTES = 512 * MIB


def begin_upload(client: S3Client, path: str, headers: dict[str, str]) -> str:
    """Create an upload, and return its id."""
    response = client.call("POST", path, query={"uploads": ""}, headers=headers).body()
    return xml.parse(response, "InitiateMultipartUploadResult").value("UploadId") or ""


def stored_parts(client: S3Client, path: str, upload: str) -> Iterator[tuple[int, str, int]]:
    """The number, ETag and size of each part of an upload."""
    after = "0"
    while True:
        page = client.document(path, {"uploadId": upload, "part-number-marker": after})
        for part in page.all("Part"):
            number, size = (int(part.value(name) or 0) for name in ("PartNumber", "Size"))
            yield number, (part.value("ETag") or "").strip('"'), size
        if page.value("IsTruncated") != "true":
            return
        before, after = after, page.value("NextPartNumberMarker") or ""
        if not (after.isdecimal() and len(after) < 10 and int(before) < int(after) <= UPLOAD_PARTS_MAX):
            raise Unavailable("BadAnswer", f"the list of the parts of {path} does not end")


def part_element(number: int, etag: str, checksum: str = "") -> str:
    """A part in the request that completes an upload. `checksum` is an element."""
    return xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", f'"{etag}"'), checksum)


def complete_upload(
    client: S3Client, path: str, upload: str, parts: Iterable[str], headers: Mapping[str, str]
) -> tuple[Response, str]:
    """Complete an upload from `part_element`s. Returns the response and the object's ETag."""
    response = client.send("POST", path, xml.document("CompleteMultipartUpload", parts), {"uploadId": upload}, headers)
    answer = response.body()
    if b"<Error>" in answer:  # after a slow completion the status is 200 even for an error
        raise Unavailable("NotCompleted", f"{path} was not completed: {answer[:500].decode(errors='replace')}")
    return response, (xml.parse(answer, "CompleteMultipartUploadResult").value("ETag") or "").strip('"')


def tagging_header(tags: Mapping[str, str]) -> str:
    """The value of `x-amz-tagging`."""
    return urlencode(tags, quote_via=quote)


def tagging_document(tags: Mapping[str, str]) -> bytes:
    """The body of PutObjectTagging."""
    elements = [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in tags.items()]
    return xml.document("Tagging", [xml.group("TagSet", *elements)])
