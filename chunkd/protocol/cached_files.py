"""Reads the chunks of a daemon on this host directly from the page cache, without calling the daemon.

The path of a chunk file is derived from the chunk id. The location of a packed chunk is known once the daemon has
stored or sent that chunk for this process.

Rules:
* Nothing here waits for a drive. The file's name, its header and its blocks must all be in the kernel's caches.
* Each block is verified against the chunk's id after it was copied. So a wrong folder or file yields no bytes.
* Any failure counts as a cache miss. The caller then reads from the daemon, which detects and reports any fault.
* No file stays open, so a reader keeps neither a deleted chunk nor a mount in use.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from chunkd.protocol.chunk_format import (
    DATA_OFFSET,
    chunk_mismatch_reason,
    covering_block_range,
    decode_header,
)
from chunkd.protocol.hash_lists import HashListCache
from chunkd.protocol.messages import CALL_BYTES_MAX, Place
from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES
from cluster.volumes import serves_cached_reads_without_io

_decode_place = msgspec.msgpack.Decoder(Place).decode


def folder_for_cached_reads(folder: Path) -> bytes:
    """Return the disk's path for use by `CachedFiles`, or empty bytes if the file system, the kernel or a sandbox does
    not allow direct reads from the page cache. Blocks; call it in a thread."""
    if not serves_cached_reads_without_io(folder):
        return b""
    path, disk = bytes(folder.absolute()), Disk()
    try:
        with suppress(BlockingIOError):
            disk.close(disk.open_nowait(path))
    except OSError:
        return b""
    return path


class CachedFiles:
    """Reads the chunk files and packs of one local disk (`chunkd.store.layout`) from the page cache."""

    def __init__(self, folder: bytes, hash_lists: HashListCache) -> None:
        self._disk = Disk()
        self._folder = folder
        self._hash_lists = hash_lists

    def read(
        self, space: int, chunk_id: bytes, offset: int, length: int, buffer: memoryview, *, is_encrypted: bool
    ) -> memoryview | None:
        """Read and verify as much of the start of a chunk's byte range as fits into `buffer`, whose size is a multiple
        of the block size. Return None on a cache miss."""
        location = self._hash_lists.location_of(chunk_id)  # a location is cached only together with the hash list
        try:
            fd = self._disk.open_nowait(location[0]) if location else self._open_chunk_file(space, chunk_id)
            try:
                chunk_bytes, hashes = self._hash_lists.get(chunk_id) or self._read_header(fd, chunk_id)
                start, stop = covering_block_range(offset, length, chunk_bytes)
                blocks, data_offset = buffer[: stop - start], location[1] if location else DATA_OFFSET
                if offset + length > stop or self._disk.read_nowait(fd, blocks, data_offset + start) < len(blocks):
                    return None
            finally:
                self._disk.close(fd)
        except OSError, Corrupt:
            return None
        wrong = self._hash_lists.fingerprints.first_corrupt_block(
            chunk_id, chunk_bytes, blocks, hashes, start // BLOCK_BYTES, is_encrypted=is_encrypted
        )
        return blocks[offset - start : offset - start + length] if wrong is None else None

    def may_have(self, chunk_id: bytes, chunk_bytes: int) -> bool:
        """Return whether `read` may succeed. A small chunk is in a pack, so its location must be known."""
        return chunk_bytes > CALL_BYTES_MAX or self._hash_lists.location_of(chunk_id) is not None

    def record_pack_location(self, chunk_id: bytes, number: int, salt: bytes, offset: int) -> None:
        """Remember where a packed chunk is stored, as reported in the `place` field of a `SmallGetResponse`."""
        path = b"%b/packs/%08x-%b.pack" % (self._folder, number, salt.hex().encode())
        self._hash_lists.record_location(chunk_id, (path, offset))

    def record_encoded_pack_location(self, chunk_id: bytes, response: bytes) -> None:
        """Remember the `Place` in the response to a `SmallPutRequest`. An invalid response is ignored."""
        try:
            self.record_pack_location(chunk_id, *_decode_place(response))
        except msgspec.MsgspecError:
            return

    def is_cached(self, space: int, chunk_id: bytes, offset: int) -> bool:
        """Return whether the chunk's byte at `offset` is in the page cache."""
        try:
            fd = self._open_chunk_file(space, chunk_id)
            try:
                return self._disk.read_nowait(fd, memoryview(bytearray(1)), DATA_OFFSET + offset) == 1
            finally:
                self._disk.close(fd)
        except OSError:
            return False

    def _open_chunk_file(self, space: int, chunk_id: bytes) -> int:
        name = chunk_id.hex().encode()
        return self._disk.open_nowait(b"%b/space-%d/%b/%b" % (self._folder, space, name[:2], name))

    def _read_header(self, fd: int, chunk_id: bytes) -> tuple[int, bytes]:
        header = memoryview(bytearray(DATA_OFFSET))
        length, hashes = decode_header(bytes(header[: self._disk.read_nowait(fd, header, 0)]))
        if (reason := chunk_mismatch_reason(chunk_id, length, hashes)) is not None:
            raise Corrupt("BadHeader", reason)
        self._hash_lists.add(chunk_id, length, hashes)
        return length, hashes
