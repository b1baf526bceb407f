"""The format of fragments: how a chunk becomes a stripe of k + m fragments, and how lost ones are rebuilt. Pure.

A fragment is an ordinary chunk with an id of its own: a payload, and then a trailer. The payloads of the data fragments
are consecutive slices of the chunk, cut at block boundaries. The trailer makes the fragments of all stripes distinct,
even those of zeros. It also has the chunk's hash list, against which decoded blocks are verified.
`docs/internals/fragments.md` specifies the bytes.
"""

import struct
from collections.abc import Collection, Mapping
from typing import NamedTuple

from api.data.coding.reed_solomon import solve
from chunkd.protocol import chunk_format
from chunkd.protocol.chunk_format import HASH_BYTES, block_count, hash_blocks
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.model import Coded

MAGIC = b"TRIFRAGM"
FORMAT = 1

_END = struct.Struct("<32sQBBBB8s")


class Fragment(NamedTuple):
    """A fragment to store. Its bytes are `blocks`, which are whole blocks of the payload, and then `tail`."""

    fragment_id: bytes
    hashes: bytes
    blocks: memoryview
    tail: bytes

    @property
    def size(self) -> int:
        """The length of the fragment."""
        return len(self.blocks) + len(self.tail)


class Shape:
    """The sizes in the stripe of a chunk of `length` bytes. Byte `at` of the chunk is byte `at % slice_bytes` of data
    fragment `at // slice_bytes`."""

    def __init__(self, scheme: Coded, length: int) -> None:
        self.scheme = scheme
        self.length = length
        self.slice_bytes = -(-block_count(length) // scheme.k) * BLOCK_BYTES
        self.hashes_bytes = block_count(length) * HASH_BYTES

    def payload_bytes(self, index: int) -> int:
        """The length of a fragment's payload. The last data fragments may have a short one, or none."""
        start = index * self.slice_bytes if index < self.scheme.k else 0
        return max(0, min(self.slice_bytes, self.length - start))

    def fragment_bytes(self, index: int) -> int:
        """The length of a fragment with its trailer."""
        return self.payload_bytes(index) + self.hashes_bytes + _END.size

    @property
    def parity_bytes(self) -> int:
        """The memory that `encode` needs for parity."""
        return self.scheme.m * self.slice_bytes


def encode(scheme: Coded, data: memoryview, hashes: bytes, parity: memoryview) -> list[Fragment]:
    """The fragments of a chunk with this hash list. They refer to `data`, and to `parity`, which is overwritten.

    In both, a fragment starts at a multiple of `slice_bytes`. Raises Unavailable (CoderBroken).
    """
    shape = Shape(scheme, len(data))
    step, step_hashes = shape.slice_bytes, shape.slice_bytes // BLOCK_BYTES * HASH_BYTES
    known = {index: data[index * step :][:step] for index in range(scheme.k)}
    wanted = {scheme.k + row: parity[row * step :][: shape.payload_bytes(scheme.k)] for row in range(scheme.m)}
    solve(scheme.k, scheme.m, known, wanted)
    fragments = [_fragment(shape, hashes, index, one, hashes[index * step_hashes :]) for index, one in known.items()]
    return fragments + [_fragment(shape, hashes, index, one) for index, one in wanted.items()]


def rebuild(
    shape: Shape, fragment_ids: tuple[bytes, ...], known: Mapping[int, memoryview], indexes: Collection[int]
) -> dict[int, Fragment]:
    """The fragments with these indexes, from k whole `known` ones. Raises Corrupt (BadStripe) if a result does not
    have its id in `fragment_ids`, and Unavailable (CoderBroken)."""
    payloads = {index: fragment[: shape.payload_bytes(index)] for index, fragment in known.items()}
    wanted = {index: memoryview(bytearray(shape.payload_bytes(index))) for index in indexes}
    solve(shape.scheme.k, shape.scheme.m, payloads, wanted)
    first = min(known)
    hashes = bytes(known[first][shape.payload_bytes(first) :][: shape.hashes_bytes])
    rebuilt = {index: _fragment(shape, hashes, index, payload) for index, payload in wanted.items()}
    for index, fragment in rebuilt.items():
        if fragment.fragment_id != fragment_ids[index]:
            raise Corrupt("BadStripe", f"fragments {sorted(known)} do not yield fragment {fragment_ids[index].hex()}")
    return rebuilt


def _fragment(shape: Shape, hashes: bytes, index: int, payload: memoryview, hashed: bytes | None = None) -> Fragment:
    """`hashed` begins with the hashes of the payload's whole blocks, if they are known."""
    whole = len(payload) // BLOCK_BYTES
    blocks = payload[: whole * BLOCK_BYTES]
    chunk_id = chunk_format.chunk_id(shape.length, hashes)
    end = _END.pack(chunk_id, shape.length, shape.scheme.k, shape.scheme.m, index, FORMAT, MAGIC)
    tail = b"".join((payload[len(blocks) :], hashes, end))
    own = (hash_blocks(blocks) if hashed is None else hashed[: whole * HASH_BYTES]) + hash_blocks(tail)
    return Fragment(chunk_format.chunk_id(len(blocks) + len(tail), own), own, blocks, tail)
