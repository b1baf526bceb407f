"""Compares files with objects: by size, and by a checksum of all bytes."""

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

import msgspec
lazy from awscrt.checksums import crc64nvme

from api.client.encryption import matches_requested_encryption
from api.client.names import with_trailing_slash
from cluster.errors import Refused, suppress_refused
from cluster.limits import MIB
from trilith._client import batches, listings
from trilith._client.batches import Steps
from trilith._client.http import PIECE_BYTES, HttpClient
from trilith._client.names import Name
from trilith._protocol.schema import ObjectEntry, ObjectPage

_LARGE_FILE_BYTES = 64 * MIB

_WRONG_KEY_CODES = ("InvalidRequest", "WrongCustomerKey")
"""The error codes that indicate that an object is not encrypted with the client's SSE-C key."""


def make_object_lookup(client: HttpClient, target: Name) -> Callable[[HttpClient, Name], Steps[ObjectEntry | None]]:
    """Return a function that looks up an object under the prefix `target`. Raises Refused (NoSuchBucket).

    The function returns None for a missing object, and for every object if the user may not list keys.

    If the prefix has up to 1,000 objects, one page of the listing serves all lookups. Otherwise each lookup is a
    request, because the bucket may have far more objects than the caller looks up.
    """
    try:
        page = next(
            listings.list_object_pages(client, Name(target.bucket, with_trailing_slash(target.key)), checked=True)
        )
    except Refused as error:
        if error.code != "AccessDenied":
            raise
        page = ObjectPage([], (), None)
    there = {entry.key: entry for entry in page.objects}

    def find(client: HttpClient, name: Name) -> Steps[ObjectEntry | None]:
        if not page.cursor:
            return there.get(name.key)
        with suppress_refused("NoSuchKey", "AccessDenied", *_WRONG_KEY_CODES):
            return msgspec.convert((yield from batches.stat(client, name, checked=True)), ObjectEntry)
        return None

    return find


def has_same_content(client: HttpClient, bucket: str, entry: ObjectEntry, file: Path) -> Steps[bool]:
    """Return whether an object has the same content as a file. Reads the entire file if the sizes match.

    Returns False if the object is unreadable, has no checksum, was replaced since it was listed, or lacks the client's
    encryption or storage class.
    """
    if entry.unreadable is True or file.stat().st_size != entry.size:
        return False
    if any(name != (entry.storage_class or "STANDARD") for name in client.storage_class.values()):
        return False
    crc: str | None = None
    # Fetch the object's metadata, because listings omit its CRC, its encryption, and checksums that are encrypted.
    if entry.sha256 is None or client.encryption:
        try:
            metadata = yield from batches.stat(client, Name(bucket, entry.key))
        except Refused as error:
            if error.code not in _WRONG_KEY_CODES:
                raise
            return False
        crc = metadata.get("crc64nvme")
        if (
            crc is None
            or metadata["etag"] != entry.etag
            or not matches_requested_encryption(client.encryption, metadata.get("encryption"))
        ):
            return False
    if entry.size > _LARGE_FILE_BYTES:
        client.close()  # the server would close the idle connection while the file is read
    with file.open("rb", buffering=0) as opened:
        if crc is not None:
            return f"{_crc64nvme(opened):016x}" == crc
        digest = hashlib.sha256()  # `file_digest` would allocate a large buffer for each small file
        while piece := opened.read(min(PIECE_BYTES, entry.size + 1)):
            digest.update(piece)
        return digest.hexdigest() == entry.sha256


def is_copy_of(client: HttpClient, copy: tuple[Name, ObjectEntry], original: tuple[Name, ObjectEntry]) -> Steps[bool]:
    """Return whether an object is readable and has the content of another one. Each is given with its listing entry."""
    one, other = copy[1], original[1]
    if one.unreadable is True or one.size != other.size:
        return False
    if one.sha256 and other.sha256:
        return one.sha256 == other.sha256
    if one.etag == other.etag:
        return True
    # Listings omit the CRC, and the ETag of an encrypted object is random.
    first = (yield from batches.stat(client, copy[0])).get("crc64nvme")
    second = (yield from batches.stat(client, original[0])).get("crc64nvme")
    return first is not None and first == second


def _crc64nvme(opened: BinaryIO) -> int:
    add: Callable[[bytes, int], int] = crc64nvme
    value = 0
    while piece := opened.read(PIECE_BYTES):
        value = add(piece, value)
    return value
