"""Verifies frequently read blocks by fingerprints (non-cryptographic checksums), which is ten times as fast as
verifying their cryptographic hashes.

Once a block has matched the hash list of its chunk, its bytes get a fingerprint: their 128-bit XXH3, with a random
seed. A later read with the same fingerprint has therefore returned the same block. Fingerprints are kept only in
memory, for the most recently used chunks. A block with no fingerprint, or a different one, is verified by its hash.

A writer computes the fingerprints of a large chunk just before its hashes. A daemon on the same host that finds the
same fingerprints in the shared memory afterwards has the bytes that were hashed, and need not hash them again. The
writer keeps the fingerprints for the first read.

An encrypted chunk must also resist forgery by whoever can write to a drive, which XXH3 does not promise. Its
fingerprints are GMAC tags under a random key (NIST SP 800-38D), which are three times as fast as the hashes. The tags
never leave the process, so GHASH acts as a universal hash, and the constant nonce reveals nothing.
"""

import hmac
import secrets
from collections import OrderedDict
from collections.abc import Buffer, Callable
from functools import cache, partial

from xxhash import xxh3_128_digest
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from chunkd.protocol.chunk_format import block_count, compute_id_and_hashes, first_corrupt_block
from chunkd.protocol.messages import CALL_BYTES_MAX
from cluster.limits import BLOCK_BYTES, MIB
from cluster.memory import memory_budget

MEMORY_BYTES_MAX = 16 * MIB
"""Memory limit for the cached XXH3 fingerprints of verified blocks. It covers 56 GiB of full-size chunks, or 55,000
small chunks."""

FINGERPRINT_BYTES = 16

_UNKNOWN = bytes(FINGERPRINT_BYTES)
_ENTRY_BYTES = 280
"""Estimated memory overhead of one chunk's entry in the fingerprint cache, excluding the fingerprints themselves."""

SEED = secrets.randbits(64)


def fingerprints_of(data: Buffer, seed: int = SEED) -> bytes:
    """Return the concatenated fingerprints (fast XXH3 checksums) of the blocks in `data`."""
    view = memoryview(data)
    if 0 < len(view) <= BLOCK_BYTES:
        return xxh3_128_digest(view, seed)
    return b"".join([xxh3_128_digest(view[at : at + BLOCK_BYTES], seed) for at in range(0, len(view), BLOCK_BYTES)])


def hash_and_fingerprint(data: Buffer) -> tuple[bytes, bytes, bytes]:
    """Return the id, the hash list and the fingerprints of a new chunk. A small chunk gets no fingerprints."""
    # The fingerprints come first, so that they do not match a block that has changed since it was hashed.
    fingerprints = fingerprints_of(data) if len(memoryview(data)) > CALL_BYTES_MAX else b""
    return *compute_id_and_hashes(data), fingerprints


def _unforgeable_fingerprints_of(view: memoryview) -> bytes:
    return b"".join(map(_gmac(), [view[at : at + BLOCK_BYTES] for at in range(0, len(view), BLOCK_BYTES)]))


@cache
def _gmac() -> Callable[[memoryview], bytes]:
    return partial(AESGCM(secrets.token_bytes(32)).encrypt, bytes(12), b"")


class Fingerprints:
    """An LRU cache of the fingerprints (fast checksums) of verified blocks, keyed by chunk id."""

    def __init__(self, bytes_max: int = MEMORY_BYTES_MAX) -> None:
        self._bytes_max = memory_budget.bytes_for_budget_share(1 / 32, bytes_max)
        self._chunks: OrderedDict[bytes, bytearray] = OrderedDict()
        self._bytes = 0

    def first_corrupt_block(
        self, chunk_id: bytes, length: int, blocks: memoryview, hashes: bytes, first: int, *, is_encrypted: bool
    ) -> int | None:
        """Verify blocks like `chunk_format.first_corrupt_block`, but by their fingerprints if these are known, and
        remember the fingerprints of intact blocks. `length` is the chunk's size."""
        found = _unforgeable_fingerprints_of(blocks) if is_encrypted else fingerprints_of(blocks)
        if hmac.compare_digest(found, self.get(chunk_id, first, first + len(found) // FINGERPRINT_BYTES)):
            return None
        if (wrong := first_corrupt_block(blocks, hashes, first)) is None:
            self.add(chunk_id, length, first, found)
        return wrong

    def add(self, chunk_id: bytes, length: int, first: int, fingerprints: bytes) -> None:
        """Store the fingerprints (fast checksums) of blocks that are known to match their hashes, starting at
        block `first`. `length` is the chunk's size."""
        known = self._chunks.get(chunk_id)
        if known is None:
            known = self._chunks[chunk_id] = bytearray(block_count(length) * FINGERPRINT_BYTES)
            self._bytes += _ENTRY_BYTES + len(known)
        known[first * FINGERPRINT_BYTES : first * FINGERPRINT_BYTES + len(fingerprints)] = fingerprints
        while self._bytes > self._bytes_max:
            self._bytes -= _ENTRY_BYTES + len(self._chunks.popitem(last=False)[1])

    def get(self, chunk_id: bytes, first: int, stop: int) -> bytes:
        """Return the fingerprints (fast checksums) of the blocks [first, stop), or empty bytes if any of these blocks
        has none."""
        known = self._chunks.get(chunk_id)
        if known is None:
            return b""
        self._chunks.move_to_end(chunk_id)
        found = bytes(known[first * FINGERPRINT_BYTES : stop * FINGERPRINT_BYTES])
        return b"" if _UNKNOWN in found else found
