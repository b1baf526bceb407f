"""The chunks that simulated objects are made of, and their fragments. Disks store only the ids."""

from functools import cache
from random import Random

from api.core.data.coding.fragments import Fragment, Shape, encode
from chunkd.protocol.chunk_format import name_chunk
from metaraft.protocol.model import Coded

CHUNK_BYTES = 1000

CONTENTS = 1000
"""Chunks that objects are made of (many lose their last reference, and are stored again later)."""

_DATA = {name_chunk(data)[0]: data for data in (Random(n).randbytes(CHUNK_BYTES) for n in range(CONTENTS + 200))}

POOL = tuple(_DATA)[:CONTENTS]
ARCHIVED = tuple(_DATA)[CONTENTS:]
"""The chunks of the objects that live for long."""


class Stripes:
    """The fragments of all chunks under one scheme. `stripe_of` maps their ids to those of their chunks."""

    def __init__(self, scheme: Coded) -> None:
        self.scheme = scheme
        self.fragments = {chunk_id: self._encoded(data) for chunk_id, data in _DATA.items()}
        self.ids = {chunk_id: [one.fragment_id for one in some] for chunk_id, some in self.fragments.items()}
        self.stripe_of = {name: chunk_id for chunk_id, names in self.ids.items() for name in names}
        # No fragment has a whole block, so all its bytes are in its tail.
        self.data = {one.fragment_id: one.tail for some in self.fragments.values() for one in some}

    def _encoded(self, data: bytes) -> list[Fragment]:
        parity = memoryview(bytearray(self.scheme.m * Shape(self.scheme, len(data)).slice_bytes))
        encoded = encode(self.scheme, memoryview(data), name_chunk(data)[1], parity)
        return [one._replace(blocks=memoryview(b"")) for one in encoded]  # frees the parity


stripes_of = cache(Stripes)
