"""The header that names the storage class of an object, in S3 and in the REST API."""

from collections.abc import Mapping

from metaraft.protocol.classes import STANDARD
from metaraft.protocol.model import Version

STORAGE_CLASS = "x-amz-storage-class"


def requested_class(headers: Mapping[str, str]) -> str:
    """The name of the class that a write asks for, which may not exist. It is empty for STANDARD."""
    name = headers.get(STORAGE_CLASS, "")
    return "" if name == STANDARD else name


def class_headers(version: Version) -> list[tuple[str, str]]:
    """The response header with the class of a version. S3 omits it for STANDARD."""
    return [] if version.storage_class is None else [(STORAGE_CLASS, version.storage_class.name)]
