"""Handles GetObject and HeadObject.

A request is evaluated in the order of RFC 9110 13.2.2: first the version is looked up, then the conditions are checked,
then the range is applied.
"""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.cache_headers import HEADERS_REPEATED_IN_304, record_edge_cache_tags, with_cache_headers
from api.core.access.locks import object_lock_visible_to_caller
from api.core.data.segments import byte_range_of_part, parts_count
from api.core.encryption.decryption import decrypt_part_head
from api.core.encryption.headers import encryption_headers, parse_customer_key
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.object_reads import NeededVersionData, check_not_archived
from api.core.operations.objects import Objects
from api.core.operations.values import UnlockedVersion, reported_version_id
from api.protocols.s3.formats.headers import (
    OVERRIDES,
    REDIRECT,
    apply_response_overrides,
    object_headers,
    version_headers,
)
from api.protocols.s3.formats.lifecycle import expiration_headers, restore_expiry_headers
from api.protocols.s3.formats.locks import lock_headers
from api.protocols.s3.formats.replication import replication_headers
from api.protocols.s3.protocol.checksums import checksum_headers, primary_checksum
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.lookup import find_version, requested_version
from api.protocols.s3.protocol.minio_values import normalize_range
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.conditions import (
    NO_CONDITION,
    deciding_condition_header,
    evaluate_read_conditions,
    http_date,
    if_range_allows_range,
    parse_conditions,
    precondition_failed,
)
from api.runtime.http.messages import Response
from api.runtime.http.ranges import Span, content_range, parse_range, requested_start_and_length
from api.runtime.http.storage_classes import storage_class_headers
from cluster.errors import Refused
from cluster.limits import UPLOAD_PARTS_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.queries.objects import ObjectFound
from trilith._protocol.content_check import UNREADABLE, requests_content_check

_NOT_MODIFIED_HEADERS = frozenset({*HEADERS_REPEATED_IN_304, REDIRECT})
"""The stored headers that a 304 response includes. The redirect location is among them, because a website must also
redirect a conditional request."""


@dataclass(frozen=True, slots=True)
class DownloadHandlers:
    """The handler of GetObject and HeadObject."""

    objects: Objects
    lifecycles: Lifecycles
    authorizer: Authorizer

    async def get(self, request: S3Request) -> Response:
        """Handle GetObject, or HeadObject, which returns the same headers without a body."""
        given, head = request.request.headers, request.request.method == "HEAD"
        range_header, part = given.get("range"), _requested_part_number(request) if request.query else None
        offset, length = (0, None) if range_header is None else requested_start_and_length(range_header)
        found = await find_version(
            self.objects, request, with_holders=not head, offset=offset, length=length, part=part
        )
        checksums = given.get("x-amz-checksum-mode", "").upper() == "ENABLED"
        version = found.version
        if not head and version.storage_class is not None:
            check_not_archived(found, request.key)
        if part is None and found.bucket.edge_responses and request.query.keys().isdisjoint(OVERRIDES):
            record_edge_cache_tags(found, request.key, request.call)
        unlocked, customer_key = UnlockedVersion(found), parse_customer_key(request.request)
        if version.encryption is not None or customer_key is not None:
            need: NeededVersionData = (
                ("checksums" if checksums else "headers") if head else ("content" if checksums else "bytes")
            )
            unlocked = await self.objects.decrypt_object_key(found, request.key, customer_key, request.call, need)
        headers = [("last-modified", http_date(version.created_ms)), ("etag", f'"{version.etag}"')]
        if found.bucket.versioning != "off":
            headers += version_headers(reported_version_id(found.bucket, version))
        if (condition := parse_conditions(given)) is not NO_CONDITION:
            verdict = evaluate_read_conditions(condition, version.etag, version.created_ms)
            if verdict == "failed":
                raise precondition_failed(request.key, deciding_condition_header(condition, verdict))
            if verdict == "not_modified":
                kept = [
                    header for header in _content_headers(found, request, part) if header[0] in _NOT_MODIFIED_HEADERS
                ]
                return Response(304, (*headers, *kept))
        span = None if part is None else _byte_range_of_part(found, part)
        if range_header is not None and if_range_allows_range(given.get("if-range"), version.etag, version.created_ms):
            span = _parse_range_header(range_header, version.size)
            if span is None and request.like_minio:
                span = _parse_range_header(normalize_range(range_header), version.size)
        headers += _content_headers(found, request, part)
        if checksums:
            headers += _checksum_headers(unlocked, part, span)
        if unlocked.encryption is not None:
            headers += encryption_headers(unlocked.encryption)
        return await self._build_response(unlocked, request, headers, span, head=head)

    async def _build_response(
        self,
        unlocked: UnlockedVersion,
        request: S3Request,
        headers: list[tuple[str, str]],
        span: Span | None,
        *,
        head: bool,
    ) -> Response:
        found = unlocked.found
        if (lock := found.version.lock) is not None:
            name = ObjectName(request.bucket, request.key, requested_version(request.query))
            headers += lock_headers(
                await object_lock_visible_to_caller(self.authorizer, name, lock, request.call, request.context)
            )
        if found.version.replicas is not None:
            headers += replication_headers(found.bucket, found.version)
        if found.restored_until_ms:
            headers += restore_expiry_headers(found.restored_until_ms)
        if found.bucket.lifecycle:
            headers += expiration_headers(
                await self.lifecycles.expiration_of_found_version(request.key, found, request.call)
            )
        size = found.version.size
        status, length = 200, size
        if span is not None and size > 0:
            status, length = 206, span.stop - span.start
            headers.append(("content-range", content_range(span, size)))
        if head:
            if requests_content_check(request.request.headers) and await self.objects.is_version_unreadable(
                found, request.key, request.call
            ):
                headers.append((UNREADABLE, "true"))
            return Response(status, tuple(headers), b"", None, length)
        content = self.objects.open_content(
            found, span or Span(0, size), request.call, unlocked.key, prefers_bytes=not request.request.edge
        )
        if isinstance(content, bytes):
            return Response(status, tuple(headers), content, None, length)
        return Response(status, tuple(headers), b"", content, length)


