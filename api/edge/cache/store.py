"""The index of the cached chunks, which keeps them within the cache's size limit and the free space of its disk.

The index is kept only in memory, and is rebuilt from the files at startup. Each chunk counts towards the size limit
with its header and with full blocks, so even tiny chunks cannot make the index large. The file of an evicted chunk is
deleted only when its last user releases it.

The index is the only part of an edge's memory that grows with the cache.
"""

import errno
import math
import os
from contextlib import suppress
from pathlib import Path

import trio

from api.edge.cache import files
from api.edge.cache.fifo import S3Fifo
from chunkd.protocol.chunk_format import DATA_OFFSET
from cluster.disk import total_and_free_bytes
from cluster.limits import BLOCK_BYTES, MIB
from cluster.log import get_logger

RESERVE_BYTES = 256 * MIB
"""The disk space that the cache leaves free. On a small disk, it leaves a twentieth of the disk instead."""

FREE_SPACE_CHECK_S = 1.0
"""The interval between checks of the free disk space, and also the pause in writing after a failed write."""

_log = get_logger("edge")


class CachedChunk:
    """A cached chunk that is in use. `blocks` is the set of blocks in its file. `hashes` is empty until the header is
    verified."""

    def __init__(self, chunk_id: bytes, length: int, path: str, blocks: int) -> None:
        self.chunk_id = chunk_id
        self.length = length
        self.path = path
        self.blocks = blocks
        self.hashes = b""
        self.users = 0


class CacheStore:
    """The index of the chunks in the cache folder. `size_bytes` is the maximum size of the cache."""

    def __init__(self, folder: Path, size_bytes: int) -> None:
        """Scan the cache folder, and evict chunks until they fit the size limit. Blocks."""
        self.size_bytes = size_bytes
        self.evicted_chunks = self.failed_writes = 0
        self._folder = str(folder)
        self._fifo = S3Fifo()
        self._blocks: dict[bytes, int] = {}
        self._held: dict[bytes, CachedChunk] = {}
        self._capacity = size_bytes
        self._measured_at = self._failed_at = -math.inf
        for _, chunk_id, blocks in sorted(files.scan_cache_folder(self._folder)):
            self._blocks[chunk_id] = blocks
            self._fifo.put(chunk_id, _accounted_disk_bytes(blocks), skip_small_queue=True)
        self._evict_chunks_over_capacity()

    @property
    def used_bytes(self) -> int:
        """The disk space that the cached chunks count against the cache's size limit, in bytes."""
        return self._fifo.size

    @property
    def is_writable(self) -> bool:
        """Whether the cache may be written, which is false for a moment after a failed write."""
        return trio.current_time() >= self._failed_at + FREE_SPACE_CHECK_S

    def __len__(self) -> int:
        return len(self._blocks)

    def cached_blocks_of_chunk(self, chunk_id: bytes) -> int:
        """Return the bitmask of a chunk's blocks that are cached."""
        held = self._held.get(chunk_id)
        return self._blocks.get(chunk_id, 0) if held is None else held.blocks

    def hold(self, chunk_id: bytes, length: int) -> CachedChunk:
        """Acquire a chunk, whether it is cached or not, so that its file is not deleted. Each call needs a matching
        `release`."""
        chunk = self._held.get(chunk_id)
        if chunk is None:
            path = files.chunk_file_path(self._folder, chunk_id)
            chunk = self._held[chunk_id] = CachedChunk(chunk_id, length, path, self.cached_blocks_of_chunk(chunk_id))
        chunk.users += 1
        return chunk

    def release(self, chunk: CachedChunk) -> None:
        """Release a chunk that `hold` returned. The last release deletes the file if the chunk was evicted."""
        chunk.users -= 1
        if not chunk.users:
            del self._held[chunk.chunk_id]
            if chunk.chunk_id not in self._blocks:
                self._delete_chunk_file(chunk.chunk_id)

    def count_hit(self, chunk: CachedChunk) -> None:
        """Record that a request found all the blocks that it needs from this chunk in the cache."""
        if chunk.chunk_id not in self._blocks:
            self.set_cached_blocks(chunk, chunk.blocks)
        self._fifo.record_hit(chunk.chunk_id)

    def set_cached_blocks(self, chunk: CachedChunk, blocks: int) -> None:
        """Record which blocks a chunk's file contains, and evict chunks if the cache is then over its limit."""
        chunk.blocks = blocks
        if not blocks:
            self._blocks.pop(chunk.chunk_id, None)
            self._fifo.discard(chunk.chunk_id)
            return
        self._blocks[chunk.chunk_id] = blocks
        self._fifo.put(chunk.chunk_id, _accounted_disk_bytes(blocks))
        self._update_capacity()
        self._evict_chunks_over_capacity()

    def record_write_failure(self, error: OSError) -> None:
        """Record a failed write and pause writing. If the disk or a quota is full, also evict a tenth of the cache."""
        self.failed_writes += 1
        if not self.is_writable:
            return
        if trio.current_time() > self._failed_at + 60 * FREE_SPACE_CHECK_S:
            _log.warning("cache_not_written", folder=self._folder, reason=error.strerror)
        self._failed_at = self._measured_at = trio.current_time()
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            self._capacity = self.used_bytes * 9 // 10
            self._evict_chunks_over_capacity()

    def _update_capacity(self) -> None:
        if trio.current_time() < self._measured_at + FREE_SPACE_CHECK_S:
            return
        self._measured_at = trio.current_time()
        with suppress(OSError):
            total, free = total_and_free_bytes(Path(self._folder))
            spare = free - min(RESERVE_BYTES, total // 20)
            self._capacity = max(0, min(self.size_bytes, self.used_bytes + spare))

    def _evict_chunks_over_capacity(self) -> None:
        for chunk_id in self._fifo.evict(self._capacity):
            self.evicted_chunks += 1
            del self._blocks[chunk_id]
            if chunk_id not in self._held:
                self._delete_chunk_file(chunk_id)

    def _delete_chunk_file(self, chunk_id: bytes) -> None:
        """Delete a chunk's cache file. The deletion does not run in a thread, because a delayed thread could delete a
        newer file with the same name."""
        with suppress(OSError):
            os.unlink(files.chunk_file_path(self._folder, chunk_id))


def _accounted_disk_bytes(blocks: int) -> int:
    return DATA_OFFSET + blocks.bit_count() * BLOCK_BYTES
