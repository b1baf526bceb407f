"""Reads a database in the order of its file, and sorts its rows by key. All functions block.

The leaves of a database are scattered over its file, so reading them in key order costs a hard drive one seek for each
page. This module is an external merge sort (Knuth, The Art of Computer Programming, volume 3, section 5.4):

1. It reads the file sequentially. After each **window** of the file, it writes the rows of that window's leaves in key
   order to a temporary file, as one **run**. The page cache holds the window, so the process needs little memory.
2. Long values are in overflow pages, which contain no key. A second pass over the file sorts them in the same way.
3. It merges the runs. Free pages look like leaves too, so only the leaves that the tree references are used.

One read transaction stays open during steps 1 and 2, so the database grows by the pages that are written meanwhile.

The runs are compressed, and lie in unnamed files. The finished copy is in key order, so its verification reads
sequentially too. A copy does not sort a database that fits into the page cache, but loads it. It keeps to the key
order, at the cost of the seeks, if the drive lacks space for the runs, if the database grows too much, or if too many
keys change meanwhile.
"""

import errno
import heapq
import mmap
import os
import random
import struct
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from compression import zstd
from contextlib import ExitStack, suppress
from itertools import batched, pairwise
from operator import itemgetter
from pathlib import Path
from typing import BinaryIO

import msgspec

from cluster.disk import free_bytes, sync_file
from cluster.errors import Corrupt
from cluster.limits import KIB, MIB
from metaraft.rows.lmdb import DATA_FILE, cacheable_database_bytes, used_bytes
from metaraft.rows.tree import LEAF, NODE_HEADER, OVERFLOW_REFERENCE, PAGE_HEADER, Root, Tree, child_pages

STEP_BYTES = 16 * MIB
"""How many bytes are read or written in one step. A hard drive needs a tenth of a second for them."""

GROWTH_SHARE_MAX = 1 / 8
"""The sort is abandoned if its read transaction makes the database grow by more than this fraction."""

_WINDOW_BYTES_MAX = 512 * MIB
_BLOCK_BYTES = 32 * KIB  # the unit in which a run is compressed; the merge keeps one block of each run in memory
_PIECE_BYTES = MIB
_QUEUED_READS = 256

_PROBES, _SLOW_PROBES_MIN, _SEEK_S = 64, 4, 0.002

_BLOCK_LENGTH = struct.Struct(">I")
_LOCATION = struct.Struct(">QI")  # the offset and the size of a long value; sorts by offset

# The flags of a page: a branch above leaves, a leaf of the tree, and a page that has the header of a leaf.
_PARENT, _REFERENCED, _SEEN = 1, 2, 4

_UNPARSABLE = struct.error, TypeError, IndexError
"""The errors of parsing a free page, which may contain anything and may change at any time."""

type Row = tuple[bytes, bytes]
type _Record = tuple[bytes, int, bytes]
"""A sort key, the number of the leaf that the record comes from, and the record's content."""

_encode = msgspec.msgpack.Encoder().encode
_decode_block = msgspec.msgpack.Decoder(list[_Record]).decode
_decode_rows = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None]]).decode


def needs_seeks(descriptor: int, size: int) -> bool:
    """Measure whether random reads of a file are slow, because much of it is uncached and on a hard drive.

    The kernel cannot tell, because pools, network shares and virtual drives hide their hardware.
    """
    slow = 0
    for offset in random.sample(range(size), _PROBES):
        began = time.monotonic()
        os.pread(descriptor, 1, offset)
        if (slow := slow + (time.monotonic() - began > _SEEK_S)) == _SLOW_PROBES_MIN:
            return True
    return False


def read_in_file_order(
    tree: Tree, directory: Path, scratch: Path, cleanup: ExitStack
) -> Generator[float, None, Iterator[Row] | None]:
    """Read the database in `directory` sequentially, if that is faster than key order. Yield the progress from 0 to 1
    after each step.

    Returns the rows in key order as they were at the first step, which stay readable until `cleanup` exits. Returns
    None if the caller should read the database itself: the drive is fast, the database is now in the page cache, or
    the sort has failed, for example for lack of space in the folder `scratch`.
    """
    size = used_bytes(tree.env)
    with suppress(OSError, Corrupt), (directory / DATA_FILE).open("rb", 0) as source, ExitStack() as undo:
        if not needs_seeks(source.fileno(), size):
            return None
        if size <= cacheable_database_bytes():
            for offset in range(0, size, STEP_BYTES):
                _load_into_page_cache(source.fileno(), offset, min(size, offset + STEP_BYTES))
                yield offset / size
            return None
        if free_bytes(scratch) < 3 * size:  # for the runs, the copy, and the growth of the database
            return None
        files = [undo.enter_context(tempfile.TemporaryFile(dir=scratch)) for _ in range(3)]
        with tree.env.begin() as txn:
            sort = _RowSort(source.fileno(), tree.page_bytes, tree.read_root(txn.id()), files)
            for _ in sort.write_runs(txn.stat()["leaf_pages"]):
                yield sort.progress
                if used_bytes(tree.env) > size * (1 + GROWTH_SHARE_MAX):
                    return None
        cleanup.push(undo.pop_all())
        return sort.merge_runs()
    return None


