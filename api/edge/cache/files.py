"""Reads and writes the files of cached chunks. All functions block, except those named `_nowait`.

The files have the chunk daemon's format (`chunkd.protocol.chunk_format`), with holes for the blocks that were never
fetched. Nothing is synced and nothing is trusted: each read verifies the header against the file's name, and the blocks
against the header or their fingerprints. So a crash or a power failure loses only the blocks that were being written.

A set of blocks is a bitmask in which bit n stands for block n.
"""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from chunkd.protocol.chunk_format import (
    DATA_OFFSET,
    HASH_BYTES,
    block_count,
    chunk_mismatch_reason,
    decode_header,
    encode_header,
    hash_blocks,
)
from chunkd.protocol.fingerprints import FINGERPRINT_BYTES, fingerprints_of
from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES

_CHUNK_FILE_NAME = re.compile("[0-9a-f]{64}")
_DISK = Disk()


class ScannedFile(NamedTuple):
    """A chunk file that the scan at startup found, with the set of blocks that it contains."""

    written_ns: int
    chunk_id: bytes
    blocks: int


class BlockReadResult(NamedTuple):
    """The result of reading and verifying blocks of a cached chunk.

    `damaged` is the set of blocks that failed verification. `data` contains the blocks before the first damaged one,
    and `fingerprints` contains fast checksums of these blocks. `hashes` is the chunk's list of block hashes from the
    file's header, and is empty if that header is invalid.
    """

    data: memoryview
    fingerprints: bytes
    damaged: int
    hashes: bytes


def block_range_mask(first: int, stop: int) -> int:
    """Return a bitmask in which the bits of the block numbers [first, stop) are set."""
    return (1 << stop) - (1 << first)


def count_consecutive_blocks(blocks: int, first: int) -> int:
    """Return how many consecutive blocks, starting at block `first`, are in the bitmask."""
    rest = blocks >> first
    return (~rest & (rest + 1)).bit_length() - 1


def chunk_file_path(folder: str, chunk_id: bytes) -> str:
    """Return the path of a chunk's cache file."""
    name = chunk_id.hex()
    return f"{folder}/{name[:2]}/{name}"


def read_nowait(path: str, first: int, into: memoryview, fingerprints: bytes) -> bool:
    """Read blocks into a buffer without waiting for the disk, starting at block `first`.

    Returns whether all the blocks were in the page cache and match their fingerprints (fast checksums).
    """
    try:
        file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            count = _DISK.read_nowait(file, into, DATA_OFFSET + first * BLOCK_BYTES)
        finally:
            os.close(file)
    except OSError:
        return False
    return count == len(into) and fingerprints_of(into) == fingerprints


def read_blocks(
    path: str, chunk_id: bytes, length: int, hashes: bytes, first: int, stop: int, known_fingerprints: bytes
) -> BlockReadResult:
    """Read and verify the blocks [first, stop) of a cached chunk.

    `hashes` is the chunk's verified list of block hashes. `known_fingerprints` contains the fingerprints of these
    blocks, which are cheaper checksums. Either may be empty.
    """
    start = first * BLOCK_BYTES
    try:
        file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if not hashes:
                _, hashes = decode_header(os.pread(file, DATA_OFFSET, 0))
                if reason := chunk_mismatch_reason(chunk_id, length, hashes):
                    raise Corrupt("BadHeader", reason)
            data = memoryview(os.pread(file, min(stop * BLOCK_BYTES, length) - start, DATA_OFFSET + start))
        finally:
            os.close(file)
    except OSError, Corrupt:
        return BlockReadResult(memoryview(b""), b"", block_range_mask(0, block_count(length)), b"")
    fingerprints = fingerprints_of(data)
    if known_fingerprints and fingerprints == known_fingerprints:
        return BlockReadResult(data, fingerprints, 0, hashes)
    found, expected = hash_blocks(data), hashes[first * HASH_BYTES : stop * HASH_BYTES]
    if found == expected:
        return BlockReadResult(data, fingerprints, 0, hashes)
    offsets = range(0, len(expected), HASH_BYTES)
    wrong = [at // HASH_BYTES for at in offsets if found[at : at + HASH_BYTES] != expected[at : at + HASH_BYTES]]
    damaged = sum(1 << number for number in wrong) << first
    return BlockReadResult(
        data[: wrong[0] * BLOCK_BYTES], fingerprints[: wrong[0] * FINGERPRINT_BYTES], damaged, hashes
    )


def write_blocks(path: str, length: int, hashes: bytes | None, first: int, data: bytes) -> None:
    """Write complete blocks to a chunk's file. If `hashes` is given, also create the file and its header. Raises
    OSError."""
    if hashes is not None:
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    file = os.open(path, os.O_WRONLY | os.O_CLOEXEC | (0 if hashes is None else os.O_CREAT), 0o600)
    try:
        if hashes is not None:
            os.ftruncate(file, DATA_OFFSET + length)
            _write_fully(file, encode_header(length, hashes), 0)
        _write_fully(file, data, DATA_OFFSET + first * BLOCK_BYTES)
    finally:
        os.close(file)


def _write_fully(file: int, data: bytes, offset: int) -> None:
    if os.pwrite(file, data, offset) < len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def scan_cache_folder(folder: str) -> Iterator[ScannedFile]:
    """Yield the chunk files in the cache folder. Files without any block are deleted; foreign or unreadable files are
    ignored."""
    for number in range(256):
        with suppress(OSError), os.scandir(f"{folder}/{number:02x}") as entries:
            for entry in entries:
                if not (_CHUNK_FILE_NAME.fullmatch(entry.name) and entry.name.startswith(f"{number:02x}")):
                    continue
                with suppress(OSError):
                    stat = entry.stat()
                    if blocks := _written_blocks(entry.path, stat):
                        yield ScannedFile(stat.st_mtime_ns, bytes.fromhex(entry.name), blocks)
                    else:
                        os.unlink(entry.path)


def _written_blocks(path: str, stat: os.stat_result) -> int:
    """Return the set of blocks in a sparse file that contain no holes.

    If the file system does not report holes, the missing blocks just fail verification later.
    """
    length = stat.st_size - DATA_OFFSET
    if not 0 < length <= CHUNK_BYTES:
        return 0
    blocks = block_range_mask(0, block_count(length))
    if stat.st_blocks * 512 >= stat.st_size:
        return blocks
    file, at = os.open(path, os.O_RDONLY | os.O_CLOEXEC), DATA_OFFSET
    try:
        while (hole := os.lseek(file, at, os.SEEK_HOLE)) < stat.st_size:
            at = stat.st_size
            with suppress(OSError):  # ENXIO: the hole extends to the end
                at = os.lseek(file, hole, os.SEEK_DATA)
            blocks &= ~block_range_mask((hole - DATA_OFFSET) // BLOCK_BYTES, block_count(at - DATA_OFFSET))
            if at == stat.st_size:
                break
    finally:
        os.close(file)
    return blocks
