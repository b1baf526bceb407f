"""Verifies the pages that a transaction uses against the table of their checksums (`metaraft.rows.page_checksums`).

* A page is verified before LMDB reads it, because LMDB follows any pointer in it, and may crash.
* All pages from the root to a leaf are verified. So the leaf is the current one for its key range: no row in it is
  outdated, and no row of that range is hidden.
* The pages are verified again before a result is used (`PageVerifier.confirm`). In between, the kernel may have evicted
  a page and read it again, from a drive that has lost its write.
"""

import time
from bisect import bisect_left, bisect_right
from collections.abc import Buffer, Iterable, Iterator

import lmdb

from cluster.errors import Corrupt
from metaraft.rows.page_checksums import PageChecksums, page_checksum
from metaraft.rows.tree import (
    BRANCHES_CACHED_MAX,
    FILE_HEADER,
    KEY_OFFSET,
    MAX_KEY,
    PAGE_HEADER,
    Bisect,
    BranchPage,
    Root,
    Tree,
    damaged_page_error,
)

UNSPILLED_PAGES_MAX = 120_000
"""A number of changed pages that LMDB surely keeps in memory. From 131,071 on, it **spills** some of them: it writes
them to the file before the commit, and reads them from there."""

_UPDATE_POLL_S = 0.0001

# Indexes of 16-bit words in a page: the size of the pointer array, the offset of the first node, and the first pointer.
_LOWER, _UPPER, _POINTERS = 10, 11, 12


class _VerifiedBranch(BranchPage):
    """A copy of a branch page with this `checksum`. Comparing it with the page's `place` in the map takes a fraction of
    the time of a checksum."""

    __slots__ = ("checksum", "number", "place")

    def __init__(self, page: bytes, number: int, checksum: int, place: memoryview) -> None:
        super().__init__(page)
        self.number, self.checksum, self.place = number, checksum, place


class VerifiedTree(Tree):
    """The B-tree of a member's database, together with the checksums of its pages."""

    def __init__(self, env: lmdb.Environment, checksums: PageChecksums) -> None:
        super().__init__(env)
        self.checksums = checksums
        self.verified_branches: dict[int, _VerifiedBranch] = {}
        self._verified_header: tuple[int, bytes, Root] = -1, b"", (0, 0, 0)

    def begin(self, *, may_be_cold: bool = False) -> tuple[lmdb.Transaction[memoryview], PageVerifier]:
        """Begin a read transaction, and return it together with a verifier for its pages.

        Raises Corrupt (StoreRot) if the file's header is damaged, or if another process has not yet entered its last
        commit into the table. Raises lmdb.Error if LMDB fails.
        """
        tried, checksums = None, self.checksums
        while True:
            txn = self.env.begin(buffers=True)
            transaction = txn.id()
            while checksums.is_updating and checksums.transaction < transaction:
                time.sleep(_UPDATE_POLL_S)
            try:
                return txn, PageVerifier(self, self.verify_header(transaction), may_be_cold=may_be_cold)
            # The error may be a false alarm, if two commits have overwritten the header since the transaction began.
            except Corrupt:
                txn.abort()
                if transaction == tried:
                    raise
                tried = transaction

    def verify_header(self, transaction: int) -> Root:
        """Return the root of the tree that a transaction has committed. Raises Corrupt (StoreRot) if the file does not
        have that transaction's header."""
        checksums, verified = self.checksums, self._verified_header
        if verified[0] == transaction and verified[1] == self.read_header(transaction):
            return verified[2]
        is_covered, header = transaction <= checksums.transaction, self.read_header(transaction)
        _, depth, page, last_page, written_by = FILE_HEADER.unpack(header)
        if not is_covered or written_by != transaction or page_checksum(header) != checksums.entries[transaction & 1]:
            raise wrong_checksum_error(transaction & 1)
        self._verified_header = transaction, header, (root := (depth, page, last_page))
        return root


class Leaf:
    """A verified leaf of a committed tree. It covers the keys from `low` to before `high`, and lies below `branches`.

    LMDB continues a search for a key above `last` in the next leaf. `used` is the size of the leaf's rows in bytes.
    """

    __slots__ = ("branches", "high", "last", "low", "number", "used")

    def __init__(
        self, number: int, low: bytes, high: bytes, last: bytes, branches: list[_VerifiedBranch], used: int
    ) -> None:
        self.number, self.low, self.high, self.last, self.branches, self.used = number, low, high, last, branches, used


_NO_LEAF = Leaf(0, b"", b"", b"", [], 0)


