"""REST routes for multipart uploads: create, upload parts, list parts, complete and abort.

Parts are verified and stored like objects, and nothing is visible before the upload is completed. All parts but the
last must have at least `part_bytes_min` bytes. The request that completes an upload lists its parts with their ETags;
without a body, it uses all parts.

A completion with neither `size` nor `parts` succeeds only if the last part is visibly the end of the object: it is
below `part_bytes_min`, or all other parts have the same, larger size.
"""

from typing import Annotated

import msgspec
from quart import Blueprint

from api.core.encryption.headers import (
    SOURCE_CUSTOMER,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.values import NewObject, PartStored, RequestedPart, parse_upload_id
from api.protocols.rest.bodies import json_response, object_written_response, parse_json_body, require_no_body
from api.protocols.rest.descriptions import part_entry, upload_entry, upload_metadata
from api.protocols.rest.digests import expected_digests
from api.protocols.rest.headers import (
    COPY_SOURCE,
    check_body_size,
    parse_copy_source,
    parse_object_metadata,
    parse_page_limit,
    parse_part_number,
)
from api.protocols.rest.request import operations, request, services
from api.protocols.rest.unsupported_headers import refuse_headers, refuse_headers_that_contradict_copy
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import Response
from api.runtime.http.ranges import Span, parse_range
from api.runtime.http.storage_classes import requested_storage_class
from api.runtime.openapi.operations import described
from api.runtime.openapi.parameters import CONDITIONS, CONTENT_HEADERS, NEW_OBJECT_HEADERS
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX
from trilith._protocol.schema import ObjectStored, PartEntry, UploadEntry, UploadMetadata

_COPY_RANGE = "x-copy-source-range"

blueprint = Blueprint("uploads", __name__)


class CompletedPart(msgspec.Struct, forbid_unknown_fields=True):
    """A part in the request that completes an upload."""

    number: int
    etag: str


class Completion(msgspec.Struct, forbid_unknown_fields=True):
    """The optional JSON body of the request that completes an upload. The object consists of `parts`, by default of
    all uploaded parts. These must have `size` bytes in total."""

    parts: list[CompletedPart] | None = None
    size: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] | None = None


@blueprint.post("/buckets/<name:bucket>/uploads")
@described(action="s3:PutObject", returns=UploadEntry, status=201, headers=NEW_OBJECT_HEADERS, query=("key",))
async def create_upload() -> Response:
    """Create a multipart upload for `key`, with the metadata in the headers. Returns 201."""
    require_no_body(request.message, "a request that creates an upload")
    new = NewObject(
        parse_object_metadata(request.message.headers, services.config.limits, request.key),
        encryption=parse_encryption_headers(request.message),
        storage_class=requested_storage_class(request.message.headers),
    )
    upload = await operations.uploads.create(request.bucket, request.key, new, None, request.call)
    return json_response(
        201,
        upload_entry(request.bucket, upload),
        *encryption_headers(operations.uploads.reported_encryption(upload, new.encryption)),
    )


@blueprint.put("/buckets/<name:bucket>/uploads/<name:upload>/parts/<name:part>")
@described(
    action="s3:PutObject",
    body=bytes | None,
    returns=PartEntry,
    headers=(*CONTENT_HEADERS, "X-Copy-Source-Range"),
    query=("key",),
)
async def put_part(upload: str, part: str) -> Response:
    """Upload a part, or copy it from X-Copy-Source. It replaces any part with the same number."""
    headers = request.message.headers
    refuse_headers_that_contradict_copy(headers)
    upload_id, number = parse_upload_id(upload), parse_part_number(part)
    if COPY_SOURCE in headers:
        stored = await _copy_part(upload_id, number)
    else:
        stored = await operations.upload_parts.put(
            request.bucket,
            request.key,
            upload_id,
            number,
            request.message.body,
            size=check_body_size(request.message.length, services.config.limits),
            expected=expected_digests(headers),
            call=request.call,
            encryption=parse_encryption_headers(request.message),
        )
    return json_response(
        200, part_entry(number, stored), ("etag", f'"{stored.etag}"'), *encryption_headers(stored.encryption)
    )


async def _copy_part(upload: bytes, number: int) -> PartStored:
    headers = request.message.headers
    require_no_body(request.message, f"a request with {COPY_SOURCE}")
    text = headers.get(_COPY_RANGE)

    def range_to_copy(size: int) -> Span:
        span = parse_range(text, size)
        if span is None and text is not None:
            raise Refused("InvalidArgument", f"{_COPY_RANGE} {text[:80]!r} is not 'bytes=FIRST-LAST'")
        return span or Span(0, size)

    return await operations.upload_parts.copy(
        parse_copy_source(headers),
        range_to_copy,
        (request.bucket, request.key, upload, number),
        source_condition=parse_conditions(headers, f"{COPY_SOURCE}-"),
        call=request.call,
        encryption=parse_encryption_headers(request.message),
        source_key=parse_customer_key(request.message, SOURCE_CUSTOMER),
    )


@blueprint.get("/buckets/<name:bucket>/uploads/<name:upload>")
@described(action="s3:ListMultipartUploadParts", returns=UploadMetadata, query=("key", "limit", "cursor"))
async def get_upload(upload: str) -> Response:
    """Get a multipart upload with one page of its parts, ordered by part number."""
    query = request.query
    limit = parse_page_limit(query, LIST_LIMIT_MAX)
    upload_id = parse_upload_id(upload)
    scope = ("parts", request.bucket, request.key, upload)
    after = int(services.cursors.open(scope, query["cursor"])) if "cursor" in query else 0
    listed = await operations.upload_reads.list_parts(
        request.bucket, request.key, upload_id, after, limit, request.call
    )
    listed = await operations.upload_reads.try_decrypt_checksums(
        listed, parse_customer_key(request.message), request.call
    )
    cursor = services.cursors.seal(scope, str(listed.parts[-1].number)) if listed.more else None
    return json_response(200, upload_metadata(request.bucket, listed, cursor))


@blueprint.post("/buckets/<name:bucket>/uploads/<name:upload>")
@described(
    action="s3:PutObject",
    body=Completion | None,
    returns=ObjectStored,
    status=(200, 201),
    headers=CONDITIONS,
    query=("key",),
)
async def complete_upload(upload: str) -> Response:
    """Complete a multipart upload by creating the object from its parts. Returns 201 if the key was new, otherwise
    200."""
    condition = parse_conditions(request.message.headers)
    upload_id = parse_upload_id(upload)
    reason = "would not verify the object; send checksums with its parts"
    refuse_headers(request.message.headers, ("x-amz-checksum-*", "x-crc64nvme"), reason)
    document = await request.read_body(services.config.limits.completion_bytes_max, "completion_bytes_max")
    body = (
        parse_json_body(document, Completion, "a size, or a list of parts, each with number and etag") or Completion()
    )
    written = await operations.uploads.complete(
        request.bucket,
        request.key,
        upload_id,
        None if body.parts is None else [RequestedPart(part.number, part.etag) for part in body.parts],
        size=body.size,
        condition=condition,
        call=request.call,
        encryption=parse_encryption_headers(request.message),
    )
    return object_written_response(written)


@blueprint.delete("/buckets/<name:bucket>/uploads/<name:upload>")
@described(action="s3:AbortMultipartUpload", query=("key",))
async def abort_upload(upload: str) -> Response:
    """Abort a multipart upload, and discard its parts. Returns 204."""
    upload_id = parse_upload_id(upload)
    await operations.uploads.abort(request.bucket, request.key, upload_id, request.call)
    return Response(204)
