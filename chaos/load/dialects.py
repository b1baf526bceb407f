"""Builds the load's requests to one bucket and parses the responses, for the REST API and for the S3 API."""

import re
from collections.abc import Sequence
from typing import NamedTuple, override
from urllib.parse import quote
from xml.etree.ElementTree import fromstring

import msgspec

from api.protocols.s3.protocol.errors import STATUS
from chaos.harness.http_client import Connection, Response
from trilith._client import paths
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import ObjectPage

_LATE_ERROR = re.compile(rb"<\?xml[^>]*>\s*<Error>\s*<Code>(\w+)")


class ListingPage(NamedTuple):
    """One page of an object listing, with the ETag of each key."""

    etags: dict[str, str]
    has_more: bool


class RestDialect:
    """Builds requests and parses responses for the REST API."""

    def __init__(self, bucket: str) -> None:
        self._bucket = bucket

    def new_connection(self, access: ConnectionSettings) -> Connection:
        return Connection(access)

    def object_path(self, key: str) -> str:
        return paths.object_path(Name(self._bucket, key))

    def copy_headers(self, source: str, etag: str) -> dict[str, str]:
        return paths.copy_headers(Name(self._bucket, source)) | {"X-Copy-Source-If-Match": f'"{etag}"'}

    def uploads_path(self, key: str) -> str:
        return f"{paths.uploads_path(self._bucket)}?key={quote(key, safe='')}"

    def parse_upload_id(self, body: bytes) -> str:
        return str(msgspec.json.decode(body)["upload_id"])

    def part_path(self, key: str, upload_id: str, number: int) -> str:
        return f"{paths.part_path(self._bucket, upload_id, number)}?key={quote(key, safe='')}"

    def completion_request(self, key: str, upload_id: str, digests: Sequence[bytes]) -> tuple[str, bytes]:
        """Return the path and the body of the request that completes a multipart upload whose parts have the MD5s
        `digests`."""
        parts = [{"number": number, "etag": digest.hex()} for number, digest in enumerate(digests, 1)]
        path = f"{paths.upload_path(self._bucket, upload_id)}?key={quote(key, safe='')}"
        return path, msgspec.json.encode({"parts": parts})

    def listing_path(self, prefix: str) -> str:
        return f"{paths.bucket_path(self._bucket)}/objects?prefix={quote(prefix, safe='')}"

    def parse_listing_page(self, body: bytes) -> ListingPage:
        page = msgspec.json.decode(body, type=ObjectPage)
        return ListingPage({entry.key: entry.etag for entry in page.objects}, page.cursor is not None)

    def is_precondition_failed(self, response: Response) -> bool:
        """Return whether a conditional write was refused because its precondition was false."""
        return response.status == 412

    def with_final_status(self, response: Response) -> Response:
        """Return the response with the status that reflects its final outcome. For the REST API, the response is
        unchanged."""
        return response


class S3Dialect(RestDialect):
    """Builds requests and parses responses for the S3 API."""

    @override
    def new_connection(self, access: ConnectionSettings) -> Connection:
        return Connection(access, s3=True)

    @override
    def object_path(self, key: str) -> str:
        return f"/{self._bucket}/{quote(key)}"

    @override
    def copy_headers(self, source: str, etag: str) -> dict[str, str]:
        return {"x-amz-copy-source": self.object_path(source), "x-amz-copy-source-if-match": f'"{etag}"'}

    @override
    def uploads_path(self, key: str) -> str:
        return f"{self.object_path(key)}?uploads="

    @override
    def parse_upload_id(self, body: bytes) -> str:
        return fromstring(body).findtext("{*}UploadId", "")  # noqa: S314 - our own server

    @override
    def part_path(self, key: str, upload_id: str, number: int) -> str:
        return f"{self.object_path(key)}?partNumber={number}&uploadId={upload_id}"

    @override
    def completion_request(self, key: str, upload_id: str, digests: Sequence[bytes]) -> tuple[str, bytes]:
        part = "<Part><PartNumber>{}</PartNumber><ETag>{}</ETag></Part>"
        parts = "".join(part.format(number, digest.hex()) for number, digest in enumerate(digests, 1))
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        return f"{self.object_path(key)}?uploadId={upload_id}", body.encode()

    @override
    def listing_path(self, prefix: str) -> str:
        return f"/{self._bucket}?list-type=2&prefix={quote(prefix, safe='')}"

    @override
    def parse_listing_page(self, body: bytes) -> ListingPage:
        root = fromstring(body)  # noqa: S314 - our own server
        entries = root.iterfind("{*}Contents")
        etags = {one.findtext("{*}Key", ""): one.findtext("{*}ETag", "").strip('"') for one in entries}
        return ListingPage(etags, root.findtext("{*}IsTruncated") == "true")

    @override
    def is_precondition_failed(self, response: Response) -> bool:
        return response.status == 412 or b"<Code>NoSuchKey<" in response.body

    @override
    def with_final_status(self, response: Response) -> Response:
        """Return the response with the status that reflects its final outcome.

        In S3, a slow copy or multipart completion responds with 200 first, and may then report an error in the body.
        """
        if response.status == 200 and (error := _LATE_ERROR.match(response.body)):
            response.status = STATUS[error[1].decode()]
        return response
