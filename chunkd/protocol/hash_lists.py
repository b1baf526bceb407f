"""Caches verified hash lists, so that a range read transfers only its blocks. Also caches the locations of packed
chunks on this host (`chunkd.protocol.cached_files`)."""

from collections import OrderedDict

from chunkd.protocol.fingerprints import Fingerprints
from cluster.limits import MIB
from cluster.memory import memory_budget

HASH_LISTS_BYTES_MAX = 16 * MIB
"""Size of the cache of hash lists; enough for 29 GiB of full chunks, or for 43,000 small ones."""

OVERHEAD_BYTES = 352
"""Memory overhead of a cache entry, excluding its hashes (measured). For a small chunk it is eleven times the size of
the hashes."""

LOCATION_BYTES = 256
"""Memory used by one cached chunk location with a path of typical length (measured)."""

type PackedChunkLocation = tuple[bytes, int]
"""The location of a packed chunk: the path of its pack, and the offset of the chunk's first byte in the pack."""


class HashListCache:
    """LRU cache, by chunk id, of verified hash lists (the hashes of a chunk's blocks). It also holds the blocks'
    `fingerprints`, faster checksums for repeated reads. May be shared by all clients."""

    def __init__(self, bytes_max: int = HASH_LISTS_BYTES_MAX) -> None:
        self._bytes_max = memory_budget.bytes_for_budget_share(1 / 32, bytes_max)
        self.fingerprints = Fingerprints(self._bytes_max // 2)
        self._bytes = 0
        self._lists: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()
        # Locations of packed chunks, kept only for chunks whose hash lists are cached.
        self._locations: dict[bytes, PackedChunkLocation] = {}

    def get(self, chunk_id: bytes) -> tuple[int, bytes] | None:
        """Return the cached (length, hash list) of a chunk, or None."""
        found = self._lists.get(chunk_id)
        if found is not None:
            self._lists.move_to_end(chunk_id)
        return found

    def add(self, chunk_id: bytes, length: int, hashes: bytes, fingerprints: bytes = b"") -> None:
        """Cache a hash list that was verified against the chunk's id, and any fingerprints of its first blocks."""
        if fingerprints:
            self.fingerprints.add(chunk_id, length, 0, fingerprints)
        if chunk_id not in self._lists:
            self._lists[chunk_id] = length, hashes
            self._add_size_and_evict(len(hashes) + OVERHEAD_BYTES)

    def location_of(self, chunk_id: bytes) -> PackedChunkLocation | None:
        """Return the location from which a packed chunk was last read, or None. Compaction may have moved the chunk
        since."""
        return self._locations.get(chunk_id)

    def record_location(self, chunk_id: bytes, location: PackedChunkLocation) -> None:
        """Cache the location of a packed chunk for as long as its hash list is cached."""
        if chunk_id in self._lists:
            is_new = chunk_id not in self._locations
            self._locations[chunk_id] = location
            self._add_size_and_evict(LOCATION_BYTES * is_new)

    def _add_size_and_evict(self, size: int) -> None:
        self._bytes += size
        while self._bytes > self._bytes_max:
            oldest, (_, hashes) = self._lists.popitem(last=False)
            self._bytes -= len(hashes) + OVERHEAD_BYTES + (LOCATION_BYTES if self._locations.pop(oldest, None) else 0)
