"""The checksum that a client has stored with an object, and the headers that give it to the copy. Pure."""

from email.message import Message
from typing import NamedTuple

from api.protocols.s3.protocol.checksums import HEADERS, decode, is_value_header
from api.runtime.http.digests import DIGESTS
from cluster.errors import suppress_refused
from metaraft.protocol.model import ChecksumAlgorithm

SHOW_CHECKSUM = {"x-amz-checksum-mode": "ENABLED"}

_TYPE = "x-amz-checksum-type"


class SourceChecksum(NamedTuple):
    """A checksum in Base64. A composite checksum is computed from the checksums of the parts."""

    algorithm: ChecksumAlgorithm
    value: str
    is_composite: bool

    @property
    def header(self) -> dict[str, str]:
        """The header for PutObject and CompleteMultipartUpload."""
        return {HEADERS[self.algorithm]: self.value}

    @property
    def upload_headers(self) -> dict[str, str]:
        """The headers for CreateMultipartUpload."""
        return {"x-amz-checksum-algorithm": self.algorithm, _TYPE: "COMPOSITE" if self.is_composite else "FULL_OBJECT"}


def has_checksum(headers: Message) -> bool:
    """Whether a response shows any checksum."""
    return any(is_value_header(name.lower()) for name in headers)


def checksum_in(headers: Message, *, in_parts: bool) -> SourceChecksum | None:
    """The checksum in a response for a whole object, if a copy that is stored `in_parts` or whole can have it."""
    for algorithm, name in HEADERS.items():
        value, dash, _ = headers.get(name, "").partition("-")
        if not value:
            continue
        possible = DIGESTS[algorithm].types if in_parts else ("FULL_OBJECT",)
        kind = "COMPOSITE" if dash else headers.get(_TYPE, possible[0])
        if kind in possible:
            with suppress_refused("InvalidRequest"):
                decode(algorithm, value)
                return SourceChecksum(algorithm, value, kind == "COMPOSITE")
    return None