def _content_headers(found: ObjectFound, request: S3Request, part: int | None) -> list[tuple[str, str]]:
    stored = object_headers(found.version)
    if found.version.storage_class is not None:
        stored += storage_class_headers(found.version)
    if request.query:
        stored = apply_response_overrides(stored, request.query, request.call.principal, like_minio=request.like_minio)
    stored = with_cache_headers(stored, found, request.request.headers, request.call)
    headers = [("accept-ranges", "bytes"), ("x-content-type-options", "nosniff"), *stored]
    if part is not None and (count := parts_count(found.version)) is not None:
        headers.append(("x-amz-mp-parts-count", str(count)))
    return headers


def _requested_part_number(request: S3Request) -> int | None:
    text = request.query.get("partNumber")
    if text is None:
        return None
    if "range" in request.headers:
        raise Refused("InvalidRequest", "Cannot specify both Range header and partNumber query parameter")
    return parse_part_number(text)


def parse_part_number(text: str) -> int:
    """Parse the `partNumber` parameter. Raises Refused (InvalidArgument) if it is not a valid part number."""
    if not (text.isascii() and text.isdigit() and len(text) <= 9 and 1 <= int(text) <= UPLOAD_PARTS_MAX):
        message = f"Part number must be an integer between 1 and {UPLOAD_PARTS_MAX}, inclusive"
        raise invalid_argument("partNumber", text, message)
    return int(text)


def _parse_range_header(header: str, size: int) -> Span | None:
    try:
        return parse_range(header, size)
    except Refused as error:
        detail = {**(error.detail or {}), "RangeRequested": header[:80], "ActualObjectSize": str(size)}
        raise Refused("InvalidRange", "The requested range is not satisfiable", detail=detail) from None


def _byte_range_of_part(found: ObjectFound, part: int) -> Span:
    span = byte_range_of_part(found.version, part)
    if span is None:
        count = parts_count(found.version) or 1
        raise Refused(
            "InvalidPartNumber",
            "The requested partnumber is not satisfiable",
            detail={
                "content_range": f"bytes */{found.version.size}",
                "PartNumberRequested": str(part),
                "ActualPartCount": str(count),
            },
        )
    return span


def _checksum_headers(unlocked: UnlockedVersion, part: int | None, span: Span | None) -> list[tuple[str, str]]:
    """Return the checksum headers for the bytes in the response.

    Only an entire object or a single part has a checksum. x-amz-checksum-type is always the type of the object's
    checksum, also for a part.
    """
    found, version = unlocked.found, unlocked.found.version
    count = parts_count(version)
    if part is not None and count is not None:
        headers = checksum_headers(decrypt_part_head(found.parts[0], unlocked.key).checksums, with_type=False)
        object_checksum = primary_checksum(version.checksums)
        return [*headers, ("x-amz-checksum-type", object_checksum[1].type)] if headers and object_checksum else headers
    if span is None or span == (0, version.size):
        return checksum_headers(version.checksums, count)
    return []
