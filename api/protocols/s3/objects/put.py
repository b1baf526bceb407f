"""Handles PutObject and DeleteObject."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import msgspec

from api.core.access.authorizer import Authorizer
from api.core.access.locks import may_bypass_governance
from api.core.encryption.headers import (
    encryption_headers,
    parse_encryption_headers,
)
from api.core.operations.large_puts import LargePuts
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.objects import Objects
from api.core.operations.values import ObjectDescription, WriteResult
from api.protocols.s3.auth.payload import ChunkedPayload, parse_payload_header
from api.protocols.s3.formats.headers import (
    parse_byte_count,
    parse_object_metadata,
    parse_time_ms,
    refuse_version_id,
    version_headers,
    written_version_id_headers,
)
from api.protocols.s3.formats.lifecycle import expiration_headers
from api.protocols.s3.formats.locks import BYPASS, parse_boolean_header
from api.protocols.s3.formats.originals import REVISION
from api.protocols.s3.formats.tagging import parse_tagging_header
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol.checksums import DEFAULT, checksum_headers, expected_digests, has_body_checksum
from api.protocols.s3.protocol.lookup import delete_version, requested_version, translate_if_match_error
from api.protocols.s3.protocol.request import Payload, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import Response
from cluster.errors import Refused
from cluster.limits import Limits
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import Lock

_IF_LAST_MODIFIED = "x-amz-if-match-last-modified-time"
_IF_SIZE = "x-amz-if-match-size"
_NEEDS_CHECKSUM = (
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"
)


@dataclass(frozen=True, slots=True)
class ObjectHandlers:
    """Handlers that write or delete one object."""

    objects: Objects
    authorizer: Authorizer
    new_objects: NewObjectAuthorizer
    limits: Limits
    lifecycles: Lifecycles
    large_puts: LargePuts

    async def put(self, request: S3Request) -> Response:
        """Handle PutObject."""
        headers, target = request.headers, (request.bucket, request.key)
        refuse_version_id(request.query)
        is_large = request.like_minio and (request.payload.size or 0) > self.limits.put_bytes_max
        size = require_body_size(request.payload, self.large_puts.bytes_max if is_large else self.limits.put_bytes_max)
        description = parse_metadata_and_tags(headers, self.limits)
        expected = expected_digests(headers, request.payload, DEFAULT)
        new = await self.new_objects.authorize(
            headers, description, target, request.call, request.context, parse_encryption_headers(request.request)
        )
        if new.lock is not None and new.lock != Lock(hold=False) and not _has_checksum_required_for_lock(request):
            raise Refused("InvalidRequest", _NEEDS_CHECKSUM)
        try:
            written = await (self.large_puts if is_large else self.objects).put(
                *target,
                new,
                request.payload.body(digested=True),
                size=size,
                expected=expected,
                condition=parse_conditions(headers),
                call=request.call,
            )
        except Refused as error:
            raise translate_if_match_error(error, request.key) from None
        expires = expiration_headers(await self.lifecycles.expiration_of_written_version(written, request.call))
        revision = () if request.call.original is None else [(REVISION, str(written.revision))]
        return empty_response(*write_result_headers(written), *expires, *revision, *checksum_headers(written.checksums))

    async def delete(self, request: S3Request) -> Response:
        """Handle DeleteObject. It returns 204 even if the object does not exist."""
        headers = request.headers
        condition = msgspec.structs.replace(
            parse_conditions(headers),
            if_made_ms=parse_time_ms(_IF_LAST_MODIFIED, headers.get(_IF_LAST_MODIFIED)),
            if_size=parse_byte_count(_IF_SIZE, headers.get(_IF_SIZE)),
        )
        version = requested_version(request.query)
        name, is_bypass_requested = (
            ObjectName(request.bucket, request.key, version),
            parse_boolean_header(headers, BYPASS),
        )
        bypass = (
            is_bypass_requested
            and version is not None
            and await may_bypass_governance(self.authorizer, name, request.call, request.context)
        )
        deleted = await delete_version(self.objects, request, request.key, condition, version, bypass=bypass)
        marker = [("x-amz-delete-marker", "true")] if deleted.delete_marker else []
        return no_content_response(*version_headers(deleted.version_id), *marker)


def _has_checksum_required_for_lock(request: S3Request) -> bool:
    """Return whether the body may be stored with an object lock, which requires a signature or checksum that would
    reveal corruption. MinIO mode has no such requirement."""
    payload = parse_payload_header(request.headers)
    is_signed = request.payload.sha256 is not None or (isinstance(payload, ChunkedPayload) and payload.signed)
    return is_signed or has_body_checksum(request.headers, request.payload) or request.like_minio


def require_body_size(payload: Payload, bytes_max: int) -> int:
    """Return the declared size of the body, without reading it.

    Raises Refused: MissingContentLength if the size is unknown, EntityTooLarge if it exceeds `bytes_max`.
    """
    size = payload.size
    if size is None:
        raise Refused("MissingContentLength", "You must provide the Content-Length HTTP header.")
    if size > bytes_max:
        raise Refused(
            "EntityTooLarge",
            "Your proposed upload exceeds the maximum allowed size",
            limit={"put_bytes_max": bytes_max},
            detail={"ProposedSize": str(size), "MaxSizeAllowed": str(bytes_max)},
        )
    return size


def parse_metadata_and_tags(headers: Mapping[str, str], limits: Limits) -> ObjectDescription:
    """Parse an object's metadata and tags from the request headers. Raises Refused: InvalidTag, and the errors of
    `parse_object_metadata`."""
    description, tags = parse_object_metadata(headers, limits), headers.get("x-amz-tagging")
    return description if tags is None else replace(description, tags=parse_tagging_header(tags))


def write_result_headers(written: WriteResult) -> list[tuple[str, str]]:
    """Return the response headers for a newly written version: its ETag, version id and encryption."""
    return [
        ("etag", f'"{written.etag}"'),
        *written_version_id_headers(written),
        *encryption_headers(written.encryption, with_context=True),
    ]
