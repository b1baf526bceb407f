"""REST handlers for multipart uploads: create, upload parts, list parts, complete and abort.

Parts are verified and stored like objects, and nothing is visible before the upload is completed. All parts but the
last must have at least `part_bytes_min` bytes. The request that completes an upload lists its parts with their ETags;
without a body, it uses all parts.
"""

import msgspec

from api.core.encryption.headers import (
    SOURCE_CUSTOMER,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.operations import Operations
from api.core.operations.values import NewObject, PartStored, RequestedPart, parse_upload_id
from api.protocols.rest.bodies import json_response, object_written_response, read_json, require_no_body
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.descriptions import part_entry, upload_entry, upload_metadata
from api.protocols.rest.headers import (
    COPY_SOURCE,
    check_body_size,
    expected_digests,
    parse_copy_source,
    parse_object_metadata,
    parse_page_limit,
    parse_part_number,
)
from api.protocols.rest.request import RestRequest
from api.protocols.rest.schema import ObjectStored, PartEntry, UploadEntry, UploadMetadata
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import Response
from api.runtime.http.ranges import Span, parse_range
from api.runtime.http.storage_classes import requested_storage_class
from api.runtime.openapi.operations import described
from api.runtime.openapi.parameters import CONDITIONS, CONTENT_HEADERS, NEW_OBJECT_HEADERS
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX, Limits

_COPY_RANGE = "x-copy-source-range"


class CompletedPart(msgspec.Struct, forbid_unknown_fields=True):
    """A part in the request that completes an upload."""

    number: int
    etag: str


class Completion(msgspec.Struct, forbid_unknown_fields=True):
    """The optional JSON body of the request that completes an upload."""

    parts: list[CompletedPart]


class UploadHandlers:
    """REST handlers for a single multipart upload."""

    def __init__(self, operations: Operations, cursors: Cursors, limits: Limits) -> None:
        self._uploads = operations.uploads
        self._parts = operations.upload_parts
        self._reads = operations.upload_reads
        self._cursors = cursors
        self._limits = limits

    @described("create_upload", returns=UploadEntry, status=201, headers=NEW_OBJECT_HEADERS)
    async def create(self, request: RestRequest) -> Response:
        """Create a multipart upload for `key`, with the metadata in the headers. Returns 201."""
        _reject_copy_source_header(request)
        require_no_body(request.http, "a request that creates an upload")
        new = NewObject(
            parse_object_metadata(request.headers, self._limits),
            encryption=parse_encryption_headers(request.http),
            storage_class=requested_storage_class(request.headers),
        )
        upload = await self._uploads.create(request.bucket, request.key, new, None, request.call)
        return json_response(
            201,
            upload_entry(request.bucket, upload),
            *encryption_headers(self._uploads.reported_encryption(upload, new.encryption)),
        )

    @described(body=bytes | None, returns=PartEntry, headers=(*CONTENT_HEADERS, "X-Copy-Source-Range"))
    async def put_part(self, request: RestRequest) -> Response:
        """Upload a part, or copy it from X-Copy-Source. It replaces any part with the same number."""
        headers = request.headers
        if "content-range" in headers:
            raise Refused(
                "InvalidArgument", "content-range is not allowed with PUT: a part must be uploaded in a single request"
            )
        upload, number = parse_upload_id(request.upload), parse_part_number(request.part)
        if COPY_SOURCE in headers:
            stored = await self._copy_part(request, upload, number)
        else:
            stored = await self._parts.put(
                request.bucket,
                request.key,
                upload,
                number,
                request.http.body,
                size=check_body_size(request.http.length, self._limits),
                expected=expected_digests(headers),
                call=request.call,
                encryption=parse_encryption_headers(request.http),
            )
        return json_response(
            200, part_entry(number, stored), ("etag", f'"{stored.etag}"'), *encryption_headers(stored.encryption)
        )

    async def _copy_part(self, request: RestRequest, upload: bytes, number: int) -> PartStored:
        headers = request.headers
        require_no_body(request.http, f"a request with {COPY_SOURCE}")
        text = headers.get(_COPY_RANGE)

        def range_to_copy(size: int) -> Span:
            span = parse_range(text, size)
            if span is None and text is not None:
                raise Refused("InvalidArgument", f"{_COPY_RANGE} {text[:80]!r} is not 'bytes=FIRST-LAST'")
            return span or Span(0, size)

        return await self._parts.copy(
            parse_copy_source(headers),
            range_to_copy,
            (request.bucket, request.key, upload, number),
            source_condition=parse_conditions(headers, f"{COPY_SOURCE}-"),
            call=request.call,
            encryption=parse_encryption_headers(request.http),
            source_key=parse_customer_key(request.http, SOURCE_CUSTOMER),
        )

    @described("get_upload", returns=UploadMetadata)
    async def get(self, request: RestRequest) -> Response:
        """Get a multipart upload with one page of its parts, ordered by part number."""
        query = request.query
        limit = parse_page_limit(query, LIST_LIMIT_MAX)
        upload = parse_upload_id(request.upload)
        scope = ("parts", request.bucket, request.key, request.upload)
        after = int(self._cursors.open(scope, query["cursor"])) if "cursor" in query else 0
        listed = await self._reads.list_parts(request.bucket, request.key, upload, after, limit, request.call)
        listed = await self._reads.try_decrypt_checksums(listed, parse_customer_key(request.http), request.call)
        cursor = self._cursors.seal(scope, str(listed.parts[-1].number)) if listed.more else None
        return json_response(200, upload_metadata(request.bucket, listed, cursor))

    @described("complete_upload", body=Completion | None, returns=ObjectStored, status=(200, 201), headers=CONDITIONS)
    async def complete(self, request: RestRequest) -> Response:
        """Complete a multipart upload by creating the object from its parts. Returns 201 if the key was new, otherwise
        200."""
        _reject_copy_source_header(request)
        condition = parse_conditions(request.headers)
        upload = parse_upload_id(request.upload)
        body = await read_json(
            request.http,
            Completion,
            self._limits.completion_bytes_max,
            what="a list of parts, each with number and etag",
            limit="completion_bytes_max",
        )
        written = await self._uploads.complete(
            request.bucket,
            request.key,
            upload,
            None if body is None else [RequestedPart(part.number, part.etag) for part in body.parts],
            condition=condition,
            call=request.call,
            encryption=parse_encryption_headers(request.http),
        )
        return object_written_response(written)

    @described("abort_upload")
    async def abort(self, request: RestRequest) -> Response:
        """Abort a multipart upload, and discard its parts. Returns 204."""
        upload = parse_upload_id(request.upload)
        await self._uploads.abort(request.bucket, request.key, upload, request.call)
        return Response(204)


def _reject_copy_source_header(request: RestRequest) -> None:
    if COPY_SOURCE in request.headers:
        raise Refused("InvalidArgument", f"the header {COPY_SOURCE} is allowed only in a PUT of an object or a part")
