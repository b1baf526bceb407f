"""The cache of verified hash lists, which lets a read of a range transfer only its blocks."""

from collections import OrderedDict

from chunkd.protocol.fingerprints import Fingerprints
from cluster.limits import MIB
from cluster.memory import memory_budget

HASH_LISTS_BYTES_MAX = 16 * MIB
"""Size of the cache of hash lists; enough for 29 GiB of full chunks, or for 43,000 small ones."""

OVERHEAD_BYTES = 352
"""Memory of an entry besides its hashes (measured). For a small chunk that is eleven times the hashes."""


class HashLists:
    """LRU cache of verified hash lists by chunk id, with the `fingerprints` of blocks. May be shared by all clients."""

    def __init__(self, bytes_max: int = HASH_LISTS_BYTES_MAX) -> None:
        self._bytes_max = memory_budget.size(1 / 32, bytes_max)
        self.fingerprints = Fingerprints(self._bytes_max // 2)
        self._bytes = 0
        self._lists: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()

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
            self._bytes += len(hashes) + OVERHEAD_BYTES
            while self._bytes > self._bytes_max:
                _, (_, dropped) = self._lists.popitem(last=False)
                self._bytes -= len(dropped) + OVERHEAD_BYTES
