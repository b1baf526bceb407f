"""The format of fragments: how a chunk is encoded as a stripe of k + m fragments. Does no I/O.

A fragment is a payload followed by a trailer. It is stored as an ordinary chunk with its own id, so a chunk daemon
knows nothing of stripes.

Let the chunk have L bytes, and let S be L / k, rounded up to a multiple of the block size. The payload of data fragment
j is the bytes from j * S to (j + 1) * S. Payloads are not padded, so the last ones may be shorter or empty. A parity
payload is as long as that of fragment 0, and `api.core.data.coding.reed_solomon` defines its bytes.

    trailer = the chunk's block hashes, 32 bytes each | the chunk's id | L, u64 little-endian
            | k | m | the fragment's index | the format number 1, a byte each | "TRIFRAGM"

The trailer makes the fragments of all stripes distinct, even those that contain only zeros. Decoded blocks are verified
against its hashes, and it lets a reader rebuild the chunk from k files without the metadata.
"""

import struct
from typing import NamedTuple

from api.core.data.coding.reed_solomon import compute_fragments
from chunkd.protocol import chunk_format
from chunkd.protocol.chunk_format import HASH_BYTES, block_count, hash_blocks
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from metaraft.protocol.model import ErasureCoded

MAGIC = b"TRIFRAGM"
FORMAT = 1

_TRAILER_FOOTER = struct.Struct("<32sQBBBB8s")


class Fragment(NamedTuple):
    """A fragment that is ready to store. Its bytes are `blocks` (the full blocks of the payload) followed by `tail`."""

    fragment_id: bytes
    hashes: bytes
    blocks: memoryview
    tail: bytes

    @property
    def size(self) -> int:
        """The length of the fragment."""
        return len(self.blocks) + len(self.tail)


class StripeLayout:
    """The sizes and offsets of the fragments of a chunk of `length` bytes.

    Byte `at` of the chunk is byte `at % slice_bytes` of data fragment `at // slice_bytes`.
    """

    def __init__(self, scheme: ErasureCoded, length: int) -> None:
        self.scheme = scheme
        self.length = length
        self.slice_bytes = -(-block_count(length) // scheme.k) * BLOCK_BYTES
        self.hashes_bytes = block_count(length) * HASH_BYTES

    def payload_bytes(self, index: int) -> int:
        """Return the length of a fragment's payload. The payloads of the last data fragments may be shorter or
        empty."""
        start = index * self.slice_bytes if index < self.scheme.k else 0
        return max(0, min(self.slice_bytes, self.length - start))

    def fragment_bytes(self, index: int) -> int:
        """Return the length of a fragment, including its trailer."""
        return self.payload_bytes(index) + self.hashes_bytes + _TRAILER_FOOTER.size

    def split_into_data_payloads(self, data: memoryview) -> dict[int, memoryview]:
        """Split the bytes of a chunk into the payloads of its data fragments, by fragment index."""
        return {index: data[index * self.slice_bytes :][: self.slice_bytes] for index in range(self.scheme.k)}

    def block_hashes_of(self, hashes: bytes, index: int) -> bytes:
        """Return the hashes of a data fragment's full blocks, taken from the block hashes of the chunk."""
        return self.entries_of_full_blocks(hashes, index, HASH_BYTES)

    def entries_of_full_blocks(self, entries: bytes, index: int, entry_bytes: int) -> bytes:
        """Return the entries for a fragment's full blocks, from an entry for each block of the chunk. The result is
        empty for a parity fragment."""
        first, count = index * self.slice_bytes // BLOCK_BYTES, self.payload_bytes(index) // BLOCK_BYTES
        return entries[first * entry_bytes :][: count * entry_bytes]

    @property
    def stripe_bytes(self) -> int:
        """The buffer size needed for all payloads of the stripe, if each payload starts at a multiple of
        `slice_bytes`."""
        return self.scheme.disks * self.slice_bytes


def stripe_buffer_bytes(scheme: ErasureCoded) -> int:
    """Return the buffer size that fits any stripe of a scheme, rounded up to a multiple of the huge page size."""
    return -(-StripeLayout(scheme, CHUNK_BYTES).stripe_bytes // (2 * MIB)) * 2 * MIB


def encode(scheme: ErasureCoded, data: memoryview, hashes: bytes, parity: memoryview) -> list[Fragment]:
    """Encode a chunk as k + m fragments. `hashes` are the chunk's block hashes.

    The fragments are views into `data` and into `parity`, which is overwritten. In both buffers, each fragment starts
    at a multiple of `slice_bytes`. Raises Unavailable (CoderBroken) if the ISA-L library is missing or faulty.
    """
    shape = StripeLayout(scheme, len(data))
    step = shape.slice_bytes
    known = shape.split_into_data_payloads(data)
    wanted = {scheme.k + row: parity[row * step :][: shape.payload_bytes(scheme.k)] for row in range(scheme.m)}
    compute_fragments(scheme.k, scheme.m, known, wanted)
    fragments = [
        _build_fragment(shape, hashes, index, one, shape.block_hashes_of(hashes, index)) for index, one in known.items()
    ]
    return fragments + [_build_fragment(shape, hashes, index, one) for index, one in wanted.items()]


def encode_fragment(scheme: ErasureCoded, data: memoryview, hashes: bytes, index: int) -> Fragment:
    """Encode only the fragment with this index. The result equals that entry of `encode`.

    Raises Unavailable (CoderBroken) if the ISA-L library is missing or faulty.
    """
    shape = StripeLayout(scheme, len(data))
    known = shape.split_into_data_payloads(data)
    if index in known:
        return _build_fragment(shape, hashes, index, known[index], shape.block_hashes_of(hashes, index))
    parity = memoryview(bytearray(shape.payload_bytes(index)))
    compute_fragments(scheme.k, scheme.m, known, {index: parity})
    return _build_fragment(shape, hashes, index, parity)


def matches_data_fragment_id(shape: StripeLayout, hashes: bytes, index: int, rest: bytes, fragment_id: bytes) -> bool:
    """Return whether `fragment_id` is the id of data fragment `index` of the chunk with these block hashes.

    `rest` is the part of the fragment's payload after its last full block.
    """
    if rest and not hashes.endswith(hash_blocks(rest)):
        return False
    own = shape.block_hashes_of(hashes, index) + hash_blocks(rest + _build_trailer(shape, hashes, index))
    return fragment_id == chunk_format.chunk_id(shape.fragment_bytes(index), own)


def _build_fragment(
    shape: StripeLayout, hashes: bytes, index: int, payload: memoryview, hashed: bytes | None = None
) -> Fragment:
    """Build a fragment from its payload. `hashed` contains the hashes of the payload's full blocks, if they are already
    known."""
    blocks = payload[: len(payload) // BLOCK_BYTES * BLOCK_BYTES]
    tail = bytes(payload[len(blocks) :]) + _build_trailer(shape, hashes, index)
    own = (hash_blocks(blocks) if hashed is None else hashed) + hash_blocks(tail)
    return Fragment(chunk_format.chunk_id(shape.fragment_bytes(index), own), own, blocks, tail)


def _build_trailer(shape: StripeLayout, hashes: bytes, index: int) -> bytes:
    chunk_id = chunk_format.chunk_id(shape.length, hashes)
    return hashes + _TRAILER_FOOTER.pack(chunk_id, shape.length, shape.scheme.k, shape.scheme.m, index, FORMAT, MAGIC)
