"""Writes listing pages as XML. Does no I/O. A page has up to 1,000 keys, so each key costs only a few string formats.

The elements are in the same order as in S3. Markers and prefixes that the client did not send are empty elements, but a
missing delimiter is omitted. Source: S3 API reference, ListObjects, ListObjectsV2, ListObjectVersions,
ListMultipartUploads.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import repeat

from api.core.access.principal import Principal
from api.core.operations.values import format_upload_id
from api.protocols.s3.formats.continuation_tokens import encode_token
from api.protocols.s3.formats.listing_parameters import ListParameters
from api.protocols.s3.formats.owners import owner_element
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import HEADERS, checksum_elements
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.timestamps import iso_time, iso_time_in_seconds
from api.runtime.http.version_ids import version_id_of
from metaraft.protocol.classes import CLASS_NAMES, storage_class_name
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, PartHead, Upload
from metaraft.protocol.queries.objects import ListedObject, ListedVersion, ObjectsFound, VersionsFound
from metaraft.protocol.queries.uploads import UploadsFound

_CLASSES = {name: f"<StorageClass>{name}</StorageClass>" for name in CLASS_NAMES}


def write_objects_v1(
    request: S3Request, parameters: ListParameters, marker: str, page: ObjectsFound, next_marker: str | None
) -> bytes:
    """Return the `ListBucketResult` document of ListObjects."""
    owner = partial(owner_element, caller=request.call.principal)
    inner = [
        xml.element("Name", request.bucket),
        parameters.element("Prefix", parameters.prefix),
        parameters.marker_element("Marker", marker),
        parameters.marker_element("NextMarker", next_marker),
        _paging_elements(parameters, "MaxKeys", truncated=page.next_after is not None),
        _contents_elements(parameters, page.objects, owner, _restore_status_formatter(request)),
        _common_prefix_elements(parameters, page.prefixes),
    ]
    return xml.document("ListBucketResult", inner)


def write_objects_v2(
    request: S3Request,
    parameters: ListParameters,
    page: ObjectsFound,
    next_token: str | None,
    extra_elements: Sequence[str],
) -> bytes:
    """Return the `ListBucketResult` document of ListObjectsV2. `extra_elements` is either empty or has additional XML
    for each entry."""
    query = request.query
    owner = (
        partial(owner_element, caller=request.call.principal) if query.get("fetch-owner") == "true" else lambda _: ""
    )
    inner = [
        xml.element("Name", request.bucket),
        parameters.element("Prefix", parameters.prefix),
        parameters.element("StartAfter", query.get("start-after")),
        xml.optional_element("ContinuationToken", query.get("continuation-token")),
        xml.optional_element("NextContinuationToken", next_token),
        xml.element("KeyCount", len(page.objects) + len(page.prefixes)),
        _paging_elements(parameters, "MaxKeys", truncated=page.next_after is not None),
        _contents_elements(parameters, page.objects, owner, _restore_status_formatter(request), extra_elements),
        _common_prefix_elements(parameters, page.prefixes),
    ]
    return xml.document("ListBucketResult", inner)


def write_versions(
    request: S3Request,
    parameters: ListParameters,
    key_marker: str,
    version_marker: str,
    found: VersionsFound,
    next_marker: str,
    unreadable: set[int],
    extra_elements: Sequence[str],
) -> bytes:
    """Return the `ListVersionsResult` document. Versions whose revision is in `unreadable` get an `Unreadable` element,
    which is a Trilith extension."""
    owners = {name: owner_element(name, request.call.principal) for name in {one.owner for one in found.versions}}
    restore = _restore_status_formatter(request)
    next_markers = ""
    if found.next_after is not None:
        next_markers = parameters.marker_element("NextKeyMarker", found.next_after[0])
        next_markers += xml.element("NextVersionIdMarker", next_marker) if next_marker else ""
    inner = [
        xml.element("Name", request.bucket),
        parameters.element("Prefix", parameters.prefix),
        parameters.marker_element("KeyMarker", key_marker),
        xml.element("VersionIdMarker", version_marker),
        next_markers,
        _paging_elements(parameters, "MaxKeys", truncated=found.next_after is not None),
        *[
            _version_element(parameters, listed, owners[listed.owner], restore, unreadable, more)
            for listed, more in zip(found.versions, extra_elements or repeat(""), strict=False)
        ],
        _common_prefix_elements(parameters, found.prefixes),
    ]
    return xml.document("ListVersionsResult", inner)


def write_uploads(
    request: S3Request, parameters: ListParameters, key_marker: str, id_marker: str, found: UploadsFound
) -> bytes:
    """Return the `ListMultipartUploadsResult` document."""
    # S3 always sends NextKeyMarker and NextUploadIdMarker, even if they are empty.
    next_markers = xml.element("NextKeyMarker", "") + xml.element("NextUploadIdMarker", "")
    if found.next_after is not None:
        key, raw_id = found.next_after
        next_id = format_upload_id(raw_id)
        # XML cannot represent this object key exactly, so the key is also encoded in NextUploadIdMarker.
        if not parameters.encoding and xml.replace_invalid_characters(key) != key:
            next_id += f".{encode_token(key)}"
        next_markers = parameters.element("NextKeyMarker", key) + xml.element("NextUploadIdMarker", next_id)
    inner = [
        xml.element("Bucket", request.bucket),
        parameters.element("KeyMarker", key_marker),
        xml.element("UploadIdMarker", id_marker),
        next_markers,
        parameters.element("Prefix", parameters.prefix),
        _paging_elements(parameters, "MaxUploads", truncated=found.next_after is not None),
        *[_upload_element(parameters, upload, request.call.principal) for upload in found.uploads],
        _common_prefix_elements(parameters, found.prefixes),
    ]
    return xml.document("ListMultipartUploadsResult", inner)


def part_elements(heads: Sequence[PartHead], after: int, limit: int, *, with_etag: bool, more: bool) -> list[str]:
    """Return the XML elements for a page of parts and its markers, for ListParts (`with_etag`) and
    GetObjectAttributes."""
    return [
        xml.element("PartNumberMarker", after),
        xml.element("NextPartNumberMarker", heads[-1].number if heads else after),
        xml.element("MaxParts", limit),
        xml.boolean_element("IsTruncated", more),
        *[_part_element(head, with_etag=with_etag) for head in heads],
    ]


def _part_element(head: PartHead, *, with_etag: bool) -> str:
    written = xml.element("LastModified", iso_time_in_seconds(head.created_ms)) + xml.element("ETag", f'"{head.etag}"')
    return xml.group(
        "Part",
        xml.element("PartNumber", head.number),
        written if with_etag else "",
        xml.element("Size", head.size),
        checksum_elements(head.checksums, with_type=False),
    )


def _paging_elements(parameters: ListParameters, limit_name: str, *, truncated: bool) -> str:
    delimiter = parameters.element("Delimiter", parameters.delimiter or None)
    encoding = xml.optional_element("EncodingType", parameters.encoding)
    return (
        xml.element(limit_name, parameters.limit) + delimiter + encoding + xml.boolean_element("IsTruncated", truncated)
    )


def _common_prefix_elements(parameters: ListParameters, prefixes: Sequence[str]) -> str:
    return "".join(
        [f"<CommonPrefixes><Prefix>{one}</Prefix></CommonPrefixes>" for one in _encode_all(parameters, prefixes)]
    )


def _encode_all(parameters: ListParameters, texts: Sequence[str]) -> Sequence[str]:
    """Encode texts as the client requested. One call shows whether any needs it, which is rare."""
    return texts if parameters.text(joined := "".join(texts)) == joined else [*map(parameters.text, texts)]


def _restore_status_formatter(request: S3Request) -> Callable[[int], str]:
    """Return a function that converts the expiry time of a restore to a `RestoreStatus` element. That function returns
    '' unless the request asks for this attribute."""
    wanted = request.headers.get("x-amz-optional-object-attributes", "")
    if wanted not in ("", "RestoreStatus"):
        raise invalid_argument("x-amz-optional-object-attributes", wanted, "Invalid attribute name specified.")

    def element(until_ms: int) -> str:
        if not (wanted and until_ms):
            return ""
        end = xml.element("RestoreExpiryDate", iso_time(until_ms))
        return xml.group("RestoreStatus", xml.boolean_element("IsRestoreInProgress", False), end)

    return element


def _contents_elements(
    parameters: ListParameters,
    objects: Sequence[ListedObject],
    owner: Callable[[str], str],
    restore: Callable[[int], str],
    added: Sequence[str] = (),
) -> str:
    """Return the `Contents` elements of a page. For speed, values that objects share (times, owners) are formatted once
    per page."""
    keys = _encode_all(parameters, [listed.key for listed in objects])
    times = {second: iso_time_in_seconds(second * 1000) for second in {listed.created_ms // 1000 for listed in objects}}
    owners = {name: owner(name) for name in {listed.owner for listed in objects}}
    return "".join(
        [
            f"<Contents><Key>{key}</Key><LastModified>{times[listed.created_ms // 1000]}</LastModified>"
            f"<ETag>&quot;{listed.etag}&quot;</ETag>{_primary_checksum_elements(listed.checksums)}<Size>{listed.size}</Size>"
            f"{owners[listed.owner]}{_CLASSES[listed.storage_class]}{restore(listed.restored_until_ms)}{more}</Contents>"
            for key, listed, more in zip(keys, objects, added or repeat(""), strict=False)
        ]
    )


def _version_element(
    parameters: ListParameters,
    listed: ListedVersion,
    owner: str,
    restore: Callable[[int], str],
    unreadable: set[int],
    extra_elements: str,
) -> str:
    """Return the `Version` or `DeleteMarker` element for a listed version.

    Its time includes milliseconds, because rclone identifies versions by their time, and confuses versions with equal
    times.
    """
    common = (
        f"<Key>{parameters.text(listed.key)}</Key><VersionId>{version_id_of(listed)}</VersionId>"
        f"{xml.boolean_element('IsLatest', listed.latest)}<LastModified>{iso_time(listed.created_ms)}</LastModified>"
    )
    if listed.delete_marker:
        return f"<DeleteMarker>{common}{owner}</DeleteMarker>"
    verdict = "<Unreadable>true</Unreadable>" if listed.revision in unreadable else ""
    return (
        f"<Version>{common}<ETag>&quot;{listed.etag}&quot;</ETag>{_primary_checksum_elements(listed.checksums)}"
        f"<Size>{listed.size}</Size>{owner}{_CLASSES[listed.storage_class]}"
        f"{restore(listed.restored_until_ms)}{verdict}{extra_elements}</Version>"
    )


def _upload_element(parameters: ListParameters, upload: Upload, caller: Principal) -> str:
    algorithm, kind = upload.checksum or (None, None)
    return (
        f"<Upload><Key>{parameters.text(upload.key)}</Key><UploadId>{format_upload_id(upload.upload_id)}</UploadId>"
        f"{owner_element(upload.owner, caller, 'Initiator')}{owner_element(upload.owner, caller)}"
        f"{_CLASSES[storage_class_name(upload)]}<Initiated>{iso_time_in_seconds(upload.created_ms)}</Initiated>"
        f"{xml.optional_element('ChecksumAlgorithm', algorithm)}{xml.optional_element('ChecksumType', kind)}</Upload>"
    )


def _primary_checksum_elements(checksums: Mapping[ChecksumAlgorithm, Checksum]) -> str:
    """Return the `ChecksumAlgorithm` and `ChecksumType` elements for an object's primary checksum.

    This is a faster inline version of `api.protocols.s3.protocol.checksums.primary_checksum`, because it runs for every
    key.
    """
    for algorithm, checksum in checksums.items():
        if algorithm in HEADERS:
            return _checksum_elements(algorithm, checksum.type)
    return ""


@cache
def _checksum_elements(algorithm: ChecksumAlgorithm, kind: ChecksumType) -> str:
    return xml.element("ChecksumAlgorithm", algorithm) + xml.element("ChecksumType", kind)
