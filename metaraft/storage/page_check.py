"""Verifies pages that have no checksums yet: those of a whole database, or of its last commit. All functions block.

The pages are parsed without LMDB, which a damaged page could crash. They are read in the order of the file, because a
hard drive would need a seek for each page in the order of the keys.
"""

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import batched
from pathlib import Path

from cluster.errors import Corrupt
from cluster.limits import KIB, MIB
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash, verify_and_strip_checksum
from metaraft.rows.free_list import FreeList
from metaraft.rows.lmdb import cacheable_database_bytes
from metaraft.rows.memory import MemoryRows
from metaraft.rows.page_checksums import PageChecksums, page_checksum
from metaraft.rows.schema import Kind
from metaraft.rows.tree import (
    BRANCH,
    FILE_HEADER,
    MAX_KEY,
    OVERFLOW,
    PAGE_HEADER,
    Node,
    Tree,
    child_pages,
    damaged_page_error,
    parse_branch,
    parse_leaf,
)
from metaraft.storage.inspect import AppliedRow, read_applied_index_row, set_hash_mismatch_error, set_hash_to_bytes

_PREFETCH_PAGES = 256

_CACHE_BYTES_PER_SORTED_PAGE = 2 * KIB
"""Limits the number of pages that are sorted by their place in the file, so that their keys take about 3 % of the
memory."""


