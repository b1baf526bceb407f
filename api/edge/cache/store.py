"""The index of the cached chunks, which keeps them within the cache's size and the free space of its disk.

The index is only in memory, and is rebuilt from the files at the start. A chunk counts with its header and its whole
blocks, so even tiny chunks cannot make the index large. The file of an evicted chunk stays until its last user leaves.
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
from cluster.limits import BLOCK_BYTES, MIB
from cluster.log import get_logger

RESERVE_BYTES = 256 * MIB
"""The cache leaves this much of its disk free, or a twentieth of a smaller disk."""

MEASURE_S = 1.0
"""Interval in which the free space is measured, and the pause in writing after a write has failed."""

_log = get_logger("edge")


class Chunk:
    """A chunk that is in use. `blocks` are those in its file, and `hashes` is empty until its header is verified."""

    def __init__(self, chunk_id: bytes, length: int, path: str, blocks: int) -> None:
        self.chunk_id = chunk_id
        self.length = length
        self.path = path
        self.blocks = blocks
        self.hashes = b""
        self.users = 0


class Store:
    """The chunks in one folder. `size_bytes` is the most that they may take."""

    def __init__(self, folder: Path, size_bytes: int) -> None:
        """Read the folder, and evict what exceeds the size. Blocks."""
        self.size_bytes = size_bytes
        self.evicted_chunks = self.failed_writes = 0
        self._folder = str(folder)
        self._fifo = S3Fifo()
        self._blocks: dict[bytes, int] = {}
        self._held: dict[bytes, Chunk] = {}
        self._capacity = size_bytes
        self._measured_at = self._failed_at = -math.inf
        for _, chunk_id, blocks in sorted(files.scan(self._folder)):
            self._blocks[chunk_id] = blocks
            self._fifo.put(chunk_id, _charge(blocks), is_proven=True)
        self._evict()

    @property
    def used_bytes(self) -> int:
        """What the chunks count for."""
        return self._fifo.size

    @property
    def is_writable(self) -> bool:
        """Whether no write has failed lately."""
        return trio.current_time() >= self._failed_at + MEASURE_S

    def __len__(self) -> int:
        return len(self._blocks)

    def blocks_of(self, chunk_id: bytes) -> int:
        """The cached blocks of a chunk."""
        held = self._held.get(chunk_id)
        return self._blocks.get(chunk_id, 0) if held is None else held.blocks

    def hold(self, chunk_id: bytes, length: int) -> Chunk:
        """Begin to use a chunk, cached or not. Each call needs a `release`."""
        chunk = self._held.get(chunk_id)
        if chunk is None:
            path = files.path_of(self._folder, chunk_id)
            chunk = self._held[chunk_id] = Chunk(chunk_id, length, path, self.blocks_of(chunk_id))
        chunk.users += 1
        return chunk

    def release(self, chunk: Chunk) -> None:
        """End a use."""
        chunk.users -= 1
        if not chunk.users:
            del self._held[chunk.chunk_id]
            if chunk.chunk_id not in self._blocks:
                self._delete(chunk.chunk_id)

    def count_hit(self, chunk: Chunk) -> None:
        """Note that a request has found all the blocks that it needs."""
        if chunk.chunk_id not in self._blocks:
            self.set_blocks(chunk, chunk.blocks)
        self._fifo.use(chunk.chunk_id)

    def set_blocks(self, chunk: Chunk, blocks: int) -> None:
        """Note which blocks a chunk's file has, and make room for them."""
        chunk.blocks = blocks
        if not blocks:
            self._blocks.pop(chunk.chunk_id, None)
            self._fifo.discard(chunk.chunk_id)
            return
        self._blocks[chunk.chunk_id] = blocks
        self._fifo.put(chunk.chunk_id, _charge(blocks))
        self._measure()
        self._evict()

    def note_failure(self, error: OSError) -> None:
        """Pause writing. If the disk or a quota is full, also evict a tenth of the cache."""
        self.failed_writes += 1
        if not self.is_writable:
            return
        if trio.current_time() > self._failed_at + 60 * MEASURE_S:
            _log.warning("cache_not_written", folder=self._folder, reason=error.strerror)
        self._failed_at = self._measured_at = trio.current_time()
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            self._capacity = self.used_bytes * 9 // 10
            self._evict()

    def _measure(self) -> None:
        if trio.current_time() < self._measured_at + MEASURE_S:
            return
        self._measured_at = trio.current_time()
        with suppress(OSError):
            disk = os.statvfs(self._folder)
            spare = disk.f_bavail * disk.f_frsize - min(RESERVE_BYTES, disk.f_blocks * disk.f_frsize // 20)
            self._capacity = max(0, min(self.size_bytes, self.used_bytes + spare))

    def _evict(self) -> None:
        for chunk_id in self._fifo.evict(self._capacity):
            self.evicted_chunks += 1
            del self._blocks[chunk_id]
            if chunk_id not in self._held:
                self._delete(chunk_id)

    def _delete(self, chunk_id: bytes) -> None:
        """Not in a thread, where the deletion could hit the next file of that name."""
        with suppress(OSError):
            os.unlink(files.path_of(self._folder, chunk_id))


def _charge(blocks: int) -> int:
    return DATA_OFFSET + blocks.bit_count() * BLOCK_BYTES
