"""Reads ranges of chunks, and verifies chunk files in full.

Opening a chunk checks its header against the chunk id. Data is returned unverified: the reader checks each block
against the hash list.
"""

import threading
from pathlib import Path

from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES, decode_header, first_wrong, invalid
from chunkd.store.pack_format import Record, split_record
from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES

type OpenChunk = FileChunk | PackedChunk


class FileChunk:
    """An open chunk file whose header matches its id. Close it."""

    def __init__(self, disk: Disk, fd: int, name: bytes, *, wait: bool = True) -> None:
        """Owns the descriptor only once it returns. Raises Corrupt (BadHeader, ReadFailed).

        With `wait=False`: BlockingIOError if the header is not in the page cache.
        """
        self._disk = disk
        self._fd = fd
        header = bytearray(DATA_OFFSET)
        try:
            size = (disk.read_into if wait else disk.read_nowait)(fd, memoryview(header), 0)
        except BlockingIOError:
            raise
        except OSError as error:
            raise _read_failed(name, 0, error) from error
        self.length, self.hashes = decode_header(bytes(header[:size]))
        reason = invalid(name, self.length, self.hashes)
        if reason is not None:
            raise Corrupt("BadHeader", reason)
        self.name = name

    @property
    def descriptor(self) -> int:
        """The open file, which others may read but not write."""
        return self._fd

    def read_into(self, view: memoryview, offset: int) -> None:
        """Fill a buffer with the chunk's bytes from `offset`. Raises Corrupt (ChunkShort, ReadFailed)."""
        try:
            got = self._disk.read_into(self._fd, view, DATA_OFFSET + offset)
        except OSError as error:
            raise _read_failed(self.name, offset, error) from error
        if got < len(view):
            raise Corrupt("ChunkShort", f"the file of chunk {self.name.hex()} ends after {offset + got} bytes of data")

    def read_nowait(self, view: memoryview, offset: int) -> bool:
        """As `read_into`, from the page cache only; False if not all is there, or the file is short or unreadable."""
        try:
            return self._disk.read_nowait(self._fd, view, DATA_OFFSET + offset) == len(view)
        except OSError:
            return False

    def read_ahead(self, offset: int, length: int) -> None:
        """Start reading a range into the page cache."""
        self._disk.read_ahead(self._fd, DATA_OFFSET + offset, length)

    def close(self) -> None:
        """Close the file. May be repeated."""
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            self._disk.close(fd)


class PackedChunk:
    """A record in memory whose hash list matches its id, with the methods of `FileChunk`."""

    def __init__(self, record: Record, data: memoryview) -> None:
        """Raises Corrupt (BadHeader)."""
        self.name, self.length = record.name[1], record.length
        self.hashes, self.data = split_record(record, data)
        reason = invalid(self.name, self.length, self.hashes)
        if reason is not None:
            raise Corrupt("BadHeader", reason)

    def read_into(self, view: memoryview, offset: int) -> None:
        if not self.read_nowait(view, offset):
            raise Corrupt("ChunkShort", f"the pack of chunk {self.name.hex()} ends after {len(self.data)} of its bytes")

    def read_nowait(self, view: memoryview, offset: int) -> bool:
        if offset + len(view) > len(self.data):
            return False
        view[:] = self.data[offset : offset + len(view)]
        return True

    def read_ahead(self, offset: int, length: int) -> None:
        """All bytes were read already."""

    def close(self) -> None:
        """The pack was closed already."""


def verify_replica(disk: Disk, path: Path, name: bytes, *, sync: bool) -> str | None:
    """Read a chunk file in full, from the disk and not from the page cache; returns what is wrong with it, or None.

    The file is in the page cache afterwards only if it was there before, so that it displaces nothing that clients
    read. `sync` makes it durable first. Raises FileNotFoundError, and the OSError of the sync; a read error counts as
    corruption.
    """
    fd = disk.open_readonly(path)
    try:
        if sync:
            disk.fdatasync(fd)
        file_bytes = disk.size(fd)
        was_cached = _is_cached(disk, fd, file_bytes // 2)
        disk.drop_cache(fd)
        try:
            _verify(FileChunk(disk, fd, name), file_bytes)
        except Corrupt as error:
            return error.message
        if not was_cached:
            disk.drop_cache(fd)
        return None
    finally:
        disk.close(fd)


def _is_cached(disk: Disk, fd: int, offset: int) -> bool:
    try:
        return disk.read_nowait(fd, _thread_buffer()[:1], offset) == 1
    except OSError:
        return False


def _verify(chunk: FileChunk, file_bytes: int) -> None:
    if file_bytes != DATA_OFFSET + chunk.length:
        raise Corrupt("ChunkShort", f"the file has {file_bytes} bytes and should have {DATA_OFFSET + chunk.length}")
    buffer = _thread_buffer()
    for offset in range(0, chunk.length, PIECE_BYTES):
        view = buffer[: min(PIECE_BYTES, chunk.length - offset)]
        chunk.read_into(view, offset)
        wrong = first_wrong(view, chunk.hashes, offset // BLOCK_BYTES)
        if wrong is not None:
            raise Corrupt("ChunkCorrupt", f"block {wrong} of chunk {chunk.name.hex()} does not match its hash")


def _read_failed(name: bytes, offset: int, error: OSError) -> Corrupt:
    return Corrupt("ReadFailed", f"chunk {name.hex()} cannot be read at {offset}: {error.strerror or error}")


_BUFFERS = threading.local()


def _thread_buffer() -> memoryview:
    """One buffer per thread, kept: fresh megabytes cost a page fault per 4 KiB."""
    if not hasattr(_BUFFERS, "view"):
        _BUFFERS.view = memoryview(bytearray(PIECE_BYTES))
    view: memoryview = _BUFFERS.view
    return view
