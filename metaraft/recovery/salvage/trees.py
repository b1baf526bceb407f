"""Reads the rows of one transaction from a damaged database, and finds the gaps between them. All functions block.

LMDB never overwrites a page in use, so a file also has outdated pages, whose rows have valid checksums too. A page
counts only if it is reachable from the root, or if the list of free pages is intact and does not contain it. The second
rule recovers the pages below a lost branch page.
"""

import heapq
import mmap
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from metaraft.recovery.salvage.gaps import ALL_ROWS, Gaps, KeyRange, single_key_range
from metaraft.recovery.salvage.pages import NO_PAGE, MetaPage, Page, PageFile, SalvagedRow
from metaraft.rows.schema import APPLIED_KEY
from metaraft.rows.tree import BRANCH, LEAF

_DEPTH_MAX = 32  # LMDB's CURSOR_STACK, its maximum tree depth
_FREE, _REACHED, _CHILD = 1, 2, 3
_ANY_KEY: KeyRange = (b"", ALL_ROWS[1])
_END = SalvagedRow(ALL_ROWS[1], b"", "good")


@dataclass(frozen=True)
class Tree:
    """The B-tree of one transaction in a database file. `is_compact` means that the file has no outdated pages left
    over from earlier transactions."""

    file: PageFile
    meta: MetaPage
    is_compact: bool

    def rows(self, gaps: Gaps, work: Path) -> Iterator[SalvagedRow]:
        """Yield the tree's intact rows and the damaged rows that could be corrected, in key order. Adds to `gaps` the
        key ranges in which rows may be missing."""
        with tempfile.TemporaryFile(dir=work) as scratch:
            # The file must not be sparse, because writing to a memory-mapped hole raises SIGBUS on a full drive.
            for _ in range(self.file.count // mmap.PAGESIZE + 1):
                scratch.write(bytes(mmap.PAGESIZE))
            scratch.flush()
            with mmap.mmap(scratch.fileno(), 0) as marks:
                start = b""
                for row, follows in heapq.merge(*_TreeWalk(self, marks).sorted_row_iterators()):
                    if not follows:
                        gaps.add((start, row.key))
                    if row.state != "good":
                        gaps.add(single_key_range(row.key))
                    if row.stored:
                        yield row
                    start = row.key + b"\0"
                gaps.add((start, _END.key))


def find_trees(file: PageFile, *, is_compact: bool) -> list[Tree]:
    """Return the B-trees that the LMDB file's meta pages point to. If a meta page is lost, the newest page from which
    the first row can be reached is used as a root."""
    metas = [*file.meta_pages()]
    if len(metas) < 2 - is_compact:
        found = (
            (file.parse_page(one).transaction, depth, one)
            for one in range(file.count)
            if (depth := _depth_to_first_row(file, one))
        )
        transaction, _, root = max(found, default=(0, 0, NO_PAGE))
        if all(root != one.root for one in metas):
            metas.append(MetaPage(root, -1, NO_PAGE, -1, file.count, transaction))
    return [Tree(file, one._replace(transaction=NO_PAGE) if is_compact else one, is_compact) for one in metas]


def rows_from_all_pages(file: PageFile, gaps: Gaps) -> Iterator[tuple[int, SalvagedRow]]:
    """Yield the valid rows within the lost key ranges `gaps` from all pages, including outdated pages. Each row comes
    with the transaction that wrote its page."""
    for page in map(file.parse_page, range(2, file.count)):
        for node in () if page.kind == BRANCH else page.nodes:
            if node.key in gaps and (row := file.parse_row(node, page, NO_PAGE)).state == "good":
                yield page.transaction, row


def _depth_to_first_row(file: PageFile, number: int) -> int:
    """Return the number of tree levels from a page down to the first row of the database, or 0 if the page does not
    lead to that row."""
    transaction = NO_PAGE
    for depth in range(1, _DEPTH_MAX):
        page = file.parse_page(number)
        if not page.nodes or page.transaction > transaction:
            break
        if page.kind != BRANCH:
            return depth * (page.nodes[0].key == APPLIED_KEY)
        number, transaction = page.nodes[0].size, page.transaction
    return 0


class _TreeWalk:
    """A traversal of one damaged B-tree. `marks` has one status byte for each page. In a sequence of rows, None
    represents any number of lost rows."""

    def __init__(self, tree: Tree, marks: mmap.mmap) -> None:
        self._file, self._meta, self._marks = tree.file, tree.meta, marks
        self._free_pages = 0
        self._has_holes = self._has_other_depth = False
        self._is_free_list_intact = tree.is_compact or (
            self._mark_free_pages(tree.meta.free_root, 1) and self._free_pages == tree.meta.free_pages
        )

    def sorted_row_iterators(self) -> list[Iterator[tuple[SalvagedRow, bool]]]:
        """Return one sorted iterator of rows for the tree, and one for each subtree that has lost its parent. Each row
        comes with a flag that is True if no row is missing directly before it."""
        for _ in self._rows_in_subtree(self._meta.root, _ANY_KEY, 1):
            pass
        is_root = not self._has_other_depth
        tops = self._orphaned_subtree_roots() if self._is_free_list_intact and (self._has_holes or not is_root) else []
        return [
            self._iter_subtree_rows_with_gap_flags(self._meta.root, is_root=is_root),
            *(self._iter_subtree_rows_with_gap_flags(one, is_root=False) for one in tops),
        ]

    def _iter_subtree_rows_with_gap_flags(self, number: int, *, is_root: bool) -> Iterator[tuple[SalvagedRow, bool]]:
        follows = is_root
        for row in self._rows_in_subtree(number, _ANY_KEY, 1):
            if row is not None:
                yield row, follows
            follows = row is not None
        if is_root:
            yield _END, follows

    def _usable_page(self, number: int) -> Page | None:
        page = self._file.parse_page(number)
        is_usable = page.nodes and (page.kind == LEAF or (page.kind == BRANCH and page.is_tiled))
        return page if is_usable and page.transaction <= self._meta.transaction else None

    def _rows_in_subtree(self, number: int, keys: KeyRange, depth: int) -> Iterator[SalvagedRow | None]:
        page = self._usable_page(number) if depth < _DEPTH_MAX and keys[0] < keys[1] else None
        # Either the page pointer or the list of free pages is damaged.
        if page is not None and self._marks[number] == _FREE:
            page, self._is_free_list_intact = None, False
        if page is not None and page.kind == BRANCH:
            self._marks[number] = _REACHED
            bounds = pairwise([keys[0], *(node.key for node in page.nodes[1:]), keys[1]])
            for node, (start, stop) in zip(page.nodes, bounds, strict=True):
                yield from self._rows_in_subtree(node.size, (max(start, keys[0]), min(stop, keys[1])), depth + 1)
        elif page is not None and (rows := self._rows_in_leaf(page, keys)):
            self._marks[number] = _REACHED
            self._has_other_depth |= depth != self._meta.depth
            yield from rows
        else:
            self._has_holes = True
            yield None

    def _rows_in_leaf(self, page: Page, keys: KeyRange) -> list[SalvagedRow | None]:
        """Return the rows of a leaf page, with None where rows may be lost. Returns an empty list if the leaf has keys
        outside the range `keys`."""
        found = (
            self._file.parse_row(one, page, self._meta.transaction) if one.is_in_use else None for one in page.nodes
        )
        rows = [None if row is None or row.state == "bad" else row for row in found]
        named = [*filter(None, rows)]
        if not all(keys[0] <= row.key < keys[1] for row in named):
            return []
        if any(one.key >= other.key for one, other in pairwise(named)):
            return [None, *(one for row in sorted({*named}) if row.state == "good" for one in (row, None))]
        return rows if page.is_tiled else [*rows, None]

    def _orphaned_subtree_roots(self) -> list[int]:
        numbers = range(2, min(self._file.count, self._meta.last_page + 1))
        for number in numbers:
            if self._marks[number] in (0, _CHILD) and (page := self._usable_page(number)) and page.kind == BRANCH:
                for node in page.nodes:
                    if node.size in numbers and not self._marks[node.size]:
                        self._marks[node.size] = _CHILD
        return [number for number in numbers if not self._marks[number] and self._usable_page(number)]

    def _mark_free_pages(self, number: int, depth: int) -> bool:
        """Mark the pages that the subtree `number` of the free page list contains. Returns whether that subtree is
        intact."""
        if (
            (page := self._usable_page(number)) is None
            or not page.is_tiled
            or self._marks[number]
            or depth == _DEPTH_MAX
        ):
            return number == NO_PAGE
        self._marks[number] = _REACHED
        if page.kind == BRANCH:
            return all(self._mark_free_pages(node.size, depth + 1) for node in page.nodes)
        for node in page.nodes:
            value = self._file.node_value(node, self._meta.transaction)
            if not value or len(value) % 8:
                return False
            listed = memoryview(value).cast("Q")
            for free in listed[1 : listed[0] + 1]:
                if not 2 <= free <= self._meta.last_page or (free < self._file.count and self._marks[free]):
                    return False
                if free < self._file.count:
                    self._marks[free] = _FREE
                self._free_pages += 1
        return True
