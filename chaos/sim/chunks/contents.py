"""The chunks that simulated objects are made of, and their fragments. Disks store only the ids."""

from functools import cache
from random import Random

from api.core.data.coding.fragments import Fragment, Shape, encode
from chunkd.protocol.chunk_format import name_chunk
from metaraft.protocol.model import Coded

CHUNK_BYTES = 1000

CONTENTS = 1000
"""The number of distinct chunks that objects are made of. Many of them lose their last reference and are stored again
later."""

_DATA = {name_chunk(data)[0]: data for data in (Random(n).randbytes(CHUNK_BYTES) for n in range(CONTENTS + 200))}

POOL = tuple(_DATA)[:CONTENTS]
ARCHIVED = tuple(_DATA)[CONTENTS:]
"""The ids of the chunks that long-lived objects are made of."""


class Stripes:
    """The fragments of all simulated chunks under one erasure coding scheme. `stripe_of` maps fragment ids to chunk
    ids."""

    def __init__(self, scheme: Coded) -> None:
        self.scheme = scheme
        self.fragments = {chunk_id: self._encoded(data) for chunk_id, data in _DATA.items()}
        self.ids = {chunk_id: [one.fragment_id for one in some] for chunk_id, some in self.fragments.items()}
        self.stripe_of = {name: chunk_id for chunk_id, names in self.ids.items() for name in names}
        # Every fragment is smaller than a block, so all its bytes are in its tail.
        self.data = {one.fragment_id: one.tail for some in self.fragments.values() for one in some}

    def _encoded(self, data: bytes) -> list[Fragment]:
        parity = memoryview(bytearray(self.scheme.m * Shape(self.scheme, len(data)).slice_bytes))
        encoded = encode(self.scheme, memoryview(data), name_chunk(data)[1], parity)
        return [one._replace(blocks=memoryview(b"")) for one in encoded]  # drops the reference to the parity buffer


stripes_of = cache(Stripes)
