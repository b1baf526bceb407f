"""The cache of verified hash lists, which lets a read of a range transfer only its blocks. It also has the places of
packed chunks on this host (`chunkd.protocol.cached_files`)."""

from collections import OrderedDict

from chunkd.protocol.fingerprints import Fingerprints
from cluster.limits import MIB
from cluster.memory import memory_budget

HASH_LISTS_BYTES_MAX = 16 * MIB
"""Size of the cache of hash lists; enough for 29 GiB of full chunks, or for 43,000 small ones."""

OVERHEAD_BYTES = 352
"""Memory of an entry besides its hashes (measured). For a small chunk that is eleven times the hashes."""

PLACE_BYTES = 256
"""Memory of a place with a usual path (measured)."""

type Place = tuple[bytes, int]
"""The path of a file, and the offset of a chunk's first byte in it."""


class HashLists:
    """LRU cache of verified hash lists by chunk id, with the `fingerprints` of blocks. May be shared by all clients."""

    def __init__(self, bytes_max: int = HASH_LISTS_BYTES_MAX) -> None:
        self._bytes_max = memory_budget.size(1 / 32, bytes_max)
        self.fingerprints = Fingerprints(self._bytes_max // 2)
        self._bytes = 0
        self._lists: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()
        self._places: dict[bytes, Place] = {}  # only of chunks whose lists are cached

    def get(self, chunk_id: bytes) -> tuple[int, bytes] | None:
        """(length, hash list) of a chunk, if cached."""
        found = self._lists.get(chunk_id)
        if found is not None:
            self._lists.move_to_end(chunk_id)
        return found

    def add(self, chunk_id: bytes, length: int, hashes: bytes) -> None:
        """Add a list that was verified against the chunk's id."""
        if chunk_id not in self._lists:
            self._lists[chunk_id] = length, hashes
            self._grow(len(hashes) + OVERHEAD_BYTES)

    def place_of(self, chunk_id: bytes) -> Place | None:
        """Where a packed chunk was last read. Compaction may have moved it since."""
        return self._places.get(chunk_id)

    def note_place(self, chunk_id: bytes, place: Place) -> None:
        """Keep the place of a packed chunk for as long as its list."""
        if chunk_id in self._lists:
            is_new = chunk_id not in self._places
            self._places[chunk_id] = place
            self._grow(PLACE_BYTES * is_new)

    def _grow(self, size: int) -> None:
        self._bytes += size
        while self._bytes > self._bytes_max:
            oldest, (_, hashes) = self._lists.popitem(last=False)
            self._bytes -= len(hashes) + OVERHEAD_BYTES + (PLACE_BYTES if self._places.pop(oldest, None) else 0)
