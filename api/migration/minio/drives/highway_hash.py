"""HighwayHash-256, the hash that MinIO stores before each shard of a block. Does no I/O.

This implementation hashes only a few MB/s, so it is used only if the ETag, the cipher and the parity cannot verify the
data. Source: Alakuijala, Cox and Wassenberg, 'Fast keyed hash/pseudo-random function using SIMD multiply and permute'.
"""

import struct
from collections.abc import Sequence
from operator import itemgetter

HASH_BYTES = 32

_LANES = struct.Struct("<4Q")
_KEY = _LANES.unpack(bytes.fromhex("4be734fa8e238acd263e83e6bb968552040f935da39f441497e09d1322de36a0"))
"""The fixed HighwayHash key that MinIO uses on all drives."""

_START_0 = (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3)
_START_1 = (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377)
_ZIPPER = itemgetter(*(half + at for half in (0, 16) for at in (3, 12, 2, 5, 14, 1, 15, 0, 11, 4, 10, 13, 9, 6, 8, 7)))
_MASK_32, _MASK_64 = 2**32 - 1, 2**64 - 1


def highway_hash(data: bytes) -> bytes:
    """Return the 256-bit HighwayHash of a shard, with MinIO's key."""
    mul0, mul1 = [*_START_0], [*_START_1]
    v0 = [start ^ key for start, key in zip(_START_0, _KEY, strict=True)]
    v1 = [start ^ _swap_halves(key) for start, key in zip(_START_1, _KEY, strict=True)]

    def update(packet: Sequence[int]) -> None:
        for i in range(4):
            v1[i] = one = (v1[i] + mul0[i] + packet[i]) & _MASK_64
            mul0[i] ^= (one & _MASK_32) * (v0[i] >> 32)
            v0[i] = zero = (v0[i] + mul1[i]) & _MASK_64
            mul1[i] ^= (zero & _MASK_32) * (one >> 32)
        for target, source in ((v0, v1), (v1, v0)):
            for i, lane in enumerate(_LANES.unpack(bytes(_ZIPPER(_LANES.pack(*source))))):
                target[i] = (target[i] + lane) & _MASK_64

    left = len(data) % 32
    for packet in _LANES.iter_unpack(data[: len(data) - left]):
        update(packet)
    if left:
        v0[:] = [(lane + (left << 32) + left) & _MASK_64 for lane in v0]
        v1[:] = [_rotate_left_32(lane >> 32, left) << 32 | _rotate_left_32(lane & _MASK_32, left) for lane in v1]
        update(_LANES.unpack(_pad_last_packet(data[-left:])))
    for _ in range(10):
        update([_swap_halves(v0[i]) for i in (2, 3, 0, 1)])
    digest = b""
    for i in (0, 2):
        low, high = ((v[i] + mul[i]) & _MASK_64 | (v[i + 1] + mul[i + 1]) << 64 for v, mul in ((v0, mul0), (v1, mul1)))
        high %= 2**126
        digest += ((low ^ high << 1 ^ high << 2) % 2**128).to_bytes(16, "little")
    return digest


def _pad_last_packet(rest: bytes) -> bytes:
    words, odd = rest[: len(rest) & ~3], rest[len(rest) & ~3 :]
    if len(rest) >= 16:
        return words.ljust(28, b"\0") + rest[-4:]
    return (words.ljust(16, b"\0") + (odd and bytes([odd[0], odd[len(odd) // 2], odd[-1]]))).ljust(32, b"\0")


def _swap_halves(lane: int) -> int:
    return lane >> 32 | (lane & _MASK_32) << 32


def _rotate_left_32(half: int, bits: int) -> int:
    return (half << bits | half >> 32 - bits) & _MASK_32
