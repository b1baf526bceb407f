"""Receives one chunk, in a temporary file or in memory, and verifies each block before it is written."""

import errno
from pathlib import Path
from typing import NamedTuple

from chunkd.protocol.chunk_format import (
    DATA_OFFSET,
    PIECE_BYTES,
    chunk_mismatch_reason,
    encode_header,
    first_corrupt_block,
)
from chunkd.protocol.fingerprints import fingerprints_of
from chunkd.store.health import DiskHealth
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk, write_all
from cluster.errors import Refused
from cluster.limits import BLOCK_BYTES

type ChunkWriter = FileWriter | MemoryWriter


class UnverifiedChunk(NamedTuple):
    """A chunk in memory that has not been verified yet.

    Its bytes are `data` followed by `tail`; if there is a `tail`, `data` consists of complete blocks. If `cached` is
    false and the chunk is stored as a file, the write may bypass the page cache. Only a writer on this host may give
    the `fingerprints` of `data` with their `seed`, because they are trusted in place of the hashes.
    """

    name: ChunkName
    data: memoryview
    hashes: bytes
    cached: bool = True
    tail: bytes | memoryview = b""
    fingerprints: bytes = b""
    seed: int = 0

    def verify(self) -> None:
        """Check each block. Raises Refused (ChunkMismatch) if a block does not match the hash list."""
        if not self.fingerprints or self.fingerprints != fingerprints_of(self.data, self.seed):
            check_blocks(self.name, self.data, self.hashes)
        if self.tail:
            check_blocks(self.name, memoryview(self.tail), self.hashes, len(self.data) // BLOCK_BYTES)


def check_header(name: ChunkName, length: int, hashes: bytes) -> None:
    """Check that the length and the hash list match the chunk's id. Raises Refused (ChunkMismatch) otherwise."""
    if (reason := chunk_mismatch_reason(name[1], length, hashes)) is not None:
        raise Refused("ChunkMismatch", reason)


def check_blocks(name: ChunkName, data: memoryview, hashes: bytes, first_block: int = 0) -> None:
    """Check each block of `data` against the hash list. Raises Refused (ChunkMismatch) if a block does not match."""
    if (wrong := first_corrupt_block(data, hashes, first_block)) is not None:
        raise Refused("ChunkMismatch", f"block {wrong} does not match the hash list of chunk {name[1].hex()}")


class MemoryWriter:
    """Collects the bytes of a small chunk in memory, to be stored in a pack. It has the same fields as `FileWriter`.
    `Store.finish_put` verifies the bytes."""

    def __init__(self, name: ChunkName, length: int, hashes: bytes) -> None:
        self.name = name
        self.length = length
        self.hashes = hashes
        self.data = bytearray()
        self.cached = True
        self.open = False

    def write(self, data: memoryview) -> None:
        self.data += data


class FileWriter:
    """Writes one put to a temporary file. End it with `Store.finish_put` or `discard`; both may be called in any
    state."""

    def __init__(
        self,
        disk: Disk,
        health: DiskHealth,
        path: Path,
        name: ChunkName,
        length: int,
        hashes: bytes,
        *,
        preallocates: bool,
    ) -> None:
        """Create the temporary file. Raises Unavailable (DiskFull, DiskFailed, ...) if that fails.

        With `preallocates`, the file gets one extent, although its pieces are written between those of other files.
        """
        self._preallocates = preallocates
        self._disk = disk
        self._health = health
        self.path = path
        self.name = name
        self.length = length
        self._hashes = hashes
        self._written = 0
        self.cached = True
        """Whether the data stays in the page cache; may be cleared before the first write."""
        try:
            self._fd = disk.create_new(path)
        except OSError as error:
            raise health.classify_error(error, f"creating a file for chunk {name[1].hex()}") from error
        self.open = True

    def write(self, data: memoryview) -> None:
        """Verify and write the next bytes, which must be complete blocks or the rest of the chunk.

        Raises Refused (ChunkMismatch) before a corrupt block is written, or Unavailable.
        """
        check_blocks(self.name, data, self._hashes, self._written // BLOCK_BYTES)
        self._write_verified(data)

    def _write_verified(self, data: memoryview) -> None:
        end = self._written + len(data)
        assert self._written % BLOCK_BYTES == 0
        assert end == self.length or (end < self.length and len(data) % BLOCK_BYTES == 0)
        try:
            if self._written == 0 and self._preallocates:
                self._disk.reserve_extent(self._fd, DATA_OFFSET + self.length)
            if self.cached or not self._write_direct(data):
                self._write_through_page_cache(data)
        except OSError as error:
            raise self._health.classify_error(error, f"writing chunk {self.name[1].hex()}") from error
        self._written = end

    def write_entire_chunk(self, chunk: UnverifiedChunk) -> None:
        """Write the entire chunk, and start its writeback to the disk. Raises the same errors as `write`."""
        chunk.verify()
        self.cached, data = chunk.cached, chunk.data
        # Without the page cache, write the chunk in one large direct write, since each direct write waits for the disk.
        step = PIECE_BYTES if self.cached else len(data)
        for start in range(0, len(data), step):
            self._write_verified(data[start : start + step])
        if chunk.tail:
            self._write_verified(memoryview(chunk.tail))
        self._disk.start_writeback(self._fd, 0, DATA_OFFSET + self.length)

    def _write_through_page_cache(self, data: memoryview) -> None:
        if self._written == 0:
            write_all(self._disk, self._fd, [encode_header(self.length, self._hashes), data], 0)
        else:
            write_all(self._disk, self._fd, data, DATA_OFFSET + self._written)
        if self._written + len(data) < self.length:  # start the writeback while the rest of the chunk arrives
            self._disk.start_writeback(self._fd, DATA_OFFSET + self._written, len(data))

    def _write_direct(self, data: memoryview) -> bool:
        """Write the complete blocks of `data` with direct I/O, bypassing the page cache. Return False if direct I/O is
        not supported; the caller must then write all of `data` again."""
        disk, fd, offset = self._disk, self._fd, DATA_OFFSET + self._written
        aligned_bytes = len(data) - len(data) % BLOCK_BYTES
        if self._written == 0:
            write_all(disk, fd, encode_header(self.length, self._hashes), 0)
        try:
            disk.set_direct_io(fd, True)
            write_all(disk, fd, data[:aligned_bytes], offset)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            self.cached = True
            return False
        finally:
            disk.set_direct_io(fd, False)
        write_all(disk, fd, data[aligned_bytes:], offset + aligned_bytes)
        return True

    def sync(self) -> None:
        """Make the complete file durable and close it. Raises Unavailable."""
        assert self._written == self.length
        try:
            self._disk.fdatasync(self._fd)
        except OSError as error:
            raise self._health.classify_error(error, f"syncing the file of chunk {self.name[1].hex()}") from error
        self._close()

    def mark_temp_file_moved(self) -> None:
        """Record that the temporary file was renamed or removed, so that `discard` has nothing to delete."""
        self.open = False

    def discard(self) -> None:
        """Close and remove the temporary file, unless it was renamed. Never raises, because the next start removes
        leftovers."""
        self._close()
        if self.open:
            self.open = False
            try:
                self._disk.unlink(self.path)
            except OSError as error:
                if self._health.state == "ok":
                    self._health.classify_error(error, f"removing the temporary file of chunk {self.name[1].hex()}")

    def _close(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            self._disk.close(fd)
