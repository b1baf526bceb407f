"""Reads ranges of chunks, and verifies entire chunk files.

Opening a chunk checks its header against the chunk id. Data is returned unverified: the reader checks each block
against the hash list. A damaged header is recomputed from the data, if that data matches the chunk's id.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from chunkd.protocol.chunk_format import (
    DATA_OFFSET,
    PIECE_BYTES,
    chunk_mismatch_reason,
    decode_header,
    encode_header,
    first_corrupt_block,
    hash_blocks,
)
from chunkd.store.health import DiskHealth
from chunkd.store.pack_format import PackId, Record, split_record, verified_record_content
from cluster.disk import Disk, write_all
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES

_LOAD_STEP_BYTES = 2 * PIECE_BYTES

type OpenChunk = FileChunk | PackedChunk | LargePackedChunk


class FileChunk:
    """An open chunk file whose hash list matches its id. The caller must close it.

    `has_recomputed_header` means that the file's header is damaged, and was recomputed from the data.
    """

    def __init__(self, disk: Disk, fd: int, name: bytes, *, wait: bool = True) -> None:
        """Read the header of an open chunk file. The object owns `fd` only if this succeeds.

        Raises Corrupt (BadHeader, ReadFailed). With `wait=False`, raises BlockingIOError if the header is not in the
        page cache.
        """
        self._disk = disk
        self._fd = fd
        self.name = name
        self.has_recomputed_header = False
        try:
            self.length, self.hashes = self._read_header(wait=wait)
        except Corrupt:
            if not wait or (derived := self._recompute_header()) is None:
                raise
            self.length, self.hashes = derived
            self.has_recomputed_header = True

    def _read_header(self, *, wait: bool) -> tuple[int, bytes]:
        disk, header = self._disk, bytearray(DATA_OFFSET)
        try:
            size = (disk.read_into if wait else disk.read_nowait)(self._fd, memoryview(header), 0)
        except BlockingIOError:
            raise
        except OSError as error:
            raise _read_failed_error(self.name, 0, error) from error
        length, hashes = decode_header(bytes(header[:size]))
        if (reason := chunk_mismatch_reason(self.name, length, hashes)) is not None:
            raise Corrupt("BadHeader", reason)
        return length, hashes

    def _recompute_header(self) -> tuple[int, bytes] | None:
        with suppress(OSError, Corrupt):
            length, hashes = min(self._disk.size(self._fd) - DATA_OFFSET, CHUNK_BYTES), b""
            for offset in range(0, length, PIECE_BYTES):
                self.read_into(view := _thread_buffer()[: length - offset], offset)
                hashes += hash_blocks(view)
            if chunk_mismatch_reason(self.name, length, hashes) is None:
                return length, hashes
        return None

    @property
    def is_truncated(self) -> bool:
        """Whether the file is shorter than its header says. Raises OSError."""
        return self._disk.size(self._fd) < DATA_OFFSET + self.length

    @property
    def descriptor(self) -> int:
        """The read-only file descriptor, which may be passed to other processes."""
        return self._fd

    def read_into(self, view: memoryview, offset: int) -> None:
        """Fill a buffer with the chunk's bytes from `offset`. Raises Corrupt if the file is truncated (ChunkShort) or
        unreadable (ReadFailed)."""
        try:
            got = self._disk.read_into(self._fd, view, DATA_OFFSET + offset)
        except OSError as error:
            raise _read_failed_error(self.name, offset, error) from error
        if got < len(view):
            raise Corrupt(
                "ChunkShort",
                f"the file of chunk {self.name.hex()} is truncated: it ends after {offset + got} bytes of data",
            )

    def read_nowait(self, view: memoryview, offset: int) -> bool:
        """Fill a buffer with the chunk's bytes from the page cache only. Return False if some bytes are not cached, or
        the file is truncated or unreadable."""
        try:
            return self._disk.read_nowait(self._fd, view, DATA_OFFSET + offset) == len(view)
        except OSError:
            return False

    def read_ahead(self, offset: int, length: int) -> None:
        """Start reading a range into the page cache."""
        self._disk.read_ahead(self._fd, DATA_OFFSET + offset, length)

    def load_into_cache(self, start: int, stop: int, wait_s: float) -> None:
        """Read a range into the page cache. After `wait_s`, only start reading the rest. Errors are left for the
        next read to find."""
        until = time.monotonic() + wait_s
        with suppress(OSError):
            for offset in range(start, stop, _LOAD_STEP_BYTES):
                if time.monotonic() > until:
                    self.read_ahead(offset, stop - offset)
                    return
                self._disk.load_into_cache(self._fd, DATA_OFFSET + offset, min(_LOAD_STEP_BYTES, stop - offset))

    def close(self) -> None:
        """Close the file. May be repeated."""
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            self._disk.close(fd)


class PackedChunk:
    """A packed chunk that was read into memory, and whose hash list matches its id. It has the methods of `FileChunk`.

    For `location`, see `Place`.
    """

    def __init__(self, pack: PackId, record: Record, data: memoryview) -> None:
        """Split a record into its hash list and data. Raises Corrupt (BadHeader) if neither matches the chunk id."""
        self.location = pack.number, pack.salt, record.end - record.length
        self.name, self.length = record.name[1], record.length
        self.hashes, self.data = split_record(record, data)
        reason = chunk_mismatch_reason(self.name, self.length, self.hashes)
        if reason is not None:
            if (derived := verified_record_content(record, data)) is None:
                raise Corrupt("BadHeader", reason)
            self.hashes = derived[1]

    def read_into(self, view: memoryview, offset: int) -> None:
        if not self.read_nowait(view, offset):
            raise _truncated_pack_error(self.name, len(self.data))

    def read_nowait(self, view: memoryview, offset: int) -> bool:
        if offset + len(view) > len(self.data):
            return False
        view[:] = self.data[offset : offset + len(view)]
        return True

    def read_ahead(self, offset: int, length: int) -> None:
        """Do nothing, because the entire chunk is already in memory."""

    def close(self) -> None:
        """Do nothing, because the pack file was closed after the chunk was read."""


class LargePackedChunk:
    """A packed chunk that is read piece by piece, so that a slow reader does not keep all of it in memory. Its hash
    list matches its id. It has the methods of `FileChunk`."""

    def __init__(self, name: bytes, length: int, hashes: bytes, read: Callable[[int, int], memoryview]) -> None:
        """`read` returns the bytes [start, stop) of the chunk, from the pack that has its record at that time."""
        self.name, self.length, self.hashes = name, length, hashes
        self._read = read

    def read_into(self, view: memoryview, offset: int) -> None:
        if len(data := self._read(offset, offset + len(view))) < len(view):
            raise _truncated_pack_error(self.name, offset + len(data))
        view[:] = data

    def read_nowait(self, _view: memoryview, _offset: int) -> bool:
        """Return False, because each read opens the pack."""
        return False

    def read_ahead(self, offset: int, length: int) -> None:
        """Do nothing, because the entire record was requested when the chunk was opened."""

    def close(self) -> None:
        """Do nothing, because no file stays open between reads."""


def verify_replica(
    disk: Disk, path: Path, name: bytes, *, sync: bool, health: DiskHealth, use_cache: bool = False
) -> str | None:
    """Verify an entire chunk file, reading from the disk and not from the page cache. Return what is wrong with it, or
    None.

    The file stays in the page cache afterwards only if it was there before, so that it evicts nothing that clients
    read. `sync` makes the file durable first. If the data is valid but the header is damaged, the header is rewritten,
    provided that the disk accepts writes. With `use_cache`, a file in the page cache is verified there instead.

    Raises FileNotFoundError, and the OSError of the sync. A read error counts as corruption.
    """
    fd = disk.open_readonly(path)
    try:
        if sync:
            disk.fdatasync(fd)
        file_bytes = disk.size(fd)
        was_cached = _is_cached(disk, fd, file_bytes // 2)
        if not use_cache:
            disk.drop_cache(fd)
        try:
            _verify_blocks(chunk := FileChunk(disk, fd, name), file_bytes)
        except Corrupt as error:
            return error.message
        if chunk.has_recomputed_header:
            _repair_header(disk, path, chunk, health)
        if not was_cached:
            disk.drop_cache(fd)
        return None
    finally:
        disk.close(fd)


def _repair_header(disk: Disk, path: Path, chunk: FileChunk, health: DiskHealth) -> None:
    health.errors += 1
    if health.state == "ok":
        with suppress(OSError):  # if this fails, the next read recomputes the header
            fd = disk.open(path)
            try:
                write_all(disk, fd, encode_header(chunk.length, chunk.hashes), 0)
                disk.fdatasync(fd)
            finally:
                disk.close(fd)


def _is_cached(disk: Disk, fd: int, offset: int) -> bool:
    try:
        return disk.read_nowait(fd, _thread_buffer()[:1], offset) == 1
    except OSError:
        return False


def _verify_blocks(chunk: FileChunk, file_bytes: int) -> None:
    if file_bytes != DATA_OFFSET + chunk.length:
        raise Corrupt(
            "ChunkShort", f"the chunk file has {file_bytes} bytes and should have {DATA_OFFSET + chunk.length}"
        )
    buffer = _thread_buffer()
    for offset in range(0, chunk.length, PIECE_BYTES):
        view = buffer[: min(PIECE_BYTES, chunk.length - offset)]
        chunk.read_into(view, offset)
        wrong = first_corrupt_block(view, chunk.hashes, offset // BLOCK_BYTES)
        if wrong is not None:
            raise Corrupt("ChunkCorrupt", f"block {wrong} of chunk {chunk.name.hex()} does not match its hash")


def _truncated_pack_error(name: bytes, length: int) -> Corrupt:
    return Corrupt(
        "ChunkShort", f"the pack file of chunk {name.hex()} is truncated: it ends after {length} bytes of the chunk"
    )


def _read_failed_error(name: bytes, offset: int, error: OSError) -> Corrupt:
    return Corrupt("ReadFailed", f"chunk {name.hex()} cannot be read at offset {offset}: {error.strerror or error}")


_BUFFERS = threading.local()


def _thread_buffer() -> memoryview:
    """Return this thread's read buffer. It is reused, because a newly allocated buffer costs a page fault per 4 KiB."""
    if not hasattr(_BUFFERS, "view"):
        _BUFFERS.view = memoryview(bytearray(PIECE_BYTES))
    view: memoryview = _BUFFERS.view
    return view
