"""Reads and writes the header that specifies an object's storage class, in the S3 API and the REST API."""

from collections.abc import Mapping

from metaraft.protocol.classes import STANDARD
from metaraft.protocol.model import Version

STORAGE_CLASS = "x-amz-storage-class"


def requested_storage_class(headers: Mapping[str, str]) -> str:
    """Return the name of the storage class that a write requests, or an empty string for STANDARD. The class may not
    exist."""
    name = headers.get(STORAGE_CLASS, "")
    return "" if name == STANDARD else name


def storage_class_headers(version: Version) -> list[tuple[str, str]]:
    """Return the response header with the storage class of a version, or no header for STANDARD, as in S3."""
    return [] if version.storage_class is None else [(STORAGE_CLASS, version.storage_class.name)]
