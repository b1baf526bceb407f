"""Verifies blocks that are read again and again, ten times as fast as by their hashes.

When a block has matched the hash list of its chunk, the same bytes get a fingerprint: their XXH3 of 128 bits, with a
random seed. A later read that has this fingerprint is therefore that block. Fingerprints are only in memory, for the
chunks that were used last. A block without one, or with a different one, is verified by its hash.
"""

import secrets
from collections import OrderedDict
from collections.abc import Buffer

from xxhash import xxh3_128_digest

from chunkd.protocol.chunk_format import block_count
from cluster.limits import BLOCK_BYTES, MIB
from cluster.memory import memory_budget

MEMORY_BYTES_MAX = 16 * MIB
"""Enough for 56 GiB in whole chunks, or for 55,000 small chunks."""

FINGERPRINT_BYTES = 16

_UNKNOWN = bytes(FINGERPRINT_BYTES)
_ENTRY_BYTES = 280
"""Memory of a chunk's entry without its fingerprints (estimated)."""

_SEED = secrets.randbits(64)


def fingerprints_of(data: Buffer) -> bytes:
    """The fingerprints of consecutive blocks."""
    view = memoryview(data)
    return b"".join([xxh3_128_digest(view[at : at + BLOCK_BYTES], _SEED) for at in range(0, len(view), BLOCK_BYTES)])


class Fingerprints:
    """The fingerprints of verified blocks, by chunk."""

    def __init__(self, bytes_max: int = MEMORY_BYTES_MAX) -> None:
        self._bytes_max = memory_budget.size(1 / 32, bytes_max)
        self._chunks: OrderedDict[bytes, bytearray] = OrderedDict()
        self._bytes = 0

    def add(self, chunk_id: bytes, length: int, first: int, fingerprints: bytes) -> None:
        """Remember the blocks from `first` on, which have just been verified. `length` is the chunk's size."""
        known = self._chunks.get(chunk_id)
        if known is None:
            known = self._chunks[chunk_id] = bytearray(block_count(length) * FINGERPRINT_BYTES)
            self._bytes += _ENTRY_BYTES + len(known)
        known[first * FINGERPRINT_BYTES : first * FINGERPRINT_BYTES + len(fingerprints)] = fingerprints
        while self._bytes > self._bytes_max:
            self._bytes -= _ENTRY_BYTES + len(self._chunks.popitem(last=False)[1])

    def get(self, chunk_id: bytes, first: int, stop: int) -> bytes:
        """The fingerprints of the blocks [first, stop), or nothing unless all have one."""
        known = self._chunks.get(chunk_id)
        if known is None:
            return b""
        self._chunks.move_to_end(chunk_id)
        found = bytes(known[first * FINGERPRINT_BYTES : stop * FINGERPRINT_BYTES])
        return b"" if _UNKNOWN in found else found