def compute_checksums(
    tree: Tree, file: Path, transaction: int, checksums: PageChecksums, on_piece: Callable[[], object] = int
) -> None:
    """Fill the table from the pages as they are. `on_piece` may raise to stop. Raises OSError if the drive fails.

    Verify the rows afterwards, not before, so that no page can become outdated between the two steps unnoticed.
    """
    header, size = tree.read_header(transaction), tree.page_bytes
    with file.open("rb") as opened:
        if (last_page := FILE_HEADER.unpack(header)[3]) * size >= len(tree.map):
            raise damaged_page_error(transaction & 1, "names a wrong size")
        checksums.grow(last_page)
        for first in range(0, last_page + 1, MIB // size):
            on_piece()
            piece = memoryview(opened.read(min(MIB, (last_page + 1 - first) * size)))
            for at in range(0, len(piece), size):
                checksums.entries[first + at // size] = page_checksum(piece[at : at + size])
    checksums.entries[transaction & 1] = page_checksum(header)
    checksums.publish(transaction)


def verify_all_pages(tree: Tree, file: Path, transaction: int) -> None:
    """Verify that the tree is well-formed, that none of its pages counts as free, and that its rows have the stored set
    hash.

    Raises Corrupt (RowRot, StoreRot, SetHashWrong) if not, and OSError if the drive fails.
    """
    with file.open("rb", buffering=0) as opened:
        applied, total = _sum_rows(_Walk(tree, opened.fileno(), transaction).rows())
    if (found := set_hash_to_bytes(total % SET_HASH_MODULUS)) != applied.set_hash:
        raise set_hash_mismatch_error(applied.index, found, applied.set_hash)


def verify_commit(tree: Tree, transaction: int, written: set[int], freed: set[int]) -> None:
    """Verify the pages that a commit has written, given that the pages which it has freed are intact.

    The commit must refer to exactly the written pages in place of the freed pages, and its rows must account for the
    change of the set hash. Raises Corrupt if not.
    """
    old, new = _PagesOfCommit(tree, transaction - 1, freed), _PagesOfCommit(tree, transaction, written)
    if old.references - new.references != freed or new.references - old.references != written:
        raise damaged_page_error(transaction & 1, "names a tree that differs from its list of free pages")
    if old.hash_of_other_rows(new) != new.hash_of_other_rows(old):
        raise damaged_page_error(transaction & 1, "names a tree whose rows have a wrong checksum")


class _PagesOfCommit:
    """The rows in some pages of a commit, and the pages that these pages and the commit's header refer to."""

    def __init__(self, tree: Tree, transaction: int, numbers: set[int]) -> None:
        self._tree = tree
        free_root, _, root, self._last_page, _ = FILE_HEADER.unpack(tree.read_header(transaction))
        self.references: set[int] = set()
        self.nodes = {*self._nodes_below(root, numbers)}
        if free_root <= self._last_page:
            deque(self._nodes_below(free_root, numbers), maxlen=0)

    def hash_of_other_rows(self, other: _PagesOfCommit) -> int:
        """Return the commit's set hash without the rows that `other` lacks."""
        rows = [(key, self._read_value(value)) for key, value in self.nodes - other.nodes]
        applied, total = _sum_rows(rows)
        return (int.from_bytes(applied.set_hash) - total) % SET_HASH_MODULUS

    def _nodes_below(self, number: int, numbers: set[int]) -> Iterator[Node]:
        if number in self.references:
            raise damaged_page_error(number, "is used twice")
        self.references.add(number)
        if number not in numbers:
            return
        if PAGE_HEADER.unpack_from(page := self._tree.read_page(number, self._last_page))[2] == BRANCH:
            for child in child_pages(page, number, self._last_page):
                yield from self._nodes_below(child, numbers)
            return
        for key, value in parse_leaf(page, number):
            if isinstance(value, tuple):
                self.references.update(self._tree.pages_of_value(*value))
            yield key, value

    def _read_value(self, value: bytes | tuple[int, int]) -> bytes:
        return self._tree.node_value(value, partial(self._tree.read_page, last_page=self._last_page))


def _sum_rows(rows: Iterable[tuple[bytes, bytes]]) -> tuple[AppliedRow, int]:
    """Verify stored rows. Return the row with the applied index, and the sum of the hashes of the replicated rows."""
    total, local = 0, MemoryRows()
    for key, stored in rows:
        value = verify_and_strip_checksum(key, stored)
        if key[0] == Kind.LOCAL:
            local.put(key, value)
        else:
            total += row_hash(key, stored)
    return read_applied_index_row(local), total


class _Walk:
    """Visits each page of a committed tree once."""

    def __init__(self, tree: Tree, file: int, transaction: int) -> None:
        self._tree, self._file = tree, file
        self._depth, self._root, last_page = tree.read_root(transaction)
        self._is_claimed = bytearray(last_page + 1)
        self._sorted_max = max(_PREFETCH_PAGES, cacheable_database_bytes() // _CACHE_BYTES_PER_SORTED_PAGE)
        free = FreeList(tree, transaction, self._read)
        for numbers in (0, 1), free.pages, free:
            for number in numbers:
                self._claim(number)

    def rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the key and the stored bytes of each row, in no order."""
        long_values: list[tuple[int, int, bytes]] = []
        for leaves in batched(self._leaves(self._root, b"", MAX_KEY, self._depth), self._sorted_max, strict=False):
            for number, low, high in self._in_file_order([*leaves], lambda _: 1):
                nodes = parse_leaf(self._read(self._claim(number)), number)
                keys = [key for key, _ in nodes]
                if keys[0] < low or keys[-1] >= high or keys != sorted({*keys}):
                    raise Corrupt("StoreRot", f"page {number} of the database has rows that no search finds")
                for key, value in nodes:
                    if isinstance(value, tuple):
                        long_values.append((*value, key))
                    else:
                        yield key, value
                if len(long_values) >= self._sorted_max:
                    yield from self._read_long_values(long_values)
        yield from self._read_long_values(long_values)

    def _leaves(self, number: int, low: bytes, high: bytes, depth: int) -> Iterator[tuple[int, bytes, bytes]]:
        if depth == 1:
            yield number, low, high
            return
        keys, children = parse_branch(self._read(self._claim(number)), number).entries()
        for child in children if depth > 2 else ():
            self._prefetch(child, 1)
        for at, child in enumerate(children):
            yield from self._leaves(child, max(low, keys[at]), min(high, keys[at + 1]), depth - 1)

    def _read_long_values(self, values: list[tuple[int, int, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        for first, size, key in self._in_file_order(values, lambda one: len(self._tree.pages_of_value(*one[:2]))):
            if PAGE_HEADER.unpack_from(self._read(first))[:3:2] != (first, OVERFLOW):
                raise damaged_page_error(first, "has a wrong header")
            yield key, self._tree.node_value((first, size), lambda number: self._read(self._claim(number)))
        values.clear()

    def _in_file_order[T: tuple[int, *tuple[object, ...]]](
        self, items: list[T], count_pages: Callable[[T], int]
    ) -> Iterator[T]:
        """Sort and yield items that start with a page number, and prefetch their pages."""
        items.sort()
        for group in batched(items, _PREFETCH_PAGES, strict=False):
            for one in group:
                self._prefetch(one[0], count_pages(one))
            yield from group

    def _prefetch(self, first: int, count: int) -> None:
        if first < len(self._is_claimed):
            size = self._tree.page_bytes
            os.posix_fadvise(self._file, first * size, count * size, os.POSIX_FADV_WILLNEED)

    def _claim(self, number: int) -> int:
        if number >= len(self._is_claimed) or self._is_claimed[number]:
            raise damaged_page_error(number, "is used twice, or lies beyond the end of the file")
        self._is_claimed[number] = True
        return number

    def _read(self, number: int) -> bytes:
        size = self._tree.page_bytes
        if number >= len(self._is_claimed) or len(page := os.pread(self._file, size, number * size)) < size:
            raise damaged_page_error(number, "lies beyond the end of the file")
        return page
