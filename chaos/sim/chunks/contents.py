"""The chunks that simulated objects are made of, and their fragments. Disks store only the ids.

All objects are built from one small pool. So chunks are often shared, lose their last reference, and are stored again.
"""

from functools import cache
from random import Random

from api.core.data.coding.fragments import Fragment, StripeLayout, encode
from chunkd.protocol.chunk_format import compute_id_and_hashes
from metaraft.protocol.model import ErasureCoded

CHUNK_BYTES = 1000

POOL_SIZE = 1000
"""The number of distinct chunks that objects are made of. Many of them lose their last reference and are stored again
later."""

_DATA = {
    compute_id_and_hashes(data)[0]: data for data in (Random(n).randbytes(CHUNK_BYTES) for n in range(POOL_SIZE + 200))
}

POOL = tuple(_DATA)[:POOL_SIZE]
ARCHIVE_POOL = tuple(_DATA)[POOL_SIZE:]
"""The ids of the chunks that long-lived objects are made of."""


class Stripes:
    """The fragments of all simulated chunks under one erasure coding scheme. `stripe_of` maps fragment ids to chunk
    ids."""

    def __init__(self, scheme: ErasureCoded) -> None:
        self.scheme = scheme
        self.fragments = {chunk_id: self._encode_fragments(data) for chunk_id, data in _DATA.items()}
        self.ids = {chunk_id: [one.fragment_id for one in some] for chunk_id, some in self.fragments.items()}
        self.stripe_of = {name: chunk_id for chunk_id, names in self.ids.items() for name in names}
        # Every fragment is smaller than a block, so all its bytes are in `tail`, the final partial block.
        self.data = {one.fragment_id: one.tail for some in self.fragments.values() for one in some}

    def _encode_fragments(self, data: bytes) -> list[Fragment]:
        parity = memoryview(bytearray(self.scheme.m * StripeLayout(self.scheme, len(data)).slice_bytes))
        encoded = encode(self.scheme, memoryview(data), compute_id_and_hashes(data)[1], parity)
        return [one._replace(blocks=memoryview(b"")) for one in encoded]  # drops the reference to the parity buffer


stripes_of = cache(Stripes)
