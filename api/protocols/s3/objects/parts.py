"""Handles UploadPart and UploadPartCopy. Copying a part can take long, because it reads and hashes the data."""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.encryption.headers import (
    SOURCE_CUSTOMER,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.buckets import Buckets
from api.core.operations.upload_parts import UploadParts
from api.core.operations.values import ObjectToCopy, parse_upload_id
from api.protocols.s3.formats.copy_source import CONDITIONS, RANGE, authorize_copy_source, parse_copy_range
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.objects.copy import SOURCE_VERSION, write_copy_result
from api.protocols.s3.objects.get import parse_part_number
from api.protocols.s3.objects.put import require_body_size
from api.protocols.s3.protocol.checksums import checksum_elements, checksum_headers, expected_digests
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.lookup import add_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import empty_response, xml_response
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import Response
from api.runtime.http.ranges import Span
from cluster.errors import Refused
from cluster.limits import Limits


@dataclass(frozen=True, slots=True)
class PartHandlers:
    """Handlers that write one part of a multipart upload."""

    parts: UploadParts
    buckets: Buckets
    authorizer: Authorizer
    limits: Limits
    long_responses: SlowOperationResponder

    async def put(self, request: S3Request) -> Response:
        """Handle UploadPart."""
        number, upload = parse_part_number(request.query["partNumber"]), parse_upload_id(request.query["uploadId"])
        stored = await self.parts.put(
            request.bucket,
            request.key,
            upload,
            number,
            request.payload.body(digested=True),
            size=require_body_size(request.payload, self.limits.put_bytes_max),
            expected=expected_digests(request.headers, request.payload, ()),
            call=request.call,
            encryption=parse_encryption_headers(request.request),
        )
        return empty_response(
            ("etag", f'"{stored.etag}"'),
            *checksum_headers(stored.checksums, with_type=False),
            *encryption_headers(stored.encryption),
        )

    async def copy(self, request: S3Request) -> Response:
        """Handle UploadPartCopy."""
        number, upload = parse_part_number(request.query["partNumber"]), parse_upload_id(request.query["uploadId"])
        source = await authorize_copy_source(request, self.authorizer, self.buckets)
        return await self.long_responses.handle(request, lambda: self._copy_part(request, source, upload, number))

    async def _copy_part(self, request: S3Request, source: ObjectToCopy, upload: bytes, number: int) -> Response:
        def range_to_copy(size: int) -> Span:
            return parse_copy_range(request.headers.get(RANGE), size, bytes_max=self.limits.put_bytes_max)

        try:
            stored = await self.parts.copy(
                source,
                range_to_copy,
                (request.bucket, request.key, upload, number),
                source_condition=parse_conditions(request.headers, CONDITIONS),
                call=request.call,
                encryption=parse_encryption_headers(request.request),
                source_key=parse_customer_key(request.request, SOURCE_CUSTOMER),
            )
        except Refused as error:
            if not request.like_minio:
                await self.authorizer.hide_missing_object(
                    error, source.bucket, source.key, request.call, request.context
                )
            raise add_s3_error_details(error, source.key) from None
        checksum = checksum_elements(stored.checksums, with_type=False)
        document = write_copy_result("CopyPartResult", stored.created_ms, stored.etag, checksum)
        return xml_response(
            document, *version_headers(stored.source_version_id, SOURCE_VERSION), *encryption_headers(stored.encryption)
        )
