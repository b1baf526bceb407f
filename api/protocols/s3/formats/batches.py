"""The format of a batch: one request that contains the PUTs of many small objects in a bucket. Imports send batches.
Does no I/O.

A batch is a PutObject with the signed header `x-trilith-batch`, which stores nothing under its own key. Its signed body
is a MessagePack list of `[KEY, HEADERS, CONTENT]`, and its response is a JSON list of `BatchedPutResult`.
"""

import re
from typing import Annotated

import msgspec

from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.protocols.s3.formats.originals import ORIGINAL
from cluster.errors import UNDECODABLE, Refused
from cluster.limits import KIB, MIB

PUTS_MAX = 64
BYTES_MAX = 2 * MIB

_HEADER_CHARS_MAX = 16 * KIB
_NAMES = ("content-md5", "content-type", "if-none-match", "x-amz-storage-class", "x-amz-tagging", REDIRECT, ORIGINAL)
_PREFIXES = (METADATA, "x-amz-checksum-")
_NAME = re.compile("|".join((*_NAMES, *CONTENT_HEADERS, *(f"{one}[a-z0-9_.-]*" for one in _PREFIXES))))


class BatchedPut(msgspec.Struct, frozen=True, array_like=True):
    """One PUT in a batch upload of small objects. It may only have headers that describe the object, and must have the
    header `x-trilith-original` with the version id, date and ETag to keep."""

    key: str
    headers: dict[str, str]
    content: bytes

    @property
    def is_valid(self) -> bool:
        """Whether this PUT is allowed in a batch. Its headers bypass the HTTP parser, so only known names and printable
        ASCII are accepted."""
        text = "".join((*self.headers, *self.headers.values()))
        is_plain = all(_NAME.fullmatch(name) and value == value.strip() for name, value in self.headers.items())
        is_copy = bool(self.key.strip("/") and self.headers.get(ORIGINAL))
        return is_copy and is_plain and len(text) <= _HEADER_CHARS_MAX and text.isascii() and text.isprintable()


type BatchedPutResult = dict[str, str] | str
"""The result of one PUT in a batch upload of small objects: the response headers on success, or the error code."""


def parse_batch(body: bytes) -> list[BatchedPut]:
    """Decode the MessagePack body of a batch. Raises Refused (InvalidRequest) if it is malformed or has a PUT that is
    not allowed."""
    try:
        puts: list[BatchedPut] = msgspec.msgpack.decode(
            body, type=Annotated[list[BatchedPut], msgspec.Meta(max_length=PUTS_MAX)]
        )
    except UNDECODABLE as error:
        raise Refused("InvalidRequest", f"The body of the batch upload cannot be decoded: {error}") from None
    for put in puts:
        if not put.is_valid:
            raise Refused(
                "InvalidRequest",
                f"The object {put.key[:200]!r} cannot be uploaded in a batch because of its key or headers; "
                "send it in a separate request.",
            )
    return puts
