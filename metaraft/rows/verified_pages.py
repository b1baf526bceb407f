"""Returns copies of a database's pages that are verified against their checksums (`metaraft.rows.page_checksums`).

* All pages from the file's header to a leaf are verified. So the leaf is the current one for its key range: no row in
  it is outdated, and no row of that range is hidden.
* A copy stays right even if the kernel evicts its page, and reads it again from a drive that has lost its write. So
  reads on the event loop verify the header and each branch only once for each commit.
* Other transactions compare these pages with the file again, so that a scrub finds damage in an idle database too.
"""

import time
from bisect import bisect_right
from collections.abc import Callable
from typing import NamedTuple

import lmdb
from awscrt.checksums import crc64nvme

from cluster.errors import Corrupt
from metaraft.rows.page_checksums import CHECKSUM_MASK, PageChecksums, page_checksum
from metaraft.rows.tree import BRANCHES_CACHED_MAX, FILE_HEADER, MAX_KEY, BranchPage, Root, Tree, damaged_page_error

_UPDATE_POLL_S = 0.0001


class Commit(NamedTuple):
    """What a verified header says about a transaction's tree, and a table of `checksums` that covers its pages."""

    transaction: int
    root: Root
    checksums: memoryview


class VerifiedBranch(BranchPage):
    """A copy of a branch page with this `checksum`, which was last found in the tree of `commit`.

    Comparing the copy with the page's `place` in the map takes a fraction of the time of a checksum.
    """

    __slots__ = ("checksum", "commit", "number", "place")

    def __init__(self, page: bytes, number: int, commit: Commit, place: memoryview) -> None:
        super().__init__(page)
        self.number, self.checksum, self.commit, self.place = number, commit.checksums[number], commit, place


class VerifiedTree(Tree):
    """The B-tree of a member's database, together with the checksums of its pages.

    Until the next commit, readers remember up to `known_values_max` short values that they get. A member remembers
    none, so that it finds the damage that its reads touch.
    """

    def __init__(self, env: lmdb.Environment, checksums: PageChecksums, known_values_max: int = 0) -> None:
        super().__init__(env)
        self.known_values_max = known_values_max
        self.checksums = checksums
        self.verified_branches: dict[int, VerifiedBranch] = {}
        self._last_read = VerifiedPages(self, Commit(-1, (0, 0, 0), checksums.entries), may_be_cold=False)

    def begin(self, *, may_be_cold: bool = False) -> tuple[lmdb.Transaction[memoryview], VerifiedPages]:
        """Begin a read transaction, and return it together with its pages. Pass `may_be_cold` outside the event loop.

        Raises Corrupt (StoreRot) if the file's header is damaged, or if another process has not yet entered its last
        commit into the table. Raises lmdb.Error if LMDB fails.
        """
        tried = None
        while True:
            txn = self.env.begin(buffers=True)
            if (transaction := txn.id()) == (pages := self._last_read).commit.transaction and not may_be_cold:
                return txn, pages
            while self.checksums.is_updating and self.checksums.transaction < transaction:
                time.sleep(_UPDATE_POLL_S)
            try:
                commit = self.verify_header(transaction)
            # The error may be a false alarm, if two commits have overwritten the header since the transaction began.
            except Corrupt:
                txn.abort()
                if transaction == tried:
                    raise
                tried = transaction
            else:
                pages = VerifiedPages(self, commit, may_be_cold)
                if not may_be_cold:
                    self._last_read = pages
                return txn, pages

    def verify_header(self, transaction: int) -> Commit:
        """Return what a transaction has committed. Raises Corrupt (StoreRot) if the file does not have that
        transaction's header."""
        checksums = self.checksums
        is_covered, header = transaction <= checksums.transaction, self.read_header(transaction)
        _, depth, page, last_page, written_by = FILE_HEADER.unpack(header)
        if not is_covered or written_by != transaction or page_checksum(header) != checksums.entries[transaction & 1]:
            raise wrong_checksum_error(transaction & 1)
        return Commit(transaction, (depth, page, last_page), checksums.entries_up_to(last_page))


class VerifiedPages:
    """The pages of one commit, which an open transaction must keep LMDB from overwriting. With `may_be_cold`, the
    methods wait for each page without the GIL.

    The methods raise Corrupt (StoreRot) if they find a damaged or outdated page.
    """

    def __init__(self, tree: VerifiedTree, commit: Commit, may_be_cold: bool) -> None:
        self.tree = tree
        self.commit = commit
        self.before_reading: Callable[[int, int], None] | None = tree.preload_page if may_be_cold else None
        """Is called before a page of the file is touched, with its number and that of the commit's last page."""
        self.known_values: dict[bytes, bytes | None] = {}
        """Verified values of this commit, by key. None stands for an absent row."""

    def find_leaf(self, key: bytes) -> tuple[bytes, int, bytes]:
        """Return the leaf that may contain `key`, as (lower key bound, page number, upper key bound)."""
        commit, cached, low, high = self.commit, self.tree.verified_branches, b"", MAX_KEY
        depth, number, _ = commit.root
        while (depth := depth - 1) > 0:
            if (branch := cached.get(number)) is None or branch.commit is not commit:
                branch = self.read_branch(number)
            if keys := branch.keys:  # `child_below` is inlined for speed
                after = bisect_right(keys, key, 1, len(keys) - 1)
                own_low, number, own_high = keys[after - 1], branch.children[after - 1], keys[after]
            else:
                own_low, number, own_high = branch.child_below(key + b"\0")
            if own_low:
                low = own_low
            if own_high is not MAX_KEY:
                high = own_high
        return low, number, high

    def read_branch(self, number: int) -> VerifiedBranch:
        """Return a verified copy of a branch page, which is parsed again only if the page has changed."""
        tree, commit = self.tree, self.commit
        if (branch := tree.verified_branches.get(number)) is not None and number <= commit.root[2]:
            if self.before_reading is not None:
                self.before_reading(number, commit.root[2])
            # Two versions of a page may have the same checksum.
            if branch.checksum == commit.checksums[number] and branch.page.startswith(branch.place):
                branch.commit = commit
                return branch
        if len(tree.verified_branches) >= BRANCHES_CACHED_MAX:
            tree.verified_branches.clear()
        page = self.read_page(number)
        branch = tree.verified_branches[number] = VerifiedBranch(page, number, commit, tree.place_of(number))
        return branch

    def read_page(self, number: int) -> bytes:
        """Return a verified copy of a page."""
        tree, (_, root, checksums) = self.tree, self.commit
        if number > root[2]:
            raise damaged_page_error(number, "lies beyond the end of the file")
        if self.before_reading is not None:
            self.before_reading(number, root[2])
        # `Tree.read_page` and `page_checksum` are inlined for speed.
        page = tree.map[(at := number * tree.page_bytes) : at + tree.page_bytes].tobytes()
        if crc64nvme(page) & CHECKSUM_MASK != checksums[number]:
            self.reject_page(number)
        return page

    def reject_page(self, number: int) -> None:
        """Raise the error for a page that does not have its checksum."""
        raise wrong_checksum_error(number)


def wrong_checksum_error(number: int) -> Corrupt:
    return damaged_page_error(number, "is not what was last written there")