class _RowSort:
    """Sorts the rows of the tree at `root` in the open database file `source`, using three temporary `files`."""

    def __init__(self, source: int, page_bytes: int, root: Root, files: Sequence[BinaryIO]) -> None:
        self._source, self._page_bytes, self._root = source, page_bytes, root
        self._flags = bytearray(root[2] + 1)
        self._leaves = _SortedRuns(files[0], source, _encode_leaf_rows)
        self._locations = _SortedRuns(files[1], source)
        self._values = _SortedRuns(files[2], source)
        self.progress = 0.0

    def write_runs(self, leaf_count: int) -> Iterator[None]:
        """Read the file, and yield after each step. Raises Corrupt if the tree lacks any of its `leaf_count` leaves."""
        yield from self._flag_parents_of_leaves()
        yield from self._sort_leaves()
        if self._flags.count(_REFERENCED | _SEEN) != leaf_count:
            raise Corrupt("StoreRot", "a branch page of the database references a page that is not a leaf")
        yield from self._sort_long_values()

    def merge_runs(self) -> Iterator[Row]:
        """Yield all rows in key order. Raises OSError if a temporary file cannot be read."""
        values = self._values.merge(self._flags)
        for _, _, rows in self._leaves.merge(self._flags):
            for key, value in _decode_rows(rows):
                yield key, next(values, (key, 0, b""))[2] if value is None else value

    def _flag_parents_of_leaves(self) -> Iterator[None]:
        """Walk the upper levels of the tree. They have about one page in a thousand, so their seeks cost little."""
        (depth, top, last_page), size = self._root, self._page_bytes
        level = [top]
        for _ in range(depth - 2):
            above, level = sorted(level), []
            for group in batched(above, _QUEUED_READS, strict=False):
                for number in group:
                    os.posix_fadvise(self._source, number * size, size, os.POSIX_FADV_WILLNEED)
                for number in group:
                    level += child_pages(os.pread(self._source, size, number * size), number, last_page)
                yield
        for number in level:
            self._flags[number] = _PARENT if depth > 1 else _REFERENCED

    def _sort_leaves(self) -> Iterator[None]:
        size, end = self._page_bytes, len(self._flags) * self._page_bytes
        os.posix_fadvise(self._source, 0, 0, os.POSIX_FADV_SEQUENTIAL)
        for start in range(0, end, STEP_BYTES):
            # Loading first keeps the drive streaming, which it would stop doing while pages are being parsed.
            _load_into_page_cache(self._source, start, stop := min(end, start + STEP_BYTES))
            for offset in range(start, stop, size):
                self._add_page(offset // size, os.pread(self._source, size, offset))
                for runs in (self._leaves, self._locations):
                    if runs.is_full:
                        yield from runs.write_run()
            self.progress = stop / end
            yield
        yield from self._leaves.write_run()
        yield from self._locations.write_run()

    def _add_page(self, number: int, page: bytes) -> None:
        if self._flags[number] == _PARENT:
            for child in child_pages(page, number, self._root[2]):
                self._flags[child] |= _REFERENCED
            return
        with suppress(*_UNPARSABLE):
            own, _, kind, _, _ = PAGE_HEADER.unpack_from(page)
            if (own, kind) != (number, LEAF):
                return
            nodes = _leaf_nodes(page)
            at, (_, _, key_bytes) = nodes[0]
            self._leaves.add(page[at : at + key_bytes], number, number * len(page), len(page))
            for at, (size, is_long, key_bytes) in nodes:
                if is_long:
                    (first,) = OVERFLOW_REFERENCE.unpack_from(page, at + (key_bytes + 1 & ~1))
                    if first + size // len(page) >= len(self._flags):
                        return
                    location = _LOCATION.pack(first * len(page) + PAGE_HEADER.size, size)
                    self._locations.add(location + page[at : at + key_bytes], number, 0, 0)
            self._flags[number] |= _SEEN

    def _sort_long_values(self) -> Iterator[None]:
        for group in batched(self._locations.merge(self._flags), _QUEUED_READS, strict=False):
            for located, _, _ in group:
                offset, size = _LOCATION.unpack_from(located)
                os.posix_fadvise(self._source, offset, size, os.POSIX_FADV_WILLNEED)
            for located, leaf, _ in group:
                offset, size = _LOCATION.unpack_from(located)
                _load_into_page_cache(self._source, offset, offset + size)
                self._values.add(located[_LOCATION.size :], leaf, offset, size)
                if self._values.is_full:
                    yield from self._values.write_run()
            yield
        yield from self._values.write_run()


class _SortedRuns:
    """Sorts ranges of the file `source` by their keys, using the temporary `file`. `convert` turns the bytes of a range
    into the content of its record."""

    def __init__(self, file: BinaryIO, source: int, convert: Callable[[bytes], bytes] = bytes) -> None:
        self._file, self._source, self._convert = file, source, convert
        self._window_bytes = min(_WINDOW_BYTES_MAX, cacheable_database_bytes() // 2)
        self._waiting: list[tuple[bytes, int, int, int]] = []
        self._bounds = [0]  # run n lies between the offsets n and n + 1
        self.is_full = False
        """Whether the added ranges fill a window, so that `write_run` is due."""

    def add(self, key: bytes, leaf: int, offset: int, size: int) -> None:
        """Add a range that is in the page cache, and that follows the ranges that were added before."""
        self._waiting.append((key, leaf, offset, size))
        # The pages between the ranges fill the page cache too. Empty ranges are limited by their number.
        cached_bytes = max(offset + size - self._waiting[0][2], len(self._waiting) * mmap.PAGESIZE)
        self.is_full = cached_bytes >= self._window_bytes

    def write_run(self) -> Iterator[None]:
        """Write the added ranges as one run, and yield after each step."""
        waiting, self._waiting, self.is_full = self._waiting, [], False
        if not waiting:
            return
        file, parameter = self._file, zstd.CompressionParameter
        compressor = zstd.ZstdCompressor(options={parameter.compression_level: 1, parameter.checksum_flag: True})
        start, stop, synced = waiting[0][2], waiting[-1][2], file.tell()
        block: list[_Record] = []
        block_bytes = read_bytes = 0
        waiting.sort(reverse=True)
        while waiting:
            key, leaf, offset, size = waiting.pop()
            block.append((key, leaf, self._convert(os.pread(self._source, size, offset))))
            if (block_bytes := block_bytes + len(key) + size) >= _BLOCK_BYTES or not waiting:
                packed = compressor.compress(_encode(block), compressor.FLUSH_FRAME)
                file.write(_BLOCK_LENGTH.pack(len(packed)) + packed)
                block, block_bytes, read_bytes = [], 0, read_bytes + block_bytes
            # The syncs limit the data that a sync of the journal may have to wait for.
            if file.tell() >= synced + STEP_BYTES or not waiting:
                sync_file(file)
                os.posix_fadvise(file.fileno(), 0, synced := file.tell(), os.POSIX_FADV_DONTNEED)
            if read_bytes >= STEP_BYTES // 4:
                read_bytes = 0
                yield
        self._bounds.append(synced)
        # Frees the page cache for the next window. The pages that the member has mapped stay cached.
        os.posix_fadvise(self._source, start, max(1, stop - start), os.POSIX_FADV_DONTNEED)

    def merge(self, flags: bytearray) -> Iterator[_Record]:
        """Yield the records of all runs in key order, except those of the leaves that `flags` shows as free pages."""
        runs = (self._read_run(start, stop, flags) for start, stop in pairwise(self._bounds))
        return heapq.merge(*runs, key=itemgetter(0))

    def _read_run(self, offset: int, stop: int, flags: bytearray) -> Iterator[_Record]:
        file, loaded = self._file.fileno(), range(offset, offset)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)  # the kernel's own read-ahead would add a seek to each load
        ahead_bytes = min(STEP_BYTES, self._window_bytes // len(self._bounds))
        while offset < stop:
            if offset + _BLOCK_BYTES > loaded.stop < stop:
                os.posix_fadvise(file, loaded.start, max(1, offset - loaded.start), os.POSIX_FADV_DONTNEED)
                loaded = range(offset, min(stop, offset + ahead_bytes))
                _load_into_page_cache(file, loaded.start, loaded.stop)
            try:
                (size,) = _BLOCK_LENGTH.unpack(os.pread(file, _BLOCK_LENGTH.size, offset))
                block = zstd.decompress(os.pread(file, min(size, stop - offset), offset + _BLOCK_LENGTH.size))
            except (struct.error, zstd.ZstdError) as error:
                raise OSError(errno.EIO, f"a temporary file with sorted rows is damaged: {error}") from error
            offset += _BLOCK_LENGTH.size + size
            yield from (record for record in _decode_block(block) if flags[record[1]] & _REFERENCED)


def _leaf_nodes(page: bytes) -> list[tuple[int, tuple[int, ...]]]:
    """Return the offset of the key and the `NODE_HEADER` of each node of a leaf."""
    body, unpack = memoryview(page)[PAGE_HEADER.size :], NODE_HEADER.unpack_from
    key_offset = PAGE_HEADER.size + NODE_HEADER.size
    return [(at + key_offset, unpack(body, at)) for at in body[: PAGE_HEADER.unpack_from(page)[3]].cast("H")]


def _encode_leaf_rows(page: bytes) -> bytes:
    """Encode the keys and values of a leaf, with None for each long value."""
    rows = []
    with suppress(*_UNPARSABLE):
        for at, (size, is_long, key_bytes) in _leaf_nodes(page):
            value_at = at + (key_bytes + 1 & ~1)
            rows.append((page[at : at + key_bytes], None if is_long else page[value_at : value_at + size]))
    return _encode(rows)


def _load_into_page_cache(descriptor: int, start: int, stop: int) -> None:
    for offset in range(start, stop, _PIECE_BYTES):
        os.pread(descriptor, min(_PIECE_BYTES, stop - offset), offset)
