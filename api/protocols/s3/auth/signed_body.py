"""Reads the body of a request: removes the framing, and verifies everything that the signature covers.

Rules: the caller may process pieces as they arrive, but must not commit anything before the iteration has ended,
because the last signature or hash is checked then. Trailers are available only after that, too.
"""

import hashlib
import re
from collections.abc import AsyncIterator, Mapping
from types import MappingProxyType
from typing import Protocol

import msgspec

from api.protocols.s3.auth.aws_chunked import ChunkedDecoder
from api.protocols.s3.auth.payload import ChunkedPayload, HashedPayload, Payload
from api.protocols.s3.auth.signing_key import ChunkSigningKey, new_sha256
from api.protocols.s3.protocol.checksums import HEADERS, multiple_checksums_error
from api.protocols.s3.protocol.errors import invalid_argument
from api.runtime.http.messages import Request, RequestBody
from cluster.errors import Refused

CHECKSUM_TRAILERS = frozenset(HEADERS.values())
"""The trailers that S3 allows in x-amz-trailer."""

_LENGTH = re.compile(r"[0-9]{1,15}")


class Decoder(Protocol):
    """Turns the bytes of a body into its payload."""

    trailers: dict[str, str]

    def feed(self, data: bytes) -> list[bytes]:
        """Decode the next bytes of the body, and return the payload that they contain."""

    def end(self) -> None:
        """Verify the complete body after its last byte. Raises Refused if it is incomplete or does not match its
        signature."""


class PlainBodyDecoder(msgspec.Struct):
    """Decodes a body without framing, and verifies its SHA-256 if that is signed."""

    _signed: bytes | None = None
    _sha256: hashlib._Hash | None = None  # most bodies are empty, and never read
    trailers: dict[str, str] = {}

    def feed(self, data: bytes) -> list[bytes]:
        """Return the bytes unchanged, and add them to the hash if the body is signed."""
        if self._signed is not None:
            self._sha256 = self._sha256 or new_sha256()
            self._sha256.update(data)
        return [data]

    def end(self) -> None:
        """Check the body against its signed SHA-256. Raises Refused (XAmzContentSHA256Mismatch) if they differ."""
        if self._signed is not None and self._signed != (computed := (self._sha256 or new_sha256()).digest()):
            raise Refused(
                "XAmzContentSHA256Mismatch",
                "The provided 'x-amz-content-sha256' header does not match what was computed.",
                detail={"ClientComputedContentSHA256": self._signed.hex(), "S3ComputedContentSHA256": computed.hex()},
            )


class Body(msgspec.Struct):
    """The payload of one request, which can be read once. Implements `api.protocols.s3.protocol.request.Payload`."""

    _source: RequestBody
    _decoder: Decoder
    size: int | None
    sha256: bytes | None
    announced: tuple[str, ...]
    _pieces: list[bytes] = []
    _packets: AsyncIterator[bytes] | None = None
    _is_whole: bool = False
    """True once the entire body has been read and verified."""

    def trailers(self) -> Mapping[str, str]:
        """Return the trailers by lower-case name; empty before the iteration has ended."""
        return MappingProxyType(self._decoder.trailers if self._is_whole else {})

    def body(self, *, digested: bool = False) -> RequestBody:
        """Return the stream. With `digested`, it does not verify the SHA-256: the caller must hash the bytes, and
        compare the result with `sha256` before it commits."""
        if digested and self.sha256 is not None:
            assert self._packets is None, "hashing can only be turned off before the body is read"
            self._decoder = PlainBodyDecoder()
        return self

    def __aiter__(self) -> Body:
        return self

    async def __anext__(self) -> bytes:
        """Return the next piece of the payload.

        Raises Refused (IncompleteBody, SignatureDoesNotMatch, MalformedTrailerError, InvalidChunkSizeError,
        XAmzContentSHA256Mismatch) for an invalid body. Errors of the underlying connection propagate.
        """
        while not self._pieces:
            if self._is_whole:
                raise StopAsyncIteration
            packets = self._packets = self._packets or aiter(self._source)
            try:
                packet = await anext(packets)
            except StopAsyncIteration:
                self._decoder.end()
                self._is_whole = True
            else:
                self._pieces = self._decoder.feed(packet)
                self._pieces.reverse()
        return self._pieces.pop()


def open_body(request: Request, payload: Payload, chunk_key: ChunkSigningKey | None) -> Body:
    """Return a stream that decodes and verifies the body of a request.

    Raises Refused: MissingContentLength, InvalidArgument, InvalidRequest or MalformedTrailerError for invalid framing
    headers, and AccessDenied for signed chunks in an unsigned request.
    """
    announced = _parse_announced_trailers(request.headers, payload) if "x-amz-trailer" in request.headers else ()
    if not isinstance(payload, ChunkedPayload):
        sha256 = payload.sha256 if isinstance(payload, HashedPayload) else None
        return Body(request.body, PlainBodyDecoder(sha256), request.length, sha256, announced)
    if payload.signed and chunk_key is None:
        raise Refused("AccessDenied", "The chunks of the body are signed, but the request is not.")
    length = _parse_decoded_length(request.headers)
    return Body(request.body, ChunkedDecoder(payload, length, announced, chunk_key), length, None, announced)


def _parse_decoded_length(headers: Mapping[str, str]) -> int:
    name = "x-amz-decoded-content-length"
    text = headers.get(name)
    if text is None:
        raise Refused("MissingContentLength", f"You must provide the {name} HTTP header.")
    if not _LENGTH.fullmatch(text):
        raise invalid_argument(name, text[:80], f"{name} must be a number of bytes")
    return int(text)


def _parse_announced_trailers(headers: Mapping[str, str], payload: Payload) -> tuple[str, ...]:
    """Return the trailer names in the x-amz-trailer header. The header is allowed only if the payload format has a
    trailer."""
    text = headers.get("x-amz-trailer", "").rstrip(", ")
    if not text:
        return ()
    names = tuple(name.strip().lower() for name in text.split(","))
    if not CHECKSUM_TRAILERS.issuperset(names):
        raise Refused("InvalidRequest", "The value specified in the x-amz-trailer header is not supported")
    if len(names) > 1:
        raise multiple_checksums_error()
    if not isinstance(payload, ChunkedPayload) or not payload.trailer:
        raise Refused(
            "MalformedTrailerError",
            "x-amz-trailer announces a trailer, so x-amz-content-sha256 must end in -TRAILER",
        )
    return names
