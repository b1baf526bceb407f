"""Handles GetObjectAttributes, which returns the attributes that `x-amz-object-attributes` selects in one XML document.

`ObjectParts` is a paginated list of the parts of a multipart object. Source: S3 API reference, 'GetObjectAttributes'.
"""

from collections.abc import Mapping
from copy import replace
from dataclasses import dataclass

from api.core.data.segments import parts_count
from api.core.encryption.headers import (
    parse_customer_key,
)
from api.core.operations.object_reads import NeededVersionData
from api.core.operations.objects import Objects
from api.core.operations.values import reported_version_id
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.formats.listing_parameters import parse_integer, parse_page_size
from api.protocols.s3.formats.listing_xml import part_elements
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import checksum_elements
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.lookup import find_version
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import xml_response
from api.runtime.http.conditions import http_date
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.classes import storage_class_name

ATTRIBUTES = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")
"""The attributes that GetObjectAttributes supports, in the order of the response."""

_HEADER = "x-amz-object-attributes"


@dataclass(frozen=True, slots=True)
class AttributesHandler:
    """The handler of GetObjectAttributes."""

    objects: Objects

    async def get(self, request: S3Request) -> Response:
        selected = _parse_selected_attributes(request.headers)
        limit = parse_page_size(request.headers, "x-amz-max-parts")
        after = parse_integer(request.headers, "x-amz-part-number-marker", 0)
        found = await find_version(self.objects, request)
        need: NeededVersionData = "headers" if selected.isdisjoint(("Checksum", "ObjectParts")) else "checksums"
        unlocked = await self.objects.decrypt_object_key(
            found, request.key, parse_customer_key(request.request), request.call, need
        )
        version = unlocked.found.version
        count = parts_count(version)
        elements: list[str] = []
        if "ETag" in selected:
            elements.append(xml.element("ETag", version.etag))
        # S3 omits the "-N" suffix of a checksum only in this response.
        if "Checksum" in selected and (checksum := checksum_elements(version.checksums)):
            elements.append(xml.group("Checksum", checksum))
        if "ObjectParts" in selected and count is not None:
            heads, more = await self.objects.list_parts(found, after, limit, request.call, unlocked.key)
            numbered = [replace(head, number=number) for number, head in enumerate(heads, after + 1)]
            parts = part_elements(numbered, after, limit, with_etag=False, more=more)
            elements.append(xml.group("ObjectParts", xml.element("PartsCount", count), *parts))
        if "StorageClass" in selected:
            elements.append(xml.element("StorageClass", storage_class_name(version)))
        if "ObjectSize" in selected:
            elements.append(xml.element("ObjectSize", version.size))
        return xml_response(
            xml.document("GetObjectAttributesResponse", elements),
            ("last-modified", http_date(version.created_ms)),
            *version_headers(reported_version_id(found.bucket, version)),
        )


def _parse_selected_attributes(headers: Mapping[str, str]) -> set[str]:
    selected = {name.strip() for name in headers.get(_HEADER, "").split(",") if name.strip()}
    if not selected:
        raise Refused(
            "InvalidRequest",
            f"The {_HEADER} header specifying the attributes to be retrieved is either missing or empty",
        )
    for name in selected:
        if name not in ATTRIBUTES:
            raise invalid_argument(_HEADER, name, "Invalid attribute name specified.")
    return selected
