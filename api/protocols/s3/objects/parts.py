"""Handles UploadPart and UploadPartCopy. Copying a part can take long, because it reads and hashes the data."""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.encryption.headers import (
    SOURCE_CUSTOMER,
    encryption_headers,
    parse_choice,
    parse_customer_key,
)
from api.core.operations.buckets import Buckets
from api.core.operations.upload_parts import UploadParts
from api.core.operations.values import ObjectToCopy, parse_upload_id
from api.protocols.s3.formats.copy_source import CONDITIONS, RANGE, authorized_source, parse_copy_range
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.objects.copy import SOURCE_VERSION, copy_result
from api.protocols.s3.objects.get import part_number
from api.protocols.s3.objects.put import body_size
from api.protocols.s3.protocol.checksums import elements_of, expected_digests, headers_of
from api.protocols.s3.protocol.long_responses import LongResponses
from api.protocols.s3.protocol.lookup import s3_refusal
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
    long_responses: LongResponses

    async def put(self, request: S3Request) -> Response:
        """Handle UploadPart."""
        number, upload = part_number(request.query["partNumber"]), parse_upload_id(request.query["uploadId"])
        stored = await self.parts.put(
            request.bucket,
            request.key,
            upload,
            number,
            request.payload.body(digested=True),
            size=body_size(request.payload, self.limits.put_bytes_max),
            expected=expected_digests(request.headers, request.payload, ()),
            call=request.call,
            encryption=parse_choice(request.request),
        )
        return empty_response(
            ("etag", f'"{stored.etag}"'),
            *headers_of(stored.checksums, with_type=False),
            *encryption_headers(stored.encryption),
        )

    async def copy(self, request: S3Request) -> Response:
        """Handle UploadPartCopy."""
        number, upload = part_number(request.query["partNumber"]), parse_upload_id(request.query["uploadId"])
        source = await authorized_source(request, self.authorizer, self.buckets)
        return await self.long_responses.handle(request, lambda: self._copy(request, source, upload, number))

    async def _copy(self, request: S3Request, source: ObjectToCopy, upload: bytes, number: int) -> Response:
        def span_of(size: int) -> Span:
            return parse_copy_range(request.headers.get(RANGE), size, most=self.limits.put_bytes_max)

        try:
            stored = await self.parts.copy(
                source,
                span_of,
                (request.bucket, request.key, upload, number),
                source_condition=parse_conditions(request.headers, CONDITIONS),
                call=request.call,
                encryption=parse_choice(request.request),
                source_key=parse_customer_key(request.request, SOURCE_CUSTOMER),
            )
        except Refused as error:
            if not request.like_minio:
                await self.authorizer.hide_missing(error, source.bucket, source.key, request.call, request.context)
            raise s3_refusal(error, source.key) from None
        checksum = elements_of(stored.checksums, with_type=False)
        document = copy_result("CopyPartResult", stored.created_ms, stored.etag, checksum)
        return xml_response(
            document, *version_headers(stored.source_version_id, SOURCE_VERSION), *encryption_headers(stored.encryption)
        )
