"""Verifies blocks that are read again and again, ten times as fast as by their hashes.

When a block has matched the hash list of its chunk, the same bytes get a fingerprint: their XXH3 of 128 bits, with a
random seed. A later read that has this fingerprint is therefore that block. Fingerprints are only in memory, for the
chunks that were used last. A block without one, or with a different one, is verified by its hash.
"""

import os
import secrets
from collections import OrderedDict

from xxhash import xxh3_128_digest

from api.edge.cache.store import Chunk
from api.http.messages import Buffer
from chunkd.protocol.chunk_format import DATA_OFFSET, block_count
from cluster.disk import Disk
from cluster.limits import BLOCK_BYTES, MIB

MEMORY_BYTES_MAX = 16 * MIB
"""Enough for 56 GiB in whole chunks, or for 55,000 small chunks."""

_BYTES = 16
_UNKNOWN = bytes(_BYTES)
_ENTRY_BYTES = 280
"""Memory of a chunk's entry without its fingerprints (estimated)."""

_SEED = secrets.randbits(64)
_DISK = Disk()


def fingerprints_of(data: Buffer) -> bytes:
    """The fingerprints of consecutive blocks."""
    view = memoryview(data)
    return b"".join([xxh3_128_digest(view[at : at + BLOCK_BYTES], _SEED) for at in range(0, len(view), BLOCK_BYTES)])


class Fingerprints:
    """The fingerprints of verified blocks, by chunk."""

    def __init__(self) -> None:
        self._chunks: OrderedDict[bytes, bytearray] = OrderedDict()
        self._bytes = 0

    def add(self, chunk: Chunk, first: int, verified: Buffer) -> None:
        """Remember the blocks from `first` on, which have just matched their hashes."""
        known = self._chunks.get(chunk.chunk_id)
        if known is None:
            known = self._chunks[chunk.chunk_id] = bytearray(block_count(chunk.length) * _BYTES)
            self._bytes += _ENTRY_BYTES + len(known)
        found = fingerprints_of(verified)
        known[first * _BYTES : first * _BYTES + len(found)] = found
        while self._bytes > MEMORY_BYTES_MAX:
            self._bytes -= _ENTRY_BYTES + len(self._chunks.popitem(last=False)[1])

    def has(self, chunk: Chunk, block: int) -> bool:
        """Whether a block has a fingerprint."""
        known = self._chunks.get(chunk.chunk_id)
        return known is not None and not known.startswith(_UNKNOWN, block * _BYTES)

    def read_nowait(self, chunk: Chunk, first: int, into: memoryview) -> bool:
        """Fill a buffer with the blocks from `first` on, which must have a fingerprint.

        Returns whether the page cache had them all, and they match their fingerprints.
        """
        try:
            file = os.open(chunk.path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                count = _DISK.read_nowait(file, into, DATA_OFFSET + first * BLOCK_BYTES)
            finally:
                os.close(file)
        except OSError:
            return False
        self._chunks.move_to_end(chunk.chunk_id)
        return count == len(into) and self._chunks[chunk.chunk_id].startswith(fingerprints_of(into), first * _BYTES)
