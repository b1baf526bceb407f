"""Frames of the node-to-node protocol: an encoder and a parser that do no I/O.

A frame is a u32 length of what follows, a fixed header, and a body that is opaque here (msgpack of the method's own
structs). All integers are big-endian:

    length u32 | version u8 | kind u8 | method u16 | request id u32 | remaining ms u32
               | trace 8 bytes | space u32 | body

A length is checked before memory is allocated for it. A malformed frame closes the connection (`FrameError`), because
nothing after it can be trusted. A deadline is sent as the remaining milliseconds, so clocks need not agree.
"""

import struct
from collections.abc import Buffer
from enum import IntEnum
from typing import NamedTuple

import msgspec

from cluster.errors import UNDECODABLE, TrilithError, WireError, error_from_wire

PROTOCOL_VERSION = 1
"""The protocol version in every frame. A HELLO frame states the range of versions that a node supports."""

HELLO_BYTES_MAX = 4096
"""The maximum body size of a HELLO and of any earlier frame. It is small because the peer is not authenticated yet."""

REMAINING_MS_MAX = 0xFFFF_FFFF
"""The value of a frame's remaining time that means "no deadline"."""

_LENGTH = struct.Struct(">I")
_HEADER = struct.Struct(">IBBHII8sI")
_AFTER_LENGTH = _HEADER.size - _LENGTH.size

HEADER_BYTES = _HEADER.size
"""The size of a frame before its body: the length field plus the header."""

NO_TRACE = bytes(8)


class Kind(IntEnum):
    """Type of a frame."""

    REQUEST = 1
    ONE_WAY = 2
    RESPONSE = 3
    ERROR = 4
    CANCEL = 5
    HELLO = 6
    DATA = 7
    """Raw bytes of a bulk transfer. The body bypasses the parser, and is read directly into the receiver's buffer."""


_KINDS = tuple(Kind)


class FrameError(Exception):
    """The peer violated the protocol, so the connection must be closed."""


class Frame(msgspec.Struct, frozen=True, gc=False):
    """One decoded frame. `trace` is the 8-byte trace id, or all zeros if there is none."""

    kind: int
    method: int
    request_id: int
    remaining_ms: int
    trace: bytes
    space: int
    body: bytes


class Header(NamedTuple):
    """A frame without its body; `body_bytes` is the checked length of the body."""

    kind: int
    method: int
    request_id: int
    remaining_ms: int
    trace: bytes
    space: int
    body_bytes: int


def encode(
    kind: int,
    method: int = 0,
    request_id: int = 0,
    body: bytes = b"",
    *,
    remaining_ms: int = 0,
    trace: bytes = NO_TRACE,
    space: int = 0,
) -> bytes:
    """Encode a complete frame: header and body."""
    size = _AFTER_LENGTH + len(body)
    return _HEADER.pack(size, PROTOCOL_VERSION, kind, method, request_id, remaining_ms, trace, space) + body


def encode_header(kind: int, method: int, request_id: int, body_bytes: int) -> bytes:
    """Encode only a frame's header, so that the body can be sent separately without being copied."""
    size = _AFTER_LENGTH + body_bytes
    return _HEADER.pack(size, PROTOCOL_VERSION, kind, method, request_id, 0, NO_TRACE, 0)


def decode_header(data: Buffer, body_bytes_max: int) -> Header:
    """Decode and validate the first `HEADER_BYTES` of a frame. Raises FrameError if they are invalid.

    A DATA frame may have any length, because nothing is allocated for it.
    """
    size, version, kind, method, request_id, remaining_ms, trace, space = _HEADER.unpack_from(data)
    if version != PROTOCOL_VERSION:
        raise FrameError(f"received a frame of protocol version {version}; this node supports {PROTOCOL_VERSION}")
    if kind not in _KINDS:
        raise FrameError(f"received a frame of unknown kind {kind}")
    body_bytes = size - _AFTER_LENGTH
    if body_bytes < 0 or (body_bytes > body_bytes_max and kind != Kind.DATA):
        raise FrameError(
            f"received a frame of {size} bytes; the allowed size is {_AFTER_LENGTH} to {_AFTER_LENGTH + body_bytes_max}"
        )
    return Header(kind, method, request_id, remaining_ms, trace, space, body_bytes)


