"""Handlers that list a bucket's objects (ListObjects and ListObjectsV2), versions and multipart uploads.

A page is marked as truncated in exactly two cases: more entries follow, or the page stopped early because it had to
scan too many rows. In the second case the page always has a next marker, even where S3 omits one, because the page may
be empty and so have no last key to continue from.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote, urlencode

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.headers import encryption_headers
from api.core.operations.buckets import Buckets
from api.core.operations.listings import Listing
from api.core.operations.values import parse_upload_id
from api.protocols.s3.formats import listing_xml
from api.protocols.s3.formats.continuation_tokens import decode_token, encode_token
from api.protocols.s3.formats.headers import METADATA
from api.protocols.s3.formats.listing_parameters import (
    ListParameters,
    parse_key_fragment,
    parse_list_parameters,
    parse_marker,
)
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import xml_response
from api.runtime.http.messages import Response
from api.runtime.http.version_ids import parse_version, version_id_of
from cluster.errors import Refused
from metaraft.protocol.model import Version, VersionSelector
from metaraft.protocol.new_ids import new_version_id
from metaraft.protocol.originals import revision_from_version_id
from metaraft.protocol.queries.objects import ListedObject, ListedVersion, ObjectsFound, VersionsFound
from metaraft.protocol.queries.uploads import UploadsFound
from trilith._protocol.content_check import requests_content_check
lazy from api.core.operations.search import ReadableAttributes, readable_attributes

_REVISION_MARKER = re.compile("@[0-9a-f]{16}")

_ELEMENT_NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")


@dataclass(frozen=True, slots=True)
class ListingHandlers:
    """Handlers that list the contents of a bucket."""

    buckets: Buckets
    listing: Listing
    regions: Regions
    authorizer: Authorizer

    def handlers_by_operation(self) -> dict[str, Handler]:
        return {
            "ListObjects": self.list_objects_v1,
            "ListObjectsV2": self.list_objects_v2,
            "ListObjectVersions": self.list_versions,
            "ListMultipartUploads": self.list_uploads,
        }

    async def list_objects_v1(self, request: S3Request) -> Response:
        """Handle ListObjects: list the objects after `marker`."""
        parameters = parse_list_parameters(request.query, "max-keys")
        after = parse_marker(request.query, "marker")
        page = await self._read_page(request.bucket, parameters, after, request.call)
        next_marker = _next_marker(parameters, page)
        document = listing_xml.write_objects_v1(request, parameters, after, page, next_marker)
        return xml_response(document, self.regions.region_header(page.bucket))

    async def list_objects_v2(self, request: S3Request) -> Response:
        """Handle ListObjectsV2: list the objects after `continuation-token`, or after `start-after` if there is no
        token."""
        query = request.query
        parameters = parse_list_parameters(query, "max-keys")
        token, after = query.get("continuation-token", ""), parse_key_fragment(query, "start-after")
        after, wanted = decode_token(token) if token else after, query.get("metadata") == "true"
        page = await self._read_page(request.bucket, parameters, after, request.call, with_attributes=wanted)
        added = await self._build_metadata_elements(request, page.objects) if wanted else ()
        next_token = None if page.next_after is None else encode_token(page.next_after)
        document = listing_xml.write_objects_v2(request, parameters, page, next_token, added)
        return xml_response(document, self.regions.region_header(page.bucket))

    async def _read_page(
        self, bucket: str, parameters: ListParameters, after: str, call: Call, *, with_attributes: bool = False
    ) -> ObjectsFound:
        if parameters.limit == 0:
            return ObjectsFound((), (), None, (await self.buckets.find(bucket, call)).bucket)
        listed = partial(
            self.listing.list_objects,
            bucket,
            parameters.prefix,
            parameters.delimiter,
            call=call,
            with_attributes=with_attributes,
        )
        page = await listed(after, parameters.limit)
        if page.next_after is None or not _is_page_full(parameters, page) or page.next_after == _last_entry(page):
            return page
        # The page is full, but the metadata may hold only unlisted rows after its last entry. Check whether any entry
        # follows, so that the last page is not marked as truncated.
        if _entry_count(ahead := await listed(page.next_after, 1)) or ahead.next_after is not None:
            return page
        # A key may have been moved into the page's range between the two reads above. So only a single read that covers
        # the entire range can prove that the listing is complete.
        extended_page = await listed(after, parameters.limit + 1)
        return (
            extended_page
            if extended_page.next_after is None and _entry_count(extended_page) <= parameters.limit
            else page
        )

    async def list_versions(self, request: S3Request) -> Response:
        """Handle ListObjectVersions: list the versions and delete markers that follow `key-marker` and
        `version-id-marker`."""
        query, call = request.query, request.call
        parameters = parse_list_parameters(query, "max-keys")
        key_marker, version_marker = parse_marker(query, "key-marker"), query.get("version-id-marker", "")
        which, wanted = _parse_version_marker(key_marker, version_marker), query.get("metadata") == "true"
        if parameters.limit == 0:
            found = VersionsFound((await self.buckets.find(request.bucket, call)).bucket, (), (), None)
        else:
            found = await self.listing.list_versions(
                request.bucket,
                parameters.prefix,
                parameters.delimiter,
                key_marker,
                which,
                parameters.limit,
                call,
                with_attributes=wanted,
            )
        unreadable: set[int] = set()
        if requests_content_check(request.headers):
            found, unreadable = await self.listing.find_unreadable_versions(request.bucket, found, call)
        found = _drop_trailing_null_version(found)
        added = await self._build_metadata_elements(request, found.versions) if wanted else ()
        after = self._next_version_marker(found)
        return xml_response(
            listing_xml.write_versions(request, parameters, key_marker, version_marker, found, after, unreadable, added)
        )

    @staticmethod
    def _next_version_marker(found: VersionsFound) -> str:
        """Return the NextVersionIdMarker of a page: the id of its last version, or that version's revision as `@HEX`.

        The revision is used if the id does not encode it, as with an id that an import preserved. The client may delete
        that version before it requests the next page, and such an id could then not be resolved to a position.
        """
        if found.next_after is None or (revision := found.next_after[1]) is None:
            return ""
        # The page may lack the version at which it ends, which can happen in a listing of a snapshot alias.
        last = found.versions[-1] if found.versions else None
        if last and last.revision == revision and last.stored_id in ("", new_version_id(found.bucket, revision)):
            return version_id_of(last)
        return f"@{revision:016x}"

    async def _build_metadata_elements(
        self, request: S3Request, entries: Sequence[ListedObject] | Sequence[ListedVersion]
    ) -> list[str]:
        """Return, for each entry, the XML elements that MinIO's `metadata=true` parameter adds."""
        permissions = await readable_attributes(self.authorizer, request.bucket, entries, request.call, request.context)
        versions = [entry.attributes for entry in entries]
        return [metadata_elements(one, right) if one else "" for one, right in zip(versions, permissions, strict=True)]

    async def list_uploads(self, request: S3Request) -> Response:
        """Handle ListMultipartUploads: list the uploads that follow `key-marker` and `upload-id-marker`."""
        query, call = request.query, request.call
        parameters = parse_list_parameters(query, "max-uploads").with_xml_safe_text()
        key_marker = parse_marker(query, "key-marker")
        # S3 ignores upload-id-marker without key-marker.
        id_marker = query.get("upload-id-marker", "") if key_marker else ""
        # `listing_xml.write_uploads` may append the encoded key to the id.
        named_id, _, exact_key = id_marker.partition(".")
        after_id = _parse_upload_marker(named_id) if named_id else b""
        after = decode_token(exact_key) if exact_key else key_marker
        if parameters.limit == 0:
            found = UploadsFound((await self.buckets.find(request.bucket, call)).bucket, (), (), None)
        else:
            found = await self.listing.list_uploads(
                request.bucket, parameters.prefix, parameters.delimiter, after, after_id, parameters.limit, call
            )
        return xml_response(listing_xml.write_uploads(request, parameters, key_marker, id_marker, found))


