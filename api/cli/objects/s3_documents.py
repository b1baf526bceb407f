"""Sends and parses the XML documents of settings that only the S3 API offers."""

import io
import time
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

from api.client.endpoint import Access
from api.client.http import Client
from api.client.names import Name
from api.client.presigned import presigned_link
from cluster.errors import Corrupt

_EXPIRES_S = 900  # long enough for a client whose clock is some minutes behind


def request(access: Access, method: str, name: Name, setting: str, document: bytes | None = None) -> bytes:
    """Send a request for a setting (`cors`, `tagging`) of a bucket or an object. Returns the body of the response."""
    link = urlsplit(presigned_link(access, method, name, _EXPIRES_S, time.time(), setting=setting))
    with Client(access) as client:
        return client.call(
            method,
            f"{link.path}?{link.query}",
            body=None if document is None else lambda: io.BytesIO(document),
            size=None if document is None else len(document),
            presigned=True,
        ).body()


def parse(document: bytes) -> ET.Element:
    """The root of a document of the server, without its namespace. Raises Corrupt (BadAnswer)."""
    try:
        root = ET.fromstring(document)  # noqa: S314 - from the cluster, and expat limits the expansion of entities
    except ET.ParseError as error:
        raise Corrupt("BadAnswer", f"the response of the server cannot be decoded: {error}") from error
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root
