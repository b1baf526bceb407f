"""Handles CopyObject, which creates an object with the data of another object.

Metadata and tags are copied too, unless a directive replaces them with the request's. The redirect location is never
copied. A copy of an object onto itself must change something. A copy that changes the checksum algorithm or the
encryption takes longer, because it must read the data.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from api.core.access.authorizer import Authorizer
from api.core.access.principal import tag_condition_keys
from api.core.encryption.choice import resolve_encryption
from api.core.encryption.headers import (
    CUSTOMER,
    SOURCE_CUSTOMER,
    SSE,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.buckets import Buckets
from api.core.operations.large_puts import LargePuts
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.objects import Objects
from api.core.operations.values import MetadataChanges, NewObject, ObjectToCopy, WriteResult
from api.protocols.s3.formats.copy_source import CONDITIONS, authorize_copy_source, source_too_large_error
from api.protocols.s3.formats.headers import (
    REDIRECT,
    parse_object_metadata,
    parse_redirect_location,
    refuse_version_id,
    version_headers,
    written_version_id_headers,
)
from api.protocols.s3.formats.lifecycle import expiration_headers
from api.protocols.s3.formats.tagging import parse_tagging_header
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import checksum_elements, parse_checksum_algorithm
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.lookup import add_s3_error_details, translate_if_match_error
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import xml_response
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Refused
from cluster.limits import Limits
from metaraft.protocol.envelope import ObjectName

SOURCE_VERSION = "x-amz-copy-source-version-id"
"""The response header with the id of the source version of a copy."""

_METADATA = "x-amz-metadata-directive"
_TAGGING = "x-amz-tagging-directive"
_ALGORITHM = "x-amz-checksum-algorithm"

_SELF_COPY_HEADERS = (_ALGORITHM, REDIRECT, "x-amz-storage-class", SSE, f"{CUSTOMER}key", f"{SOURCE_CUSTOMER}key")
"""The headers that make it valid to copy an object onto itself. A REPLACE directive or the bucket's default encryption
also makes such a copy valid."""


@dataclass(frozen=True, slots=True)
class CopyHandler:
    """The handler of CopyObject."""

    objects: Objects
    buckets: Buckets
    authorizer: Authorizer
    new_objects: NewObjectAuthorizer
    limits: Limits
    long_responses: SlowOperationResponder
    lifecycles: Lifecycles
    large_puts: LargePuts

    async def put(self, request: S3Request) -> Response:
        refuse_version_id(request.query)
        source = await authorize_copy_source(request, self.authorizer, self.buckets)
        encryption = parse_encryption_headers(request.request)
        await self._reject_unchanged_self_copy(source, request)
        tags = await self._check_source_and_get_tags(source, request)
        if _is_replace_directive(request.headers, _TAGGING):
            tags = parse_tagging_header(request.headers.get("x-amz-tagging", ""))
        target = (request.bucket, request.key)
        context = request.context.with_condition_keys(tag_condition_keys(tags))
        new = await self.new_objects.authorize(
            request.headers, MetadataChanges(tags=tags), target, request.call, context, encryption
        )
        return await self.long_responses.handle(request, lambda: self._copy_object(source, request, new))

    async def _copy_object(self, source: ObjectToCopy, request: S3Request, new: NewObject[MetadataChanges]) -> Response:
        headers = request.headers
        metadata = parse_object_metadata(headers, self.limits) if _is_replace_directive(headers, _METADATA) else None
        tags = new.description.tags if _is_replace_directive(headers, _TAGGING) else None
        source_condition, condition = parse_conditions(headers, CONDITIONS), parse_conditions(headers)
        algorithm = parse_checksum_algorithm(headers[_ALGORITHM]) if _ALGORITHM in headers else None
        own_headers = {REDIRECT: parse_redirect_location(headers)} if metadata is None else {}
        names = ObjectName(source.bucket, source.key, source.version), ObjectName(request.bucket, request.key)
        try:
            written = await self.objects.copy(
                source,
                (request.bucket, request.key),
                replace(new, description=MetadataChanges(metadata, tags, own_headers)),
                source_condition=source_condition,
                condition=condition,
                call=request.call,
                algorithm=algorithm,
                require_tags=partial(self.authorizer.authorize_tag_copy, *names, request.call, request.context),
                source_key=parse_customer_key(request.request, SOURCE_CUSTOMER),
                large_puts=self.large_puts if request.like_minio else None,
            )
        except Refused as error:
            if not request.like_minio:
                await self.authorizer.hide_missing_object(
                    error, source.bucket, source.key, request.call, request.context
                )
            raise translate_if_match_error(add_s3_error_details(error, source.key), request.key) from None
        checksum = checksum_elements(written.checksums, part_count_from_etag(written.etag))
        return xml_response(
            write_copy_result("CopyObjectResult", written.created_ms, written.etag, checksum),
            *written_version_id_headers(written),
            *encryption_headers(written.encryption, with_context=True),
            *expiration_headers(await self.lifecycles.expiration_of_written_version(written, request.call)),
            *version_headers(written.source_version_id, SOURCE_VERSION),
            *minio_etag_headers(request, written),
        )

    async def _check_source_and_get_tags(self, source: ObjectToCopy, request: S3Request) -> dict[str, str]:
        """Check the size of the source, and return its tags. Raises Refused (InvalidRequest) if it is too large for one
        request.

        A missing source is not an error here, because this request may be a retry whose first attempt has already
        copied it.
        """
        try:
            found = await self.objects.find(source.bucket, source.key, request.call, version=source.version)
        except Refused:
            return {}
        bytes_max = self.large_puts.bytes_max if request.like_minio else self.limits.put_bytes_max
        if found.version.size > bytes_max:
            raise source_too_large_error(bytes_max)
        return found.version.tags

    async def _reject_unchanged_self_copy(self, source: ObjectToCopy, request: S3Request) -> None:
        headers = request.headers
        same = (source.bucket, source.key, source.version) == (request.bucket, request.key, None)
        # A list instead of a generator, so that the metadata directive and the tagging directive are both validated.
        replaces = [_is_replace_directive(headers, name) for name in (_METADATA, _TAGGING)]
        if not same or any(replaces) or any(name in headers for name in _SELF_COPY_HEADERS):
            return
        if resolve_encryption(None, (await self.buckets.find(request.bucket, request.call)).bucket) is None:
            raise Refused(
                "InvalidRequest",
                "This copy request is illegal because it is trying to copy an object to itself without changing the"
                " object's metadata, storage class, website redirect location or encryption attributes.",
            )


def _is_replace_directive(headers: Mapping[str, str], directive: str) -> bool:
    """Return whether a directive header is REPLACE instead of the default, COPY. Raises Refused (InvalidArgument) for
    other values."""
    text = headers.get(directive, "COPY")
    if text not in ("COPY", "REPLACE"):
        what = "metadata" if directive == _METADATA else "tagging"
        raise invalid_argument(directive, text, f"Unknown {what} directive.")
    return text == "REPLACE"


def minio_etag_headers(request: S3Request, written: WriteResult) -> list[tuple[str, str]]:
    """Return an ETag header in MinIO mode, and no header otherwise. MinIO repeats the result's ETag as a header, and
    scripts rely on it."""
    return [("etag", f'"{written.etag}"')] if request.like_minio else []


def write_copy_result(name: str, created_ms: int, etag: str, checksum: str) -> bytes:
    """Return the XML result document for a copied object or part."""
    modified = xml.element("LastModified", iso_time_in_seconds(created_ms))
    return xml.document(name, [modified, xml.element("ETag", f'"{etag}"'), checksum])


def part_count_from_etag(etag: str) -> int | None:
    """Return the number of parts that an ETag's `-N` suffix states, or None if the object is not a multipart object."""
    _, dash, count = etag.rpartition("-")
    return int(count) if dash and count.isdecimal() else None