class PageVerifier:
    """Verifies the pages of the tree at `root` for one transaction. With `may_be_cold`, it waits for each page without
    the GIL.

    The methods raise Corrupt (StoreRot) if they find a damaged or outdated page.
    """

    def __init__(self, tree: VerifiedTree, root: Root, *, may_be_cold: bool) -> None:
        self.tree = tree
        self.root = root
        self.leaves = [_NO_LEAF]
        """The verified leaves in key order, after a sentinel."""
        self.changed_bytes = 0
        """The size of the rows that the transaction has written or deleted."""
        self._lows = [b""]
        self._checksums = tree.checksums.entries_up_to(root[2])
        self._may_be_cold = may_be_cold
        self._preloaded: set[int] = set()  # branch pages
        self._used_leaves: set[Leaf] = set()  # since the last `confirm`
        self._used_pages: set[int] = set()

    @property
    def may_have_spilled(self) -> bool:
        """Whether the transaction may have changed too many pages for memory. It can have copied and split each
        verified leaf, and its other new pages are a quarter full on average."""
        pages = 3 * len(self.leaves) + 4 * self.changed_bytes // self.tree.page_bytes
        return self.changed_bytes > 0 and pages > UNSPILLED_PAGES_MAX

    def leaf_for(self, key: bytes) -> Leaf:
        """Verify the pages that LMDB reads to look up a key, and return the key's leaf."""
        if key >= (leaf := self.leaves[bisect_right(self._lows, key) - 1]).high:
            leaf = self._verify_path(key, bisect_right)
        self._used_leaves.add(leaf)
        return leaf

    def leaf_below(self, key: bytes) -> Leaf:
        """Verify and return the leaf for the keys just below `key`, which must not be empty."""
        if key > (leaf := self.leaves[bisect_left(self._lows, key) - 1]).high:
            leaf = self._verify_path(key, bisect_left)
        self._used_leaves.add(leaf)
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
            own_low, _, own_high = branch.find_child(key, bisect_right)
            low, high = max(low, own_low), min(high, own_high)

    def verify_value(self, value: memoryview) -> None:
        """Verify the pages of a value that LMDB has returned, unless this transaction may have written them."""
        at, page_bytes = self.tree.offset_of(value), self.tree.page_bytes
        if 0 <= at < (self.root[2] + 1) * page_bytes and not self.may_have_spilled:
            for number in range(at // page_bytes, (at + len(value) - 1) // page_bytes + 1):
                self.read_page(number)
                self._used_pages.add(number)

    def read_page(self, number: int) -> bytes:
        """Return a verified copy of a page."""
        if self._may_be_cold and number not in self._preloaded:
            self.tree.preload_page(number, self.root[2])
        self.verify_page(number, page := self.tree.read_page(number, self.root[2]))
        return page

    def verify_page(self, number: int, page: Buffer) -> None:
        if page_checksum(page) != self._checksums[number]:
            raise wrong_checksum_error(number)

    def confirm(self, others: Iterable[int] = (), other_leaves: Iterable[Leaf] = ()) -> None:
        """Verify once more the pages that were used since the last call, and the given pages and leaves."""
        leaves, pages, file, size = self._used_leaves, self._used_pages, self.tree.map, self.tree.page_bytes
        leaves.update(other_leaves)
        pages.update(others)
        branches = set[_VerifiedBranch]()
        for leaf in leaves:
            pages.add(leaf.number)
            branches.update(leaf.branches)
        for branch in branches:
            if not branch.page.startswith(branch.place):
                pages.add(branch.number)
        for number in pages:
            self.verify_page(number, file[number * size : (number + 1) * size])
        pages.clear()
        leaves.clear()

    def forget_leaves(self) -> None:
        """Free the memory for the verified leaves, in a read transaction that stays open for long."""
        self.leaves, self._lows = [_NO_LEAF], [b""]

    def _verify_branch(self, number: int) -> _VerifiedBranch:
        page, cached = self.read_page(number), self.tree.verified_branches
        if len(cached) >= BRANCHES_CACHED_MAX:
            cached.clear()
        branch = cached[number] = _VerifiedBranch(page, number, self._checksums[number], self.tree.place_of(number))
        return branch

    def _verify_path(self, key: bytes, bisect: Bisect) -> Leaf:
        (depth, number, last_page), low, high, branches = self.root, b"", MAX_KEY, []
        cached, checksums = self.tree.verified_branches, self._checksums
        for _ in range(depth - 1):
            if self._may_be_cold and number not in self._preloaded:
                self.tree.preload_page(number, last_page)
                self._preloaded.add(number)
            branch = cached.get(number)
            if branch is None or branch.checksum != checksums[number] or not branch.page.startswith(branch.place):
                branch = self._verify_branch(number)
            branches.append(branch)
            own_low, number, own_high = branch.find_child(key, bisect)
            low, high = own_low or low, own_high if own_high is not MAX_KEY else high
        words = memoryview(page := self.read_page(number)).cast("H")
        at = words[_POINTERS + (words[_LOWER] >> 1) - 1] + KEY_OFFSET
        used = len(page) - PAGE_HEADER.size - words[_UPPER] + words[_LOWER]
        leaf = Leaf(number, low, high, page[at : at + words[at - 2 >> 1]], branches, used)
        self._lows.insert(position := bisect_right(self._lows, low), low)
        self.leaves.insert(position, leaf)
        return leaf


def wrong_checksum_error(number: int) -> Corrupt:
    return damaged_page_error(number, "is not what was last written there")
