"""Computes the checksum of a row, and the row's contribution to the set hash, which is a sum over all rows. Does no
I/O.

Both are part of the on-disk format (`metaraft.rows.schema`).
"""

import struct

import blake3
from awscrt.checksums import crc32c

from cluster.errors import Corrupt

SET_HASH_MODULUS = 1 << 128

_pack_crc = struct.Struct("<I").pack
_pack_length = struct.Struct("<H").pack
_blake3 = blake3.blake3

CRC32C_RESIDUE = 0x48674BC7
"""The CRC32C of any data followed by its own little-endian CRC32C. A row with a correct checksum always yields this
value."""


def append_checksum(key: bytes, value: bytes) -> bytes:
    """Return a row's value in its stored form, with the checksum of key and value appended."""
    return value + _pack_crc(crc32c(key + value))


def append_checksum_and_hash(key: bytes, value: bytes) -> tuple[bytes, int]:
    """Return a row's value with its checksum appended, and the row's hash. This is faster than `append_checksum`
    followed by `row_hash`."""
    checksum = _pack_crc(crc32c(row := key + value))
    return value + checksum, int.from_bytes(_blake3(row + checksum + _pack_length(len(key))).digest(16), "little")


def verify_and_strip_checksum(key: bytes, stored: bytes) -> bytes:
    """Verify the checksum of a stored row, and return the value without the checksum.

    Raises Corrupt (RowRot) if the checksum is wrong.
    """
    if crc32c(key + stored) != CRC32C_RESIDUE:
        raise row_checksum_error(key)
    return stored[:-4]


def row_checksum_error(key: bytes) -> Corrupt:
    """Return the Corrupt error for a row whose checksum is wrong."""
    return Corrupt("RowRot", f"the row {key.hex()} is not what its checksum says")


def row_hash(key: bytes, stored: bytes) -> int:
    """Return the hash of one row. The sum of these hashes over all rows is the set hash, which members compare."""
    return int.from_bytes(_blake3(key + stored + _pack_length(len(key))).digest(16), "little")
