"""Reads the body of a request whole, usually an XML document, and checks its size and the digests that it states."""

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import expected_digests, is_checked
from api.protocols.s3.protocol.minio_documents import parse_as_minio
from api.protocols.s3.protocol.request import Payload, S3Request
from api.runtime.admission.documents import DocumentMemory, document_memory
from api.runtime.admission.request_slots import LARGE_BYTES, take_large_place
from api.runtime.http.digests import ContentDigests, Digester, ExpectedDigests
from cluster.errors import Refused
from cluster.limits import KIB

DOCUMENT_BYTES_MAX = 256 * KIB
"""The default; 50 tags written in character references have 192 KiB."""

_ROOTS_OF_SDKS = {
    "CompleteMultipartUpload": ("CompletedMultipartUpload", "MultipartUpload"),
    "LegalHold": ("ObjectLockLegalHold",),
}
"""Other names of root elements, which released SDKs of AWS send to Amazon S3."""


async def read_document(
    exchange: S3Request, root: str, *, checked: bool = False, of_object: bool = False, most: int = DOCUMENT_BYTES_MAX
) -> xml.Node:
    """The XML document in the body. Raises as `read_body`, and Refused (MissingRequestBodyError, MalformedXML)."""
    body = await read_body(exchange, checked=checked, of_object=of_object, most=most)
    if not body:
        raise Refused("MissingRequestBodyError", "Request Body is empty")
    return parse_document(exchange, body, root)


def parse_document(exchange: S3Request, body: bytes, root: str) -> xml.Node:
    """The XML document of a request. Raises Refused (MalformedXML)."""
    others = _ROOTS_OF_SDKS.get(root, ())
    return parse_as_minio(body, root, others) if exchange.like_minio else xml.parse(body, root, *others)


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
    with document_memory.buffer() as data:
        await receive(payload, expected, document_memory, data, most)
        if len(data) > LARGE_BYTES:
            exchange.call.deadline += await take_large_place()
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
