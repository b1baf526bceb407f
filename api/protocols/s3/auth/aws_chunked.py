"""Decodes the aws-chunked framing of a body: a state machine, bytes in, payload out (S3 API Reference, 'Signature
Calculations: Transferring Payload in Multiple Chunks' and '... Including Trailing Headers').

    10000;chunk-signature=HEX CRLF <65,536 bytes> CRLF    any number; no extension in unsigned framing
    0;chunk-signature=HEX CRLF                            the last chunk, which is empty
    x-amz-checksum-crc32c:VALUE CRLF                      with a trailer: the header that x-amz-trailer announced
    x-amz-trailer-signature:HEX CRLF                      with a signed trailer
    CRLF                                                  may be missing at the end of the body, as in S3

Rules: each signature covers the previous one, so chunks cannot be left out, reordered or taken from another request.
The payload of a chunk is returned before its signature is verified: the caller must not commit it before `end` has
returned. The payload is exactly as long as x-amz-decoded-content-length states. The length of lines and trailers is
limited. The size of chunks is not, because they are never buffered; the number of small ones is, because each costs
time.
"""

import hashlib
import re
from collections.abc import Sequence
from typing import Literal

from api.protocols.s3.auth.payload import ChunkedPayload
from api.protocols.s3.auth.signing_key import (
    EMPTY_SHA256,
    ChunkSigningKey,
    compute_signature,
    new_sha256,
    signature_mismatch_error,
    signatures_equal,
)
from cluster.errors import Refused
from cluster.limits import KIB

LINE_BYTES_MAX = 4 * KIB
"""The maximum length of a chunk's header line. A typical header has about 90 bytes."""

TRAILER_BYTES_MAX = 16 * KIB
TRAILERS_MAX = 16

SMALL_CHUNKS_MAX = 1024
CHUNK_BYTES_MEAN_MIN = KIB
"""The minimum average chunk size, which applies after the first SMALL_CHUNKS_MAX chunks. S3 requires 8 KiB for every
chunk but the last, but some clients send smaller chunks."""

PADDING_BYTES_MAX = 16
"""The maximum number of CR and LF bytes after the end of an aws-chunked body. Some clients send an extra line
ending."""

TRAILER_SIGNATURE = "x-amz-trailer-signature"

_INCOMPLETE = "The request body terminated unexpectedly"
_HEADER = re.compile(rb"[ \t]*([0-9a-fA-F]{1,16})[ \t]*(?:;[ \t]*chunk-signature[ \t]*=[ \t]*([!-:<-~]{1,256})[ \t]*)?")
_USUAL_HEADER = rb"([0-9a-fA-F]{1,16})(?:;chunk-signature=([0-9a-f]{64}))?\r\n"
_USUAL_FRAMING = {"header": re.compile(_USUAL_HEADER), "data end": re.compile(rb"\r\n" + _USUAL_HEADER)}
"""What most clients send before a chunk's data, by the decoder's state. Anything else is read line by line."""

_NAME = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_VALUE = re.compile(rb"[\x20-\x7e\t]*")


