"""A batch is one request that has the PUTs of many small objects of a bucket. Imports send batches. Pure."""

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


class Put(msgspec.Struct, frozen=True, array_like=True):
    """One PUT. Its headers only describe the object, and must include `ORIGINAL`."""

    key: str
    headers: dict[str, str]
    content: bytes

    @property
    def is_valid(self) -> bool:
        """Whether a batch may have this PUT. No HTTP parser sees its headers, so only plain ones are allowed."""
        text = "".join((*self.headers, *self.headers.values()))
        is_plain = all(_NAME.fullmatch(name) and value == value.strip() for name, value in self.headers.items())
        is_copy = bool(self.key.strip("/") and self.headers.get(ORIGINAL))
        return is_copy and is_plain and len(text) <= _HEADER_CHARS_MAX and text.isascii() and text.isprintable()


type Outcome = dict[str, str] | str
"""The headers of the response to a PUT, or the code of its error."""


def parse_batch(body: bytes) -> list[Put]:
    """Raises Refused (InvalidRequest)."""
    try:
        puts: list[Put] = msgspec.msgpack.decode(body, type=Annotated[list[Put], msgspec.Meta(max_length=PUTS_MAX)])
    except UNDECODABLE as error:
        raise Refused("InvalidRequest", f"The batch cannot be read: {error}") from None
    for put in puts:
        if not put.is_valid:
            raise Refused("InvalidRequest", f"The key {put.key[:200]!r} or its headers need a request of their own.")
    return puts
