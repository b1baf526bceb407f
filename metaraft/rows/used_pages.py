"""Verifies the pages that LMDB reads for a write transaction (`metaraft.rows.verified_writes`).

* A page is verified before LMDB reads it, because LMDB follows any pointer in it, and may crash.
* The pages are verified again before a result is used (`UsedPages.confirm`). In between, the kernel may have evicted a
  page and read it again, from a drive that has lost its write.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from ctypes import addressof, c_char, memmove
from itertools import chain
from operator import attrgetter

import msgspec
from awscrt.checksums import crc64nvme

from metaraft.rows.page_checksums import CHECKSUM_MASK
from metaraft.rows.tree import (
    KEY_OFFSET,
    LOWER_WORD,
    MAX_KEY,
    PAGE_HEADER,
    POINTERS_WORD,
    UPPER_WORD,
    damaged_page_error,
)
from metaraft.rows.verified_pages import Commit, VerifiedBranch, VerifiedPages, VerifiedTree

UNSPILLED_PAGES_MAX = 120_000
"""A number of changed pages that LMDB surely keeps in memory. From 131,071 on, it **spills** some of them: it writes
them to the file before the commit, and reads them from there."""


class Leaf(msgspec.Struct, eq=False, gc=False):
    """A verified leaf of a committed tree. It covers the keys from `low` to before `high`, and lies below `branches`.

    LMDB continues a search for a key above `last` in the next leaf. `used` is at most the size of the leaf's rows in
    bytes, and `free` at most the space that is left.
    """

    number: int
    low: bytes
    high: bytes
    last: bytes
    branches: tuple[VerifiedBranch, ...]
    used: int
    free: int


_NO_LEAF = Leaf(0, b"", b"", b"", (), 0, 0)
_NUMBER, _BRANCHES = attrgetter("number"), attrgetter("branches")

type _Path = tuple[bytes, bytes, tuple[VerifiedBranch, ...]]
"""The key range of a branch page that lies directly above leaves, and all branches from the root down to it."""


class UsedPages(VerifiedPages):
    """The pages of the last commit that a write transaction has used.

    The methods raise Corrupt (StoreRot) if they find a damaged or outdated page.
    """

    def __init__(self, tree: VerifiedTree, commit: Commit) -> None:
        super().__init__(tree, commit, may_be_cold=True)
        self.leaves = [_NO_LEAF]
        """The verified leaves in key order, after a sentinel."""
        self.unconfirmed_leaves: set[Leaf] = set()
        """The leaves that were used since the last `confirm`."""
        self.last_leaf = _NO_LEAF
        """The last result of `leaf_for` since the last `confirm`. Most changes follow a lookup in the same leaf."""
        self.changed_bytes = 0
        """The size of the rows that the transaction has written or deleted."""
        self._lows = [b""]
        self._paths: list[_Path] = [(b"", b"", ())]
        self._path_lows = [b""]
        self._copy = bytearray(tree.page_bytes)
        self._copy_address, self._words = addressof(c_char.from_buffer(self._copy)), memoryview(self._copy).cast("H")
        self._branches: dict[int, VerifiedBranch] = {}
        self._unconfirmed_pages: set[int] = set()

    @property
    def may_have_spilled(self) -> bool:
        """Whether the transaction may have changed too many pages for memory. It can have copied and split each
        verified leaf, and its other new pages are a quarter full on average."""
        pages = 3 * len(self.leaves) + 4 * self.changed_bytes // self.tree.page_bytes
        return self.changed_bytes > 0 and pages > UNSPILLED_PAGES_MAX

    def leaf_for(self, key: bytes) -> Leaf:
        """Verify the pages that LMDB reads to look up a key, and return the key's leaf."""
        if key >= (leaf := self.leaves[bisect_right(self._lows, key) - 1]).high:
            leaf = self._verify_path(key + b"\0")
        self.unconfirmed_leaves.add(leaf)
        self.last_leaf = leaf
        return leaf

    def leaf_below(self, key: bytes) -> Leaf:
        """Verify and return the leaf for the keys just below `key`, which must not be empty."""
        if key > (leaf := self.leaves[bisect_left(self._lows, key) - 1]).high:
            leaf = self._verify_path(key)
        self.unconfirmed_leaves.add(leaf)
        return leaf

    def leaf_from(self, key: bytes) -> Leaf:
        """Verify the pages that LMDB reads to find the first row at or after a key, and return the last such leaf."""
        leaf = self.leaf_for(key)
        return leaf if key <= leaf.last or leaf.high == MAX_KEY else self.leaf_for(leaf.high)

    def branches_above(self, key: bytes) -> Iterator[tuple[bytes, bytes, int]]:
        """Yield the key range and the number of children of each branch page on the path to a key."""
        low, high = b"", MAX_KEY
        for branch in self.leaf_for(key).branches:
            yield low, high, len(branch.pointers)
            own_low, _, own_high = branch.child_below(key + b"\0")
            low, high = max(low, own_low), min(high, own_high)

    def verify_value(self, value: memoryview) -> None:
        """Verify the pages of a value that LMDB has returned, unless this transaction may have written them."""
        at, page_bytes = self.tree.offset_of(value), self.tree.page_bytes
        if 0 <= at < (self.commit.root[2] + 1) * page_bytes and not self.may_have_spilled:
            for number in range(at // page_bytes, (at + len(value) - 1) // page_bytes + 1):
                self.read_page(number)
                self._unconfirmed_pages.add(number)

    def confirm(self, others: Iterable[int] = ()) -> None:
        """Verify once more the pages that were used since the last call, and the pages `others`."""
        leaves, pages = self.unconfirmed_leaves, self._unconfirmed_pages
        file, size, checksums = self.tree.map, self.tree.page_bytes, self.commit.checksums
        pages.update(others, map(_NUMBER, leaves))
        for branch in {*chain(*{*map(_BRANCHES, leaves)})}:
            if not branch.page.startswith(branch.place):
                pages.add(branch.number)
        for number in pages:
            if crc64nvme(file[(at := number * size) : at + size]) & CHECKSUM_MASK != checksums[number]:
                self.reject_page(number)
        pages.clear()
        leaves.clear()
        self.last_leaf = _NO_LEAF

    def _verify_path(self, limit: bytes) -> Leaf:
        """Verify and add the leaf for the keys just below `limit`."""
        low, high, branches = self._paths[bisect_left(self._path_lows, limit) - 1]
        if limit > high:
            low, high, branches = self._verify_branches(limit)
        (_, number, last_page), page, words = self.commit.root, self._copy, self._words
        if branches:
            own_low, number, own_high = branches[-1].child_below(limit)
            low, high = own_low or low, own_high if own_high is not MAX_KEY else high
        if number > last_page:
            raise damaged_page_error(number, "lies beyond the end of the file")
        memmove(self._copy_address, self.tree.address + number * (size := len(page)), size)  # releases the GIL
        if crc64nvme(page) & CHECKSUM_MASK != self.commit.checksums[number]:
            self.reject_page(number)
        at = words[POINTERS_WORD - 1 + ((lower := words[LOWER_WORD]) >> 1)] + KEY_OFFSET
        used = size - PAGE_HEADER.size - words[UPPER_WORD] + lower
        leaf = Leaf(number, low, high, bytes(page[at : at + words[at - 2 >> 1]]), branches, used, size - used)
        self._lows.insert(position := bisect_right(self._lows, low), low)
        self.leaves.insert(position, leaf)
        return leaf

    def _verify_branches(self, limit: bytes) -> _Path:
        """Verify and add the branches above the leaf for the keys just below `limit`."""
        (depth, number, _), low, high, branches = self.commit.root, b"", MAX_KEY, list[VerifiedBranch]()
        for _ in range(depth - 1):
            if branches:
                own_low, number, own_high = branches[-1].child_below(limit)
                low, high = own_low or low, own_high if own_high is not MAX_KEY else high
            if (branch := self._branches.get(number)) is None or not branch.page.startswith(branch.place):
                branch = self._branches[number] = self.read_branch(number)
            branches.append(branch)
        self._path_lows.insert(position := bisect_right(self._path_lows, low), low)
        self._paths.insert(position, path := (low, high, tuple(branches)))
        return path