class ChunkedDecoder:
    """Decodes and verifies one body. `trailers` are complete once `end` has returned.

    `size` is the value of x-amz-decoded-content-length, `announced` the names in x-amz-trailer. Both methods raise
    Refused: IncompleteBody, SignatureDoesNotMatch, MalformedTrailerError, InvalidChunkSizeError. The decoder cannot be
    used after an error.
    """

    def __init__(self, form: ChunkedPayload, size: int, announced: Sequence[str], key: ChunkSigningKey | None) -> None:
        assert form.signed == (key is not None), "a signing key must be given if and only if the chunks are signed"
        self.trailers: dict[str, str] = {}
        self._form = form
        self._size = size
        self._announced = frozenset(announced)
        self._key = key
        self._previous = "" if key is None else key.seed
        self._state: Literal["header", "data", "data end", "trailer", "done"] = "header"
        self._line = bytearray()
        self._received = 0
        self._chunks = 0
        self._chunk_bytes_left = 0
        self._signature = ""
        self._sha256 = new_sha256()
        self._trailer_bytes = 0
        self._trailer_signature: str | None = None
        self._padding = 0

    def feed(self, data: bytes) -> list[bytes]:
        """Decode the next bytes of the body, and return the payload that they contain.

        The result has at most one piece, because every piece adds overhead for the reader.
        """
        pieces: list[memoryview] = []
        view, position, stop = memoryview(data), 0, len(data)
        while position < stop:
            if left := self._chunk_bytes_left:
                pieces.append(piece := view[position : position + left])
                position += (taken := len(piece))
                self._received += taken
                self._chunk_bytes_left = left - taken
                if self._key is not None:
                    self._sha256.update(piece)
                if taken == left:
                    self._check_signature("PAYLOAD", self._signature, f"{EMPTY_SHA256}\n{self._sha256.hexdigest()}")
                    self._state = "data end"
                if taken == stop:
                    return [data]
            elif (
                not self._line
                and (pattern := _USUAL_FRAMING.get(self._state))
                and (usual := pattern.match(data, position))
            ):
                position = usual.end()
                self._begin_chunk(int(usual[1], 16), usual[2])
            elif self._state == "done":
                self._consume_padding(data[position:])
                break
            else:
                position = self._read_line(data, position)
        return [b"".join(pieces)] if pieces else []

    def end(self) -> None:
        """Check that the body is complete and its trailers are valid. Call this after feeding the last byte."""
        if self._state == "trailer" and not self._line:
            self._finish_trailers()
        if self._state != "done":
            raise Refused("IncompleteBody", _INCOMPLETE)

    # ---- chunks

    def _begin_chunk(self, size: int, provided: bytes | None) -> None:
        if (provided is not None) != self._form.signed:
            raise _incomplete_body_error("an aws-chunked chunk header is invalid")
        self._signature = "" if provided is None else provided.decode()
        if size > self._size - self._received or (not size and self._received < self._size):
            raise Refused(
                "IncompleteBody",
                "You did not provide the number of bytes specified by the x-amz-decoded-content-length HTTP header",
                detail={"NumberBytesExpected": str(self._size), "NumberBytesProvided": str(self._received + size)},
            )
        self._sha256 = new_sha256()
        if not size:
            self._check_signature("PAYLOAD", self._signature, f"{EMPTY_SHA256}\n{EMPTY_SHA256}")
            self._state = "trailer"
            return
        self._chunk_bytes_left, self._state = size, "data"
        self._chunks += 1
        if self._chunks - SMALL_CHUNKS_MAX > self._received // CHUNK_BYTES_MEAN_MIN:
            raise Refused(
                "InvalidChunkSizeError",
                f"The first {self._chunks} chunks total only {self._received} bytes; "
                "only the last chunk is allowed to have a size less than 8192 bytes",
                limit={"chunk_bytes_mean_min": CHUNK_BYTES_MEAN_MIN},
            )

    def _check_signature(self, kind: str, provided: str, digests: str) -> None:
        if (key := self._key) is not None:
            to_sign = f"AWS4-HMAC-SHA256-{kind}\n{key.timestamp}\n{key.scope}\n{self._previous}\n{digests}"
            if not signatures_equal(provided, compute_signature(key.key, to_sign)):
                raise signature_mismatch_error(key.access_key, provided, to_sign)
            self._previous = provided

    # ---- lines

    def _read_line(self, data: bytes, position: int) -> int:
        """Consume bytes up to and including the next line feed, and return the position after them."""
        found = data.find(b"\n", position)
        stop = len(data) if found < 0 else found + 1
        self._line += data[position:stop]
        if self._state == "trailer":
            self._trailer_bytes += stop - position
            if self._trailer_bytes > TRAILER_BYTES_MAX:
                raise _malformed_trailer_error(f"the trailers are larger than {TRAILER_BYTES_MAX} bytes")
        elif len(self._line) > (2 if self._state == "data end" else LINE_BYTES_MAX):
            raise _incomplete_body_error("a line is too long, or a chunk is longer than its header states")
        if found >= 0:
            self._process_line()
        return stop

    def _process_line(self) -> None:
        if not self._line.endswith(b"\r\n"):
            if self._state == "trailer":
                return  # some clients send a line feed before the CRLF
            raise _incomplete_body_error("a line of the aws-chunked framing does not end in CRLF")
        line = bytes(self._line[:-2])
        self._line.clear()
        match self._state:
            case "header":
                if (header := _HEADER.fullmatch(line)) is None:
                    raise _incomplete_body_error("an aws-chunked chunk header is invalid")
                self._begin_chunk(int(header[1], 16), header[2])
            case "data end":
                self._state = "header"
            case _ if line:
                for part in filter(None, line.split(b"\n")):
                    self._add_trailer(part)
            case _:
                self._finish_trailers()

    def _add_trailer(self, line: bytes) -> None:
        raw_name, colon, raw_value = line.partition(b":")
        raw_name, raw_value = raw_name.strip(b" \t"), raw_value.strip(b" \t")
        if not colon or not _NAME.fullmatch(raw_name) or not _VALUE.fullmatch(raw_value):
            raise _malformed_trailer_error("a trailer line is not in the format NAME:VALUE")
        name, value = raw_name.decode().lower(), raw_value.decode()
        if not self._form.trailer or self._trailer_signature is not None:
            raise _malformed_trailer_error("a trailer was not announced, or follows the trailer signature")
        if self._form.signed and name == TRAILER_SIGNATURE:
            self._trailer_signature = value
            return
        if name in self.trailers or len(self.trailers) == TRAILERS_MAX:
            raise _malformed_trailer_error(
                f"the trailer {name[:80]} is repeated, or there are more than {TRAILERS_MAX} trailers"
            )
        self.trailers[name] = value

    def _finish_trailers(self) -> None:
        if self.trailers.keys() != self._announced:
            raise _malformed_trailer_error("the trailers do not match the names in the x-amz-trailer header")
        if self._key is not None and self._form.trailer:
            if self._trailer_signature is None:
                raise _incomplete_body_error(f"{TRAILER_SIGNATURE} is missing")
            lines = "".join(f"{name}:{value}\n" for name, value in self.trailers.items()) or "\n"
            digest = hashlib.sha256(lines.encode()).hexdigest()
            self._check_signature("TRAILER", self._trailer_signature, digest)
        self._state = "done"

    def _consume_padding(self, data: bytes) -> None:
        self._padding += len(data)
        if data.strip(b"\r\n") or self._padding > PADDING_BYTES_MAX:
            raise Refused("IncompleteBody", "There are bytes after the end of the request body")


def _incomplete_body_error(why: str) -> Refused:
    return Refused("IncompleteBody", f"{_INCOMPLETE}: {why}")


def _malformed_trailer_error(why: str) -> Refused:
    return Refused(
        "MalformedTrailerError",
        "The request contained trailing data that was not well-formed or did not conform to our published schema: "
        f"{why}.",
    )
