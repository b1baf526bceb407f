"""The elements that MinIO's `metadata=true` adds to an entry of a listing. Pure."""

import re
from urllib.parse import quote, urlencode

from api.operations.search import Readable
from api.s3.formats.headers import METADATA
from api.s3.protocol import xml
from metaraft.protocol.model import Version

_ELEMENT_NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")


def metadata_elements(version: Version, readable: Readable) -> str:
    """The headers and tags that the caller may read. Each header is an element of its own name, so one whose name XML
    does not allow is left out."""
    elements = ""
    if readable.headers:
        headers = {"content-type": version.content_type, **version.headers}
        for name, value in version.user_metadata.items():
            headers["-".join(word.capitalize() for word in (METADATA + name).split("-"))] = value
        names = filter(_ELEMENT_NAME.fullmatch, headers)
        elements = xml.group("UserMetadata", *(xml.element(name, xml.readable(headers[name])) for name in names))
    if readable.tags and version.tags:
        elements += xml.element("UserTags", urlencode(version.tags, quote_via=quote))
    return elements
