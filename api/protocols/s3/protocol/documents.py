"""Reads an entire request body into memory, usually an XML document, and checks its size and its digests."""

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import expected_digests, has_body_checksum
from api.protocols.s3.protocol.minio_documents import parse_xml_like_minio
from api.protocols.s3.protocol.request import Payload, S3Request
from api.runtime.admission.documents import RequestBodyMemoryLimit, document_memory
from api.runtime.admission.request_slots import LARGE_DOCUMENT_BYTES, acquire_large_document_slot
from api.runtime.http.digests import ContentDigests, Digester, ExpectedDigests
from cluster.errors import Refused
from cluster.limits import KIB

DOCUMENT_BYTES_MAX = 256 * KIB
"""The default size limit for an XML request body. 50 tags take 192 KiB if they are written as character references."""

_ALTERNATIVE_ROOTS = {
    "CompleteMultipartUpload": ("CompletedMultipartUpload", "MultipartUpload"),
    "LegalHold": ("ObjectLockLegalHold",),
}
"""Alternative names of root elements, which released AWS SDKs send to Amazon S3."""


async def read_document(
    exchange: S3Request,
    root: str,
    *,
    checked: bool = False,
    checksum_is_for_object: bool = False,
    bytes_max: int = DOCUMENT_BYTES_MAX,
) -> xml.Node:
    """Read and parse the XML document in the request body.

    Raises Refused (MissingRequestBodyError, MalformedXML) if the body is empty or invalid, and the errors of
    `read_body`.
    """
    body = await read_body(
        exchange, checked=checked, checksum_is_for_object=checksum_is_for_object, bytes_max=bytes_max
    )
    if not body:
        raise Refused("MissingRequestBodyError", "Request Body is empty")
    return parse_document(exchange, body, root)


def parse_document(exchange: S3Request, body: bytes, root: str) -> xml.Node:
    """Parse a request body as an XML document with the root element `root`. Raises Refused (MalformedXML) if it is
    invalid."""
    others = _ALTERNATIVE_ROOTS.get(root, ())
    return parse_xml_like_minio(body, root, others) if exchange.like_minio else xml.parse(body, root, *others)


async def read_body(
    exchange: S3Request,
    *,
    checked: bool = False,
    checksum_is_for_object: bool = False,
    bytes_max: int = DOCUMENT_BYTES_MAX,
) -> bytes:
    """Read and verify a request body of at most `bytes_max` bytes.

    With `checked`, the request must have a checksum of the body in addition to the hash in its signature. With
    `checksum_is_for_object`, the request's checksum header refers to the object and not to this body.

    Raises Refused (InvalidRequest, InvalidDigest, BadDigest, XAmzContentSHA256Mismatch) for a missing or wrong digest,
    Refused (MaxMessageLengthExceeded) if the body is too large, and Unavailable (SlowDown) if no memory is free.
    """
    headers, payload = exchange.headers, exchange.payload
    if checked and not has_body_checksum(headers, payload):
        raise Refused("InvalidRequest", "Missing required header for this request: Content-MD5")
    own = (
        {name: value for name, value in headers.items() if name == "content-md5"} if checksum_is_for_object else headers
    )
    expected = expected_digests(own, payload, ())
    if payload.size is not None and payload.size > bytes_max:
        raise _body_too_large_error(bytes_max)
    with document_memory.buffer() as data:
        await read_into_buffer(payload, expected, document_memory, data, bytes_max)
        if len(data) > LARGE_DOCUMENT_BYTES:
            exchange.call.deadline += await acquire_large_document_slot()
        return bytes(data)


async def read_into_buffer(
    payload: Payload, expected: ExpectedDigests, memory: RequestBodyMemoryLimit, data: bytearray, bytes_max: int
) -> ContentDigests:
    """Read an entire body into `data`, a buffer of `memory`. Verify and return its digests. Raises the same errors as
    `read_body`."""
    digester = Digester(expected.required_algorithms())
    async for piece in payload.body(digested=True):
        memory.append(data, piece)
        if len(data) > bytes_max:
            raise _body_too_large_error(bytes_max)
        digester.update(piece)
    digests = digester.digests()
    digests.check(expected)
    if expected.late is not None:
        digests.check(expected.late())
    return digests


def _body_too_large_error(bytes_max: int) -> Refused:
    return Refused(
        "MaxMessageLengthExceeded",
        f"Your request was too large; its body must not exceed {bytes_max} bytes",
        limit={"body_bytes_max": bytes_max},
        detail={"MaxMessageLengthBytes": str(bytes_max)},
    )
