"""Multipart uploads: CreateMultipartUpload, CompleteMultipartUpload, AbortMultipartUpload, ListParts.

CompleteMultipartUpload can take long. Source: S3 API reference, and 'Uploading and copying objects using multipart
upload'.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from api.core.encryption.headers import (
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.upload_reads import UploadReads
from api.core.operations.uploads import Uploads
from api.core.operations.values import RequestedPart, format_upload_id, parse_upload_id
from api.protocols.s3.formats.headers import parse_byte_count, parse_time_ms, written_version_id_headers
from api.protocols.s3.formats.lifecycle import expiration_headers, upload_abort_date_headers
from api.protocols.s3.formats.listing_parameters import parse_integer, parse_list_parameters
from api.protocols.s3.formats.listing_xml import part_elements
from api.protocols.s3.formats.originals import REVISION
from api.protocols.s3.formats.owners import owner_element
from api.protocols.s3.objects.copy import minio_etag_headers
from api.protocols.s3.objects.put import parse_metadata_and_tags
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.address import object_url
from api.protocols.s3.protocol.checksums import (
    ELEMENTS,
    checksum_elements,
    decode_checksum,
    parse_checksum_algorithm,
    parse_completion_checksum,
)
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.lookup import translate_if_match_error
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import no_content_response, xml_response
from api.runtime.http.conditions import parse_conditions, precondition_failed
from api.runtime.http.digests import DIGESTS
from api.runtime.http.messages import Response
from cluster.errors import Refused
from cluster.limits import UPLOAD_PARTS_MAX, Limits
from metaraft.protocol.classes import storage_class_name
from metaraft.protocol.model import ChecksumAlgorithm, ChecksumType
from metaraft.protocol.queries.uploads import PartsListed

_ALGORITHM, _TYPE = "x-amz-checksum-algorithm", "x-amz-checksum-type"
_SIZE = "x-amz-mp-object-size"
_IF_CREATED = "x-amz-if-match-initiated-time"
_NUMBER_DIGITS_MAX = 9


@dataclass(frozen=True, slots=True)
class UploadHandlers:
    """Handlers for multipart uploads, except for writes of parts."""

    uploads: Uploads
    reads: UploadReads
    new_objects: NewObjectAuthorizer
    limits: Limits
    long_responses: SlowOperationResponder
    domains: tuple[str, ...]
    lifecycles: Lifecycles

    async def create(self, request: S3Request) -> Response:
        """Handle CreateMultipartUpload."""
        headers, target = request.headers, (request.bucket, request.key)
        description = parse_metadata_and_tags(headers, self.limits)
        new = await self.new_objects.authorize(
            headers, description, target, request.call, request.context, parse_encryption_headers(request.request)
        )
        upload = await self.uploads.create(*target, new, parse_checksum_choice(headers), request.call)
        elements = [
            xml.element("Bucket", request.bucket),
            xml.element("Key", xml.replace_invalid_characters(request.key)),
            xml.element("UploadId", format_upload_id(upload.upload_id)),
        ]
        checksum = () if upload.checksum is None else zip((_ALGORITHM, _TYPE), upload.checksum, strict=True)
        aborts = upload_abort_date_headers(
            await self.lifecycles.expiration_of_new_upload(request.bucket, upload, request.call)
        )
        encryption = encryption_headers(self.uploads.reported_encryption(upload, new.encryption), with_context=True)
        return xml_response(xml.document("InitiateMultipartUploadResult", elements), *checksum, *aborts, *encryption)

    async def complete(self, request: S3Request) -> Response:
        """Handle CompleteMultipartUpload."""
        upload = parse_upload_id(request.query["uploadId"])
        document = await read_document(
            request, "CompleteMultipartUpload", checksum_is_for_object=True, bytes_max=xml.BODY_BYTES_MAX
        )
        parts = parse_parts(document)
        del document  # free the parsed XML, which can be large, before the slow completion
        return await self.long_responses.handle(request, lambda: self._complete(request, upload, parts))

    async def _complete(self, request: S3Request, upload: bytes, parts: Sequence[RequestedPart]) -> Response:
        headers = request.headers
        checksum, kind = parse_completion_checksum(headers, len(parts))
        try:
            written = await self.uploads.complete(
                request.bucket,
                request.key,
                upload,
                parts,
                size=parse_byte_count(_SIZE, headers.get(_SIZE)),
                checksum=checksum,
                checksum_type=kind,
                condition=parse_conditions(headers),
                call=request.call,
                encryption=parse_encryption_headers(request.request),
            )
        except Refused as error:
            raise translate_if_match_error(error, request.key) from None
        url = object_url(request.request, self.domains, request.bucket, request.key, like_minio=request.like_minio)
        # MinIO's SDK for Java fails to read the ETag if the result has a checksum that the SDK did not request.
        shows_checksum = not request.like_minio or checksum is not None or any(part.checksums for part in parts)
        elements = [
            xml.element("Location", url),
            xml.element("Bucket", written.bucket),
            xml.element("Key", xml.replace_invalid_characters(written.key)),
            xml.element("ETag", f'"{written.etag}"'),
            checksum_elements(written.checksums, len(parts)) if shows_checksum else "",
        ]
        document = xml.document("CompleteMultipartUploadResult", elements)
        expires = expiration_headers(await self.lifecycles.expiration_of_written_version(written, request.call))
        revision = () if request.call.original is None else [(REVISION, str(written.revision))]
        named = *written_version_id_headers(written), *minio_etag_headers(request, written)
        return xml_response(document, *named, *expires, *revision, *encryption_headers(written.encryption))

    async def abort(self, request: S3Request) -> Response:
        """Handle AbortMultipartUpload."""
        upload = parse_upload_id(request.query["uploadId"])
        created_ms = parse_time_ms(_IF_CREATED, request.headers.get(_IF_CREATED))
        if created_ms is not None:
            await self._check_upload_creation_time(request, upload, created_ms)
        await self.uploads.abort(request.bucket, request.key, upload, request.call)
        return no_content_response()

    async def _check_upload_creation_time(self, request: S3Request, upload: bytes, created_ms: int) -> None:
        """Check that the upload was created in the same second as `created_ms`. Raises Refused (PreconditionFailed)
        otherwise.

        The creation time never changes, so this check need not be part of the commit.
        """
        try:
            found = await self.reads.find(request.bucket, request.key, upload, request.call)
        except Refused as error:
            if error.code != "NoSuchUpload":
                raise
            return  # the abort reports NoSuchUpload, or replays the result of an earlier attempt
        if found.upload.created_ms // 1000 != created_ms // 1000:
            raise precondition_failed(request.key, "If-Match-Initiated-Time")

    async def list_parts(self, request: S3Request) -> Response:
        """Handle ListParts."""
        upload = parse_upload_id(request.query["uploadId"])
        page = parse_list_parameters(request.query, "max-parts").with_xml_safe_text()
        if request.like_minio:  # MinIO lists all parts at once, so its applications may not ask for a second page
            limit = parse_integer(request.query, "max-parts", UPLOAD_PARTS_MAX)
            page = replace(page, limit=min(limit, UPLOAD_PARTS_MAX))
        after = parse_integer(request.query, "part-number-marker", 0)
        if page.limit:
            listed = await self.reads.list_parts(request.bucket, request.key, upload, after, page.limit, request.call)
        else:
            found = await self.reads.find(request.bucket, request.key, upload, request.call)
            listed = PartsListed(found.bucket, found.upload, (), more=False)
        listed = await self.reads.try_decrypt_checksums(listed, parse_customer_key(request.request), request.call)
        key = xml.optional_element("EncodingType", page.encoding) + page.element("Key", request.key)
        aborts = upload_abort_date_headers(
            await self.lifecycles.expiration_of_upload(listed.bucket, listed.upload, request.call)
        )
        return xml_response(_write_list_parts_result(request, listed, key, after, page.limit), *aborts)


def parse_checksum_choice(headers: Mapping[str, str]) -> tuple[ChecksumAlgorithm, ChecksumType] | None:
    """Return the checksum algorithm and type that a new upload requests, or None. Raises Refused (InvalidRequest) for
    an invalid combination."""
    named, kind = headers.get(_ALGORITHM), headers.get(_TYPE)
    if named is None:
        if kind is not None:
            raise Refused("InvalidRequest", f"The {_TYPE} header can only be used with the {_ALGORITHM} header.")
        return None
    algorithm = parse_checksum_algorithm(named)
    possible = DIGESTS[algorithm].types
    if kind is None:
        return algorithm, possible[0]
    for each in possible:
        if each == kind.upper():
            return algorithm, each
    raise Refused(
        "InvalidRequest",
        f"The {kind[:40]} checksum type cannot be used with the {algorithm.lower()} checksum algorithm.",
    )


def parse_parts(document: xml.Node) -> list[RequestedPart]:
    """Parse the list of parts in a `CompleteMultipartUpload` document. Raises Refused (MalformedXML, InvalidRequest) if
    it is invalid."""
    nodes = document.all("Part")
    if not 1 <= len(nodes) <= UPLOAD_PARTS_MAX:
        raise xml.malformed_error(f"the request lists {len(nodes)} parts; 1 to {UPLOAD_PARTS_MAX} are allowed")
    return [_parse_part(node) for node in nodes]


def _parse_part(node: xml.Node) -> RequestedPart:
    text = xml.required_child(node, "PartNumber").text.strip()
    if not (text.isascii() and text.isdigit() and len(text) <= _NUMBER_DIGITS_MAX):
        raise xml.malformed_error(f"PartNumber {text[:40]!r} is not a number")
    texts = {child.name: child.text for child in reversed(node.children)}  # the first of each name counts
    checksums = {one: decode_checksum(one, value) for one, name in ELEMENTS.items() if (value := texts.get(name))}
    return RequestedPart(int(text), xml.required_child(node, "ETag").text, checksums)


def _write_list_parts_result(request: S3Request, listed: PartsListed, key: str, after: int, limit: int) -> bytes:
    upload, caller = listed.upload, request.call.principal
    algorithm, kind = upload.checksum or (None, None)
    elements = [
        xml.element("Bucket", request.bucket),
        key,
        xml.element("UploadId", format_upload_id(upload.upload_id)),
        owner_element(upload.owner, caller, "Initiator"),
        owner_element(listed.bucket.owner, caller),
        xml.element("StorageClass", storage_class_name(upload)),
        *part_elements(listed.parts, after, limit, with_etag=True, more=listed.more),
        xml.optional_element("ChecksumAlgorithm", algorithm),
        xml.optional_element("ChecksumType", kind),
    ]
    return xml.document("ListPartsResult", elements)
