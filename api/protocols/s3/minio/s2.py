"""Decompresses S2 streams, which MinIO's SDK for Go uses for archives, and Snappy streams, which S2 extends. Does no
I/O.

Sources: Snappy's framing_format.txt and format_description.txt; 'Format Extensions' in the README of S2.
"""

from collections.abc import Iterator

from awscrt.checksums import crc32c

from cluster.limits import MIB

MAGIC = (b"\xff\x06\x00\x00S2sTwO", b"\xff\x06\x00\x00sNaPpY")

_BLOCK_BYTES_MAX = 4 * MIB
_COMPRESSED, _STORED, _FIRST_SKIPPABLE = 0x00, 0x01, 0x80
_STEP_BYTES = 2048

_LONG_REPEATS = {9: (1, 8), 10: (2, 260), 11: (3, 65540)}
"""Maps the length field in the tag of an S2 repeat to the number of extra length bytes and the base value to add to
them."""


def decompress(data: memoryview) -> Iterator[bytes]:
    """Yield the decompressed data in pieces, which may be empty. Each piece needs little CPU time, so the caller can
    yield to other tasks in between.

    Raises ValueError or IndexError if the stream is corrupt.
    """
    while data:
        kind, size = data[0], _read_little_endian(data, 1, 3)
        if 4 + size > len(data) or _STORED < kind < _FIRST_SKIPPABLE:
            raise ValueError("an S2 frame is truncated or has an unknown type")
        frame, data, block = data[4 : 4 + size], data[4 + size :], bytearray()
        if kind == _COMPRESSED:
            yield from _decompress_block(frame[4:], block)
        elif kind == _STORED:
            block += frame[4:]
        crc = crc32c(block)
        if kind <= _STORED and _read_little_endian(frame, 0, 4) != ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF:
            raise ValueError("an S2 block does not match its checksum")
        yield bytes(block)


def _decompress_block(data: memoryview, block: bytearray) -> Iterator[bytes]:
    """Decompress one block into the empty buffer `block`. Yields b"" after each step, so that the caller can pause."""
    at = next((count for count in range(1, 5) if data[count - 1] < 0x80), 0)
    size = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(data[:at]))
    if not at or size > _BLOCK_BYTES_MAX:
        raise ValueError("an S2 block is too large")
    offset, pause_at = 0, _STEP_BYTES
    while at < len(data):
        kind, upper = data[at] & 3, data[at] >> 2
        if kind == 0:
            count = max(0, upper - 59)
            start = at + 1 + count
            at = start + 1 + (_read_little_endian(data, at + 1, count) if count else upper)
            block += data[start:at]
        else:
            at, offset, length = _parse_copy_element(data, at, offset)
            if not 0 < offset <= len(block) <= size - length:
                raise ValueError("an S2 back-reference points outside its block")
            start = len(block) - offset
            block += (block[start : start + length] * -(-length // offset))[:length]
        if at >= pause_at:
            pause_at = at + _STEP_BYTES
            yield b""
    if at != len(data) or len(block) != size:
        raise ValueError("an S2 block does not have its declared size")


def _parse_copy_element(data: memoryview, at: int, last_offset: int) -> tuple[int, int, int]:
    """Parse the copy element (back-reference) at the position `at`. Return the position after it, its offset and its
    length."""
    kind, upper = data[at] & 3, data[at] >> 2
    if kind > 1:
        count = 2 if kind == 2 else 4
        return at + 1 + count, _read_little_endian(data, at + 1, count), upper + 1
    offset, length = upper >> 3 << 8 | data[at + 1], (upper & 7) + 4
    if offset or length not in _LONG_REPEATS:
        return at + 2, offset or last_offset, length
    count, least = _LONG_REPEATS[length]
    return at + 2 + count, last_offset, least + _read_little_endian(data, at + 2, count)


def _read_little_endian(data: memoryview, at: int, count: int) -> int:
    return int.from_bytes(data[at : at + count], "little")
