"""Reads LMDB's list of free pages, whose change shows which pages a commit has written.

The list is a second B-tree. Each of its rows, called a **record**, has a count and that many page numbers. A commit
takes its pages from the oldest records or from the end of the file, and adds a record with the pages that it has
replaced. Source: `mdb_page_alloc` and `mdb_freelist_save` in mdb.c of LMDB 1.0.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from metaraft.rows.tree import (
    BRANCH,
    FILE_HEADER,
    PAGE_HEADER,
    Node,
    Tree,
    child_pages,
    damaged_page_error,
    parse_leaf,
)

_NO_PAGE = (1 << 64) - 1


class _Page(NamedTuple):
    children: list[int]
    records: list[Node]
    overflow: list[int]


class FreeList:
    """The free list that a transaction has committed. `pages` has the numbers of the pages that store the list, from
    the oldest records to the newest.

    The methods raise Corrupt (StoreRot) if a page is damaged.
    """

    def __init__(
        self, tree: Tree, transaction: int, read: Callable[[int], bytes], previous: FreeList | None = None
    ) -> None:
        """Parse the list with `read`, which returns a page. Pages that the `previous` commit has too are not read."""
        root, _, _, self.last_page, _ = FILE_HEADER.unpack(tree.read_header(transaction))
        self.pages: list[int] = []
        self._tree, self._transaction, self._read = tree, transaction, read
        self._parsed: dict[int, _Page] = {}
        known, waiting = previous._parsed if previous else {}, [] if root == _NO_PAGE else [root]
        while waiting:
            if (number := waiting.pop()) in self._parsed:
                raise damaged_page_error(number, "is twice in the list of free pages")
            if (page := known.get(number)) is None:
                page = self._parse(number, self._read_new_page(number) if previous or number == root else read(number))
            self._parsed[number] = page
            self.pages += (number, *page.overflow)
            waiting += reversed(page.children)

    def __iter__(self) -> Iterator[int]:
        """Yield the numbers of all free pages."""
        for page in self._parsed.values():
            yield from chain(*self._numbers(page.records))

    def changes_since(self, previous: FreeList) -> tuple[set[int], set[int]]:
        """Return the pages that this commit has written, and the pages of the previous commit that it has freed."""
        before, after = previous._records_outside(self), self._records_outside(previous)
        for _, value in after - before:
            if isinstance(value, tuple):
                self._read_new_page(value[0])
        taken = set(range(previous.last_page + 1, self.last_page + 1)).union(*self._numbers(before - after))
        given = set[int]().union(*self._numbers(after - before))
        return taken - given, given - taken

    def _read_new_page(self, number: int) -> bytes:
        if PAGE_HEADER.unpack_from(page := self._read(number))[1] != self._transaction:
            raise damaged_page_error(number, "has an outdated list of free pages")
        return page

    def _records_outside(self, other: FreeList) -> set[Node]:
        return {one for number in self._parsed.keys() - other._parsed.keys() for one in self._parsed[number].records}

    def _parse(self, number: int, page: bytes) -> _Page:
        if PAGE_HEADER.unpack_from(page)[2] == BRANCH:
            return _Page(child_pages(page, number, self.last_page), [], [])
        records, overflow = parse_leaf(page, number), list[int]()
        for _, value in records:
            if isinstance(value, tuple):
                overflow += self._tree.pages_of_value(*value)
        return _Page([], records, overflow)

    def _numbers(self, records: Iterable[Node]) -> Iterator[list[int]]:
        for _, value in records:
            content = self._tree.node_value(value, self._read)
            numbers = memoryview(content)[: len(content) & ~7].cast("Q")
            yield numbers[1 : 1 + numbers[0]].tolist() if numbers else []
