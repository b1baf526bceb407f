"""The checksum of one row, and the row's share in the set hash of all rows. Pure.

Both are part of the format on disk (`metaraft.rows.schema`).
"""

import struct

import blake3
from awscrt.checksums import crc32c

from cluster.errors import Corrupt

SET_HASH_MODULUS = 1 << 128

_pack_crc = struct.Struct("<I").pack
_pack_length = struct.Struct("<H").pack
_blake3 = blake3.blake3

RESIDUE = 0x48674BC7
"""CRC32C of anything followed by its own little-endian CRC32C."""


def seal(key: bytes, value: bytes) -> bytes:
    """The value as it is stored: followed by its checksum."""
    return value + _pack_crc(crc32c(key + value))


def seal_and_hash(key: bytes, value: bytes) -> tuple[bytes, int]:
    """The results of `seal` and `row_hash` in one call."""
    checksum = _pack_crc(crc32c(row := key + value))
    return value + checksum, int.from_bytes(_blake3(row + checksum + _pack_length(len(key))).digest(16), "little")


def unseal(key: bytes, stored: bytes) -> bytes:
    """The value without its checksum. Raises Corrupt (RowRot) if that is wrong."""
    if crc32c(key + stored) != RESIDUE:
        raise rotten(key)
    return stored[:-4]


def rotten(key: bytes) -> Corrupt:
    """The error for a row whose checksum is wrong."""
    return Corrupt("RowRot", f"the row {key.hex()} is not what its checksum says")


def row_hash(key: bytes, stored: bytes) -> int:
    """A row's summand in the set hash."""
    return int.from_bytes(_blake3(key + stored + _pack_length(len(key))).digest(16), "little")