def _entry_count(page: ObjectsFound) -> int:
    return len(page.objects) + len(page.prefixes)


def _is_page_full(parameters: ListParameters, page: ObjectsFound) -> bool:
    return _entry_count(page) >= parameters.limit


def _last_entry(page: ObjectsFound) -> str:
    """Return the last key or common prefix of a page. Python orders strings in the same way as their UTF-8 bytes."""
    return max(page.objects[-1].key if page.objects else "", page.prefixes[-1] if page.prefixes else "")


def _next_marker(parameters: ListParameters, page: ObjectsFound) -> str | None:
    """Return the NextMarker of a ListObjects page, or None to omit it.

    For a full page, S3 sends the marker only if the request has a delimiter. Otherwise clients continue from the last
    key.
    """
    if page.next_after is None:
        return None
    if not _is_page_full(parameters, page):
        return page.next_after
    return _last_entry(page) if parameters.delimiter else None


def _drop_trailing_null_version(found: VersionsFound) -> VersionsFound:
    """Drop the last version from a truncated page if it is a null version and its key has newer versions.

    The marker of a null version is just `null`. By the next request, that marker may refer to another version or to
    none, and the newer versions would then be listed again. This does no harm if the null version is the latest. A page
    keeps at least one entry.
    """
    if found.next_after is None or len(found.versions) < 2:
        return found
    before, last = found.versions[-2:]
    if not last.null or last.latest or found.next_after != (last.key, last.revision):
        return found
    return VersionsFound(found.bucket, found.versions[:-1], found.prefixes, (before.key, before.revision))


def _parse_version_marker(key_marker: str, text: str) -> VersionSelector | None:
    if not text:
        return None
    if not key_marker:
        message = "A version-id marker cannot be specified without a key marker."
        raise invalid_argument("version-id-marker", text, message)
    if _REVISION_MARKER.fullmatch(text):
        return VersionSelector(revision_from_version_id(text[1:]))
    try:
        return parse_version(text)
    except Refused:
        raise invalid_argument("version-id-marker", text, "Invalid version id specified") from None


def _parse_upload_marker(text: str) -> bytes:
    try:
        return parse_upload_id(text)
    except Refused:
        raise invalid_argument("upload-id-marker", text, "Invalid uploadId marker") from None


def metadata_elements(version: Version, readable: ReadableAttributes) -> str:
    """Return the XML elements that MinIO's `metadata=true` adds to an entry: the headers and tags that the caller may
    read.

    Each header becomes an element with the header's name, so a header is left out if its name is not valid in XML.
    """
    elements = ""
    if readable.headers:
        headers = {"content-type": version.content_type, **version.headers}
        additional = [(METADATA + name, value) for name, value in version.user_metadata.items()]
        additional += encryption_headers(EncryptionChoice(version.encryption.mode) if version.encryption else None)
        for name, value in additional:
            headers["-".join(word.capitalize() for word in name.split("-"))] = value
        names = filter(_ELEMENT_NAME.fullmatch, headers)
        elements = xml.group(
            "UserMetadata", *(xml.element(name, xml.replace_invalid_characters(headers[name])) for name in names)
        )
    if readable.tags and version.tags:
        elements += xml.element("UserTags", urlencode(version.tags, quote_via=quote))
    return elements
