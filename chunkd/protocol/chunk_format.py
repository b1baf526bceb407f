"""Computes chunk ids, and encodes and decodes the header of chunk files. Does no I/O.

A chunk has 1 byte to 8 MiB, in blocks of 64 KiB (the last may be shorter). The hash list is the BLAKE3 of each block,
32 bytes each, in order. The chunk's id is the BLAKE3, with a key derivation context of our own, of its length (u64,
little endian) and its hash list. So the list is verified against the id, and each block against the list: verifying a
range reads only its blocks.

A chunk file is a header of `DATA_OFFSET` bytes, then the data. The header is `magic, format u16, zero u16, block bytes
u32, length u64` (little endian), the hash list, and the CRC32C of all preceding bytes. Zeros pad the header up to the
data. Source of the hash: the BLAKE3 paper, sections 2.3 (derive_key) and 6.2.
"""

import struct
from collections.abc import Buffer

from awscrt.checksums import crc32c
from blake3 import blake3

from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB

CONTEXT = "trilith 2026 chunk v1"
"""The BLAKE3 key derivation context of chunk ids. Any change to what a chunk id means requires a new context."""

HASH_BYTES = 32
ID_BYTES = 32

MAGIC = b"TRICHUNK"
FORMAT = 1

DATA_OFFSET = 8192
"""Offset of the data in a chunk file. It is page-aligned, and leaves space for the longest hash list (4 KiB)."""

_FIXED = struct.Struct("<8sHHIQ")
_CRC = struct.Struct("<I")


def block_count(length: int) -> int:
    """Return the number of blocks in a chunk of `length` bytes."""
    return -(-length // BLOCK_BYTES)


def hash_block(data: Buffer) -> bytes:
    """Return the BLAKE3 hash of one block."""
    return blake3(data).digest()


def hash_blocks(data: Buffer) -> bytes:
    """Return the concatenated block hashes of a chunk's bytes, or of consecutive complete blocks."""
    view = memoryview(data)
    return b"".join([blake3(view[start : start + BLOCK_BYTES]).digest() for start in range(0, len(view), BLOCK_BYTES)])


def chunk_id(length: int, hashes: bytes) -> bytes:
    """Return the id of the chunk with this length and hash list."""
    hasher = blake3(length.to_bytes(8, "little"), derive_key_context=CONTEXT)
    return hasher.update(hashes).digest()


def compute_id_and_hashes(data: Buffer) -> tuple[bytes, bytes]:
    """Compute the id and the hash list of a chunk from its bytes."""
    view = memoryview(data)
    hashes = hash_blocks(view)
    return chunk_id(len(view), hashes), hashes


def chunk_mismatch_reason(name: bytes, length: int, hashes: bytes) -> str | None:
    """Check that a chunk id, a length and a hash list belong together. Return the reason if they do not, or None."""
    if len(name) != ID_BYTES:
        return f"a chunk id must be {ID_BYTES} bytes long, not {len(name)}"
    if not 1 <= length <= CHUNK_BYTES:
        return f"a chunk must be 1 to {CHUNK_BYTES} bytes long, not {length}"
    if len(hashes) != block_count(length) * HASH_BYTES:
        return (
            f"the hash list of a {length}-byte chunk must be {block_count(length) * HASH_BYTES} bytes long, "
            f"not {len(hashes)}"
        )
    if chunk_id(length, hashes) != name:
        return f"length {length} and the hash list do not belong to chunk {name.hex()}"
    return None


def first_corrupt_block(data: Buffer, hashes: bytes, first_block: int) -> int | None:
    """Return the index of the first block that does not match the hash list, or None if all match.

    `data` consists of complete blocks, starting at block `first_block`. Only the chunk's last block may be shorter.
    """
    view = memoryview(data)
    if hashes.startswith(hash_blocks(view), first_block * HASH_BYTES):
        return None
    for start in range(0, len(view), BLOCK_BYTES):
        number = first_block + start // BLOCK_BYTES
        if hash_block(view[start : start + BLOCK_BYTES]) != hashes[number * HASH_BYTES : (number + 1) * HASH_BYTES]:
            return number
    raise AssertionError("each block matches its hash, but the comparison of the entire hash list failed")


def covering_block_range(offset: int, length: int, chunk_length: int) -> tuple[int, int]:
    """Return the (start, stop) byte offsets of the complete blocks that cover a range of a chunk."""
    start = offset // BLOCK_BYTES * BLOCK_BYTES
    return start, min(block_count(offset + length) * BLOCK_BYTES, chunk_length)


def encode_header(length: int, hashes: bytes) -> bytes:
    """Return the header of a chunk file, padded to `DATA_OFFSET` bytes."""
    head = _FIXED.pack(MAGIC, FORMAT, 0, BLOCK_BYTES, length) + hashes
    return (head + _CRC.pack(crc32c(head))).ljust(DATA_OFFSET, b"\0")


def decode_header(data: bytes) -> tuple[int, bytes]:
    """Parse the first `DATA_OFFSET` bytes of a chunk file, and return (length, hash list).

    Raises Corrupt (BadHeader) if the header is malformed. Use `chunk_mismatch_reason` to check that the result matches
    a chunk id.
    """
    if len(data) != DATA_OFFSET:
        raise Corrupt("BadHeader", f"the chunk header is truncated: it has {len(data)} of {DATA_OFFSET} bytes")
    magic, form, zero, block_bytes, length = _FIXED.unpack_from(data)
    if (magic, form, zero, block_bytes) != (MAGIC, FORMAT, 0, BLOCK_BYTES):
        raise Corrupt("BadHeader", f"not a chunk file: magic {magic!r}, format {form}, block size {block_bytes}")
    if not 1 <= length <= CHUNK_BYTES:
        raise Corrupt("BadHeader", f"a chunk must be 1 to {CHUNK_BYTES} bytes long, but the header says {length}")
    end = _FIXED.size + block_count(length) * HASH_BYTES
    if _CRC.unpack_from(data, end)[0] != crc32c(data[:end]):
        raise Corrupt("BadHeader", "the checksum of the chunk header is wrong")
    return length, data[_FIXED.size : end]


PIECE_BYTES = MIB
"""How many bytes of a chunk are read, hashed and sent in one step. This size gives many blocks per thread switch, and
keeps few buffers in memory."""


def truncate_to_blocks(buffer: memoryview) -> memoryview:
    """Return the buffer, truncated to a multiple of the block size."""
    assert len(buffer) >= BLOCK_BYTES, "the buffer must hold at least one block"
    return buffer[: len(buffer) // BLOCK_BYTES * BLOCK_BYTES]
