"""Reads the checksum that a client stored with an object, and builds the headers that set it on the copy. Does no
I/O."""

from email.message import Message
from typing import NamedTuple

from api.protocols.s3.protocol.checksums import HEADERS, decode_checksum, is_checksum_header
from api.runtime.http.digests import DIGESTS
from cluster.errors import suppress_refused
from metaraft.protocol.model import ChecksumAlgorithm

CHECKSUM_MODE_HEADER = {"x-amz-checksum-mode": "ENABLED"}

_TYPE = "x-amz-checksum-type"


class SourceChecksum(NamedTuple):
    """The checksum of a source object, in Base64. A composite checksum is computed from the checksums of the parts."""

    algorithm: ChecksumAlgorithm
    value: str
    is_composite: bool

    @property
    def header(self) -> dict[str, str]:
        """The header that sends this checksum with PutObject or CompleteMultipartUpload."""
        return {HEADERS[self.algorithm]: self.value}

    @property
    def upload_headers(self) -> dict[str, str]:
        """The headers that declare the checksum's algorithm and type in CreateMultipartUpload."""
        return {"x-amz-checksum-algorithm": self.algorithm, _TYPE: "COMPOSITE" if self.is_composite else "FULL_OBJECT"}


def has_checksum(headers: Message) -> bool:
    """Return whether the response headers contain any checksum."""
    return any(is_checksum_header(name.lower()) for name in headers)


def parse_source_checksum(headers: Message, *, in_parts: bool) -> SourceChecksum | None:
    """Return the full object's checksum from response headers, or None if the copy cannot keep it. `in_parts` means
    that the copy is stored with a multipart upload."""
    for algorithm, name in HEADERS.items():
        value, dash, _ = headers.get(name, "").partition("-")
        if not value:
            continue
        possible = DIGESTS[algorithm].types if in_parts else ("FULL_OBJECT",)
        kind = "COMPOSITE" if dash else headers.get(_TYPE, possible[0])
        if kind in possible:
            with suppress_refused("InvalidRequest"):
                decode_checksum(algorithm, value)
                return SourceChecksum(algorithm, value, kind == "COMPOSITE")
    return None