class FrameParser:
    """Splits a byte stream into frames. After a FrameError it must not be used again."""

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self._partial = bytearray()
        self._needed = 0

    def feed(self, data: Buffer) -> list[Frame]:
        """Consume received bytes, and return all frames that are now complete. Leftover bytes are copied from `data`.

        Raises FrameError at the first bad frame; complete frames before it are dropped with it.
        """
        view = memoryview(data)
        if self._partial:
            self._partial += view
            if len(self._partial) < self._needed:
                return []
            view, self._partial = memoryview(self._partial), bytearray()
        return self._parse(view)

    def _parse(self, view: memoryview) -> list[Frame]:
        frames: list[Frame] = []
        start, end = 0, len(view)
        longest = self.body_bytes_max + _AFTER_LENGTH
        unpack, header_bytes = _HEADER.unpack_from, HEADER_BYTES
        while end - start >= header_bytes:
            size, version, kind, method, request_id, remaining_ms, trace, space = unpack(view, start)
            if version != PROTOCOL_VERSION or not 1 <= kind <= 6 or not _AFTER_LENGTH <= size <= longest:
                # Raises a FrameError with the specific reason.
                decode_header(view[start : start + header_bytes], self.body_bytes_max)
                raise FrameError("received raw data on a connection that carries only RPC frames")
            stop = start + 4 + size
            if stop > end:
                break
            body = view[start + header_bytes : stop].tobytes()
            frames.append(Frame(kind, method, request_id, remaining_ms, trace, space, body))
            start = stop
        if start < end:
            self._buffer_partial_frame(view[start:])
        return frames

    def _buffer_partial_frame(self, rest: memoryview) -> None:
        self._partial += rest
        self._needed = HEADER_BYTES
        if len(rest) >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(rest)
            if not _AFTER_LENGTH <= size <= self.body_bytes_max + _AFTER_LENGTH:
                raise FrameError(
                    f"received a frame of {size} bytes; at most {self.body_bytes_max + _AFTER_LENGTH} are allowed"
                )
            if len(rest) >= HEADER_BYTES:
                self._needed = size + _LENGTH.size


def trace_id_to_bytes(trace_id: str) -> bytes:
    """Convert a trace id (16 hex digits, or empty) to the 8 bytes of a frame. Raises ValueError for other text."""
    if not trace_id:
        return NO_TRACE
    trace = bytes.fromhex(trace_id)
    if len(trace) != len(NO_TRACE):
        raise ValueError(f"trace id {trace_id!r} is not 16 hex digits")
    return trace


def trace_id_from_bytes(trace: bytes) -> str:
    """Convert a frame's trace bytes to a trace id of 16 hex digits, or to the empty string if there is none."""
    return trace.hex() if trace != NO_TRACE else ""


def remaining_ms(remaining_s: float) -> int:
    """Convert a remaining time to a frame's milliseconds, rounded up. The result is 0 only if no time remains."""
    if remaining_s <= 0:
        return 0
    if remaining_s >= REMAINING_MS_MAX / 1000:
        return REMAINING_MS_MAX
    return int(remaining_s * 1000) + 1


def deadline_from_remaining_ms(ms: int, now: float) -> float:
    """Return the absolute deadline of a frame that was received at `now` with `ms` milliseconds remaining."""
    return now + ms / 1000 if ms != REMAINING_MS_MAX else float("inf")


_error_encoder = msgspec.msgpack.Encoder()
_error_decoder = msgspec.msgpack.Decoder(WireError)


def encode_error(error: TrilithError) -> bytes:
    """Encode the body of an ERROR frame."""
    return _error_encoder.encode(error.to_wire())


def decode_error(body: bytes) -> TrilithError:
    """Decode the body of an ERROR frame. Raises FrameError if it is malformed."""
    try:
        return error_from_wire(_error_decoder.decode(body))
    except UNDECODABLE as error:
        raise FrameError(f"error frame cannot be decoded: {error}") from error
