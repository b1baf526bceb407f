"""Changes the rows of a member's database, and verifies each page that LMDB reads (`metaraft.rows.used_pages`).

The owner of a transaction must call `confirm` before it uses a result. Transactions are opened with `buffers`, because
only the address of a long value shows which pages it is in.

LMDB reads the file itself. So each page is verified before LMDB reads it, and again before the result is used, because
the kernel may have read it again in between. That includes LMDB's list of free pages, since an older list would make
LMDB overwrite rows.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from math import inf
from operator import attrgetter
from typing import override

import lmdb

from cluster.errors import Corrupt
from metaraft.rows.checksums import SET_HASH_MODULUS, append_checksum_and_hash, verify_and_strip_checksum
from metaraft.rows.lmdb import LmdbRows
from metaraft.rows.schema import Kind, Reader
from metaraft.rows.tree import MAX_KEY
from metaraft.rows.used_pages import Leaf, UsedPages
from metaraft.rows.verified_rows import VerifyingReader

_NODE_BYTES = 12  # at most what a leaf needs for a row besides key and value: header, pointer and padding

_LEAF_ROW_BYTES = 1900  # a row up to this size lies in its leaf; a larger one may have overflow pages


class VerifyingRows(LmdbRows):
    """Implements `Rows` on one LMDB write transaction.

    `pages` works on the tree of the last commit, whose pages LMDB does not overwrite during this transaction. LMDB
    copies a page before it changes it, and the copy gets a checksum of its own. So a delete also verifies the
    neighbouring pages from which LMDB may move rows: that happens if a leaf is less than a quarter full, or if a branch
    has only one child (`mdb_rebalance` in mdb.c).

    The methods raise Corrupt for a wrong checksum of a row (RowRot) or of a page (StoreRot).
    """

    def __init__(self, txn: lmdb.Transaction[memoryview], set_hash: int, pages: UsedPages) -> None:
        super().__init__(txn, set_hash)
        self._buffers = txn
        self._pages = pages
        self._page_bytes = pages.tree.page_bytes
        self._first_set_hash = set_hash
        self._merges = 0.0  # the most children that any branch may have lost
        self._branch_pages = txn.stat()["branch_pages"]
        self._outer_leaves: set[Leaf] = set()  # leaves that may have become neighbours through a merge
        self._leaves_around: dict[Leaf, tuple[float, list[Leaf]]] = {}  # each with the `_merges` that it allows for

    def confirm(self, others: Iterable[int] = ()) -> None:
        """Verify once more all pages that were used since the last call, and the pages `others`."""
        self._pages.unconfirmed_leaves |= self._outer_leaves
        self._pages.confirm(others)
        if self._pages.may_have_spilled:
            self._verify_changed_rows()

    @override
    def get(self, key: bytes) -> bytes | None:
        self._pages.leaf_for(key)
        if (stored := self._buffers.get(key)) is None:
            return None
        if len(key) + len(stored) > _LEAF_ROW_BYTES:
            self._pages.verify_value(stored)
        return verify_and_strip_checksum(key, stored.tobytes())

    @override
    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        if start > (leaf := self._pages.leaf_for(start)).last and leaf.high is not MAX_KEY:
            self._pages.leaf_for(leaf.high)
        # A used cursor would first read its old page, which is not on the verified path.
        if not (cursor := self._buffers.cursor()).set_range(start):
            return None
        found, stored = cursor.item()
        if (key := found.tobytes()) >= stop:
            return None
        if len(key) + len(stored) > _LEAF_ROW_BYTES:
            self._pages.verify_value(stored)
        return key, verify_and_strip_checksum(key, stored.tobytes())

    @override
    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        leaf, cursor = self._pages.leaf_from(start), self._buffers.cursor()
        for found, stored in cursor if cursor.set_range(start) else ():
            if (key := found.tobytes()) >= stop:
                return
            if len(key) + len(stored) > _LEAF_ROW_BYTES:
                self._pages.verify_value(stored)
            yield key, verify_and_strip_checksum(key, stored.tobytes())
            if key >= leaf.last:
                leaf = self._pages.leaf_from(key + b"\0")

    @override
    def put_local(self, key: bytes, value: bytes) -> None:
        self._get(key)  # verifies the overflow pages of the old value, which LMDB reads to free them
        super().put_local(key, value)

    @override
    def _get(self, key: bytes) -> bytes | None:
        self._pages.leaf_for(key)
        if (stored := self._buffers.get(key)) is None:
            return None
        if len(key) + len(stored) > _LEAF_ROW_BYTES:
            self._pages.verify_value(stored)
        return stored.tobytes()

    @override
    def _put(self, key: bytes, stored: bytes, *, is_new: bool) -> bool:
        if not (leaf := self._pages.last_leaf).low <= key < leaf.high:
            leaf = self._pages.leaf_for(key)
        size = len(key) + len(stored) + _NODE_BYTES
        leaf.free -= size
        # A shorter value or a split may leave the leaf almost empty.
        if not is_new or leaf.free < 64:
            leaf.used = 0
        self._pages.changed_bytes += size
        return self._txn.put(key, stored, overwrite=not is_new)

    @override
    def _pop(self, key: bytes) -> bytes | None:
        if not (leaf := self._pages.last_leaf).low <= key < leaf.high:
            leaf = self._pages.leaf_for(key)
        if (found := self._buffers.get(key)) is None:
            return None
        if len(key) + len(found) > _LEAF_ROW_BYTES:
            self._pages.verify_value(found)
        stored = found.tobytes()
        if key >= leaf.last and leaf.high is not MAX_KEY:
            self._pages.leaf_for(leaf.high)  # LMDB moves its cursors from the deleted row to the next leaf
        if key == leaf.last:
            leaf.last = b""
        size = len(key) + len(stored) + _NODE_BYTES
        leaf.used -= size
        self._pages.changed_bytes += size
        if 4 * leaf.used > self._page_bytes:
            self._txn.delete(key)
        else:
            self._delete_from_sparse_leaf(key, leaf)
        return stored

    def _delete_from_sparse_leaf(self, key: bytes, leaf: Leaf) -> None:
        before = self._txn.stat()
        if before["branch_pages"] != self._branch_pages:
            self._merges = inf
        if (around := self._leaves_around.get(leaf)) is None or around[0] != self._merges:
            around = self._leaves_around[leaf] = self._merges, self._verify_leaves_around(leaf)
        self._pages.unconfirmed_leaves.update(around[1])
        self._txn.delete(key)
        if (after := self._txn.stat())["leaf_pages"] < before["leaf_pages"]:
            self._merges += 1 if after["branch_pages"] == before["branch_pages"] else inf
            self._verify_new_neighbours(leaf)

    def _verify_leaves_around(self, sparse: Leaf) -> list[Leaf]:
        """Verify and return the leaves that LMDB may read when it rebalances a sparse leaf and the branches above."""
        leaves = self._verify_neighbours(sparse.low, sparse.high)
        for neighbour in leaves:
            neighbour.used = 0
        for low, high, children in self._pages.branches_above(sparse.low):
            if children - self._merges <= 2:
                # LMDB reads the lowest key below a branch whose first child moves.
                leaves += self._pages.leaf_for(low), *self._verify_neighbours(low, high)
        return leaves

    def _verify_neighbours(self, low: bytes, high: bytes) -> list[Leaf]:
        """Verify and return the leaves before and after the key range [low, high)."""
        before = [self._pages.leaf_below(low)] if low else []
        return before if high == MAX_KEY else [*before, self._pages.leaf_for(high)]

    def _verify_new_neighbours(self, merged: Leaf) -> None:
        """Verify the leaves around all adjacent verified leaves, because any of those may be part of a merged leaf."""
        leaves = self._pages.leaves
        first = last = bisect_right(leaves, merged.low, key=attrgetter("low")) - 1
        while first > 1 and leaves[first - 1].high == leaves[first].low:
            first -= 1
        while last + 1 < len(leaves) and leaves[last].high == leaves[last + 1].low:
            last += 1
        self._outer_leaves.update(self._verify_neighbours(leaves[first].low, leaves[last].high))

    def _verify_changed_rows(self) -> None:
        """Verify that the rows of all used leaves differ from the committed rows by exactly this transaction's changes.

        That replaces the checksums of spilled pages, which are not in the table before the commit.
        """
        txn, pages = self._pages.tree.begin(may_be_cold=True)
        with txn:
            leaves, committed = self._pages.leaves[1:], VerifyingReader(txn, pages)
            difference = sum(_sum_rows(self, one) - _sum_rows(committed, one) for one in leaves)
        if (self._first_set_hash + difference) % SET_HASH_MODULUS != self.set_hash:
            raise Corrupt("StoreRot", "the database lacks changes that its open transaction has written")


def _sum_rows(rows: Reader, leaf: Leaf) -> int:
    found = rows.scan(leaf.low, leaf.high)
    return sum(append_checksum_and_hash(key, value)[1] for key, value in found if key[0] != Kind.LOCAL)
