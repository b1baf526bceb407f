"""Reads the body of a request whole, usually an XML document, and checks its size and the digests that it states.

Documents are held in memory while they arrive. Most are small. Larger ones share one bound, and each counts only the
bytes that have arrived, so a slow client takes little from others.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from api.http.digests import ContentDigests, Digester, ExpectedDigests
from api.s3.protocol import xml
from api.s3.protocol.checksums import expected_digests, is_checked
from api.s3.protocol.request import Payload, S3Request
from cluster.errors import Refused, Unavailable
from cluster.fairness import current_caller, is_within_share
from cluster.limits import KIB, MIB

DOCUMENT_BYTES_MAX = 256 * KIB
"""The default; 50 tags written in character references have 192 KiB."""

DOCUMENTS_BYTES_MAX = 64 * MIB
"""Of all documents that a process is reading (chosen: 8 of the largest)."""


class DocumentMemory:
    """Buffers for documents, with at most `most` bytes together."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._bytes = 0
        self._held: dict[str, int] = {}  # bytes by caller

    @contextmanager
    def buffer(self) -> Iterator[bytearray]:
        """An empty buffer, to be filled by `append`. Its bytes are counted until the context ends."""
        data = bytearray()
        try:
            yield data
        finally:
            self._bytes -= len(data)
            if left := self._held.pop(caller := current_caller.get(), 0) - len(data):
                self._held[caller] = left

    def append(self, data: bytearray, piece: bytes) -> None:
        """Append bytes to a buffer. Raises Unavailable (SlowDown)."""
        caller, free = current_caller.get(), self._most - self._bytes
        held = self._held.get(caller, 0)
        if len(piece) > free or not is_within_share(caller, held, free):
            raise Unavailable(
                "SlowDown",
                f"documents that are being read have {self._bytes} bytes; try again",
                limit={"documents_bytes_max": self._most},
                retry_after_s=1,
            )
        self._bytes += len(piece)
        self._held[caller] = held + len(piece)
        data += piece


_memory = DocumentMemory(DOCUMENTS_BYTES_MAX)


async def read_document(
    exchange: S3Request, root: str, *, checked: bool = False, of_object: bool = False, most: int = DOCUMENT_BYTES_MAX
) -> xml.Node:
    """The XML document in the body. Raises as `read_body`, and Refused (MissingRequestBodyError, MalformedXML)."""
    body = await read_body(exchange, checked=checked, of_object=of_object, most=most)
    if not body:
        raise Refused("MissingRequestBodyError", "Request Body is empty")
    return xml.parse(body, root)


async def read_body(
    exchange: S3Request, *, checked: bool = False, of_object: bool = False, most: int = DOCUMENT_BYTES_MAX
) -> bytes:
    """A body of at most `most` bytes. `checked`: the request must state a digest of it, besides the one in its
    signature. `of_object`: the checksum that the request states is that of an object, not of this body.

    Raises Refused (InvalidRequest, InvalidDigest, BadDigest, XAmzContentSHA256Mismatch, MaxMessageLengthExceeded),
    Unavailable (SlowDown).
    """
    headers, payload = exchange.headers, exchange.payload
    if checked and not is_checked(headers, payload):
        raise Refused("InvalidRequest", "Missing required header for this request: Content-MD5")
    own = {name: value for name, value in headers.items() if name == "content-md5"} if of_object else headers
    expected = expected_digests(own, payload, ())
    if payload.size is not None and payload.size > most:
        raise _too_large(most)
    with _memory.buffer() as data:
        await receive(payload, expected, _memory, data, most)
        return bytes(data)


async def receive(
    payload: Payload, expected: ExpectedDigests, memory: DocumentMemory, data: bytearray, most: int
) -> ContentDigests:
    """Read a whole body into a buffer of `memory`, and verify it. Raises as `read_body`."""
    digester = Digester(expected.needed())
    async for piece in payload.body(digested=True):
        memory.append(data, piece)
        if len(data) > most:
            raise _too_large(most)
        digester.update(piece)
    digests = digester.digests()
    digests.check(expected)
    if expected.late is not None:
        digests.check(expected.late())
    return digests


def _too_large(most: int) -> Refused:
    return Refused(
        "MaxMessageLengthExceeded",
        f"Your request was too large; its body may have {most} bytes",
        limit={"body_bytes_max": most},
        detail={"MaxMessageLengthBytes": str(most)},
    )
