"""Verifies the pages of LMDB's B-tree, so that a transaction can trust that a row which it does not find is really
absent.

Only rows have checksums. A damaged count or pointer in a page hides rows without changing any of them, and LMDB does
not notice. So this module reads the same pages in LMDB's memory map. A **gap** is the key range between two adjacent
rows.

A gap between two rows of one leaf can only hide a row whose pointer leads to another row. That is quick to rule out.
For a gap between two leaves, all pages from the root to both leaves must satisfy these rules:

* A page contains its own page number, and is of the kind (branch or leaf) that its level requires.
* The nodes of a page fill their space exactly. No single count or pointer can change without breaking this rule.
* The keys of a leaf lie between the branch keys that lead to it. So no pointer leads to another part of the tree.
* The root was written by the transaction that the file's header specifies.

These rules cannot distinguish a page from an earlier version of itself, which a drive returns if it has lost a write.
Only the scrub finds that damage.

Reading a page that is not in the page cache would block all threads, because this module holds the GIL. So callers let
LMDB read the rows first, and verify their pages afterwards. Pages that LMDB may not have read are first loaded without
the GIL.

Source: `MDB_page`, `MDB_node` and `MDB_meta` in mdb.c of LMDB 1.0, on a 64-bit machine.
"""

import ctypes
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256

import lmdb

from cluster.errors import Corrupt

BRANCH, LEAF, OVERFLOW = 1, 2, 4

PAGE_HEADER = struct.Struct("=QQ2xHHH")
"""The header of an LMDB page: page number, transaction id, kind, and the start and the end of the page's free space."""

NODE_HEADER = struct.Struct("=IHH")
"""The header of an LMDB node: the size of the value or the page number of the child, flags, and the size of the key."""

OVERFLOW_REFERENCE = struct.Struct("=Q16x")
"""What a node contains instead of a value that is stored in overflow pages: the number of the first overflow page."""

MAX_KEY = b"\xff" * 2048
"""A sentinel that sorts after every key."""

_FILE_HEADER = struct.Struct("=102xH32xQQ")  # fields: depth of the tree, root page number, last page number
# Offset from a node pointer to the node's key; the key's size is in the 16 bits before the key.
_KEY_OFFSET = PAGE_HEADER.size + NODE_HEADER.size
# Indexes of 16-bit words in a page: the size of the pointer array, the offset of the first node, and the first pointer.
_LOWER, _UPPER, _POINTERS = 10, 11, 12

_WRONG_STRUCTURE = "has a wrong header or a wrong pointer"

_BRANCHES_CACHED_MAX = 1024
"""The maximum number of parsed branch pages that are cached. A database of 200 MB has about this many, and they take 10
MB."""

_find_buffer = ctypes.pythonapi.PyObject_AsReadBuffer  # Python's only way to get the address of a read-only memoryview
_find_buffer.argtypes = ctypes.py_object, ctypes.POINTER(ctypes.c_void_p), ctypes.POINTER(ctypes.c_ssize_t)
_LENGTH = ctypes.c_ssize_t()  # receives the unused length result of `_find_buffer`

type _Bisect = Callable[..., int]

type Root = tuple[int, int, int]
"""The tree that a transaction has committed: its depth, its root page number, and the number of the file's last
page."""


class _BranchPage:
    """A parsed branch page of LMDB's B-tree, whose structure has been verified."""

    __slots__ = ("_keys", "_pointers", "_sizes", "page")

    def __init__(self, page: bytes, number: int) -> None:
        """Parse and verify a branch page. Raises Corrupt (StoreRot) if its header or its pointers are inconsistent."""
        own, _, kind, lower, upper = PAGE_HEADER.unpack_from(page)
        view = memoryview(page)
        try:
            pointers, sizes = view[PAGE_HEADER.size :][:lower].cast("H").tolist(), view[_KEY_OFFSET - 2 :].cast("H")
            ends = {at + sizes[at >> 1] + 9 & ~1 for at in pointers}  # node sizes are rounded up to an even number
        except IndexError, TypeError:
            raise _damaged_page_error(number, _WRONG_STRUCTURE) from None
        # The nodes fill the page exactly if each node, and the end of the page, directly follows exactly one node or
        # the free space.
        ends.add(upper)
        is_filled = 0 < len(pointers) < len(ends) and ends == {*pointers, len(page) - PAGE_HEADER.size}
        if not is_filled or own != number or kind != BRANCH:
            raise _damaged_page_error(number, _WRONG_STRUCTURE)
        self.page, self._pointers, self._sizes = page, pointers, sizes
        self._keys: list[bytes] | None = None

    def find_child(self, key: bytes, bisect: _Bisect) -> tuple[bytes, int, bytes]:
        """Return the child page that may contain `key`, as (lower key bound, page number, upper key bound).

        As in LMDB, the first key of the branch is ignored.
        """
        page, pointers, sizes, keys = self.page, self._pointers, self._sizes, self._keys
        # The first search does not parse all keys, because most branches of a large tree are searched only once.
        if keys is None:
            self._keys = []

            def key_at(at: int) -> bytes:
                return page[at + _KEY_OFFSET : at + _KEY_OFFSET + sizes[at >> 1]]

            after = bisect(pointers, key, 1, key=key_at)
            low = key_at(pointers[after - 1]) if after > 1 else b""
            high = key_at(pointers[after]) if after < len(pointers) else MAX_KEY
        else:
            keys = keys or self._parse_keys()
            after = bisect(keys, key, 1)
            low, high = keys[after - 1], keys[after]
        return low, NODE_HEADER.unpack_from(page, PAGE_HEADER.size + pointers[after - 1])[0], high

    def entries(self) -> tuple[list[bytes], list[int]]:
        """Return the separator keys and the page numbers of all children. Child n covers the range from key n to key n
        + 1."""
        children = [NODE_HEADER.unpack_from(self.page, PAGE_HEADER.size + at)[0] for at in self._pointers]
        return self._keys or self._parse_keys(), children

    def _parse_keys(self) -> list[bytes]:
        page, sizes = self.page, self._sizes
        keys = [
            b"",
            *[page[at + _KEY_OFFSET : at + _KEY_OFFSET + sizes[at >> 1]] for at in self._pointers[1:]],
            MAX_KEY,
        ]
        self._keys = keys
        return keys


def child_pages(page: bytes, number: int, last_page: int) -> list[int]:
    """Return the page numbers of the children of a branch page. Raises Corrupt (StoreRot) if the page is damaged."""
    if len(page) < PAGE_HEADER.size or max(children := _BranchPage(page, number).entries()[1]) > last_page:
        raise _damaged_page_error(number, _WRONG_STRUCTURE)
    return children


class Tree:
    """Direct access to the B-tree pages of an open LMDB database. Any thread may use it, but only inside a transaction
    of `env`."""

    def __init__(self, env: lmdb.Environment) -> None:
        """Locate the memory map of an open database.

        Raises Corrupt (StoreRot) if the file's header is damaged, and lmdb.Error if LMDB fails.
        """
        self.env, info = env, env.info()
        self.page_bytes, self.address = env.stat()["psize"], info["map_addr"]
        self._map = memoryview((ctypes.c_char * info["map_size"]).from_address(self.address)).cast("B")
        # The length of the map is rounded down to an even number, because a mirror's file may have any size.
        self.words = self._map[: len(self._map) & ~1].cast("H")
        self._branches: dict[int, _BranchPage] = {}  # cache of parsed branch pages, keyed by page number
        # Verify the map's address, because LMDB reports the address in the file's header if that field is not zero.
        with env.begin(buffers=True) as txn:
            if (cursor := txn.cursor()).first():
                _find_buffer(cursor.key(), found := ctypes.c_void_p(), _LENGTH)
                if not 0 < (found.value or 0) - self.address < info["map_size"]:
                    raise _damaged_page_error(0, "names an address")

    def begin(self) -> tuple[lmdb.Transaction[memoryview], GapVerifier]:
        """Begin a read transaction, and return it together with a verifier for its tree.

        Raises Corrupt (StoreRot) if the file's header is damaged, and lmdb.Error if LMDB fails.
        """
        tried = None
        while True:
            txn = self.env.begin(buffers=True)
            try:
                return txn, GapVerifier(self, self.read_root(txn.id()))
            # The error may be a false alarm, if two commits have overwritten the LMDB file header since the transaction
            # began.
            except Corrupt:
                is_damaged, tried = txn.id() == tried, txn.id()
                txn.abort()
                if is_damaged:
                    raise

    def preload_roots(self) -> None:
        """Load the pages that `begin` reads with the GIL: both file headers, and the roots that they name. Needs no
        transaction."""
        sha256(self._map[: self.page_bytes + _FILE_HEADER.size])
        for at in (0, self.page_bytes):
            self._preload_page(*_FILE_HEADER.unpack_from(self._map, at)[1:])

    def read_root(self, transaction: int) -> Root:
        """Return the root of the tree that a transaction has committed, as recorded in the file's header.

        Raises Corrupt (StoreRot) if the header does not point to a root page of this transaction.
        """
        depth, page, last_page = _FILE_HEADER.unpack_from(self._map, (transaction & 1) * self.page_bytes)
        at = page * self.page_bytes
        is_inside = depth and page <= last_page and at < len(self._map)
        if not is_inside or PAGE_HEADER.unpack_from(self._map, at)[1] != transaction:
            raise _damaged_page_error(transaction & 1, "names a wrong root")
        return depth, page, last_page

    def verify_path_to_leaf(
        self,
        root: Root,
        verified: dict[int, _BranchPage],
        key: bytes,
        bisect: _Bisect = bisect_right,
        *,
        may_be_cold: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """Verify the pages from the root to the leaf for `key`, and return the key range of each of these pages.

        With `bisect_left`, the path leads to the leaf for the keys just below `key`. `verified` caches the branches of
        this root, which are then not read again. Raises Corrupt (StoreRot) if a page is damaged.
        """
        (depth, number, last_page), low, high = root, b"", MAX_KEY
        ranges = [(low, high)]
        for _ in range(depth - 1):
            if (branch := verified.get(number)) is None:
                if len(verified) >= _BRANCHES_CACHED_MAX:
                    verified.clear()
                if may_be_cold:
                    self._preload_page(number, last_page)
                branch = verified[number] = self._get_branch_page(number, last_page)
            own_low, number, own_high = branch.find_child(key, bisect)
            low, high = max(low, own_low), min(high, own_high)
            ranges.append((low, high))
        if may_be_cold:
            self._preload_page(number, last_page)
        first, last = self.verify_leaf(number, last_page)
        if first < low or last >= high:
            raise _damaged_page_error(number, "has the rows of another page")
        return ranges

    def leaves(self, root: Root, start: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the lowest possible key and the page number of each leaf, starting with the leaf for the key `start`.

        Only branch pages are read. Raises Corrupt (StoreRot) if one of them is damaged.
        """

        def leaves_below(low: bytes, number: int, depth: int) -> Iterator[tuple[bytes, int]]:
            if depth == 1:
                yield low, number
                return
            self._preload_page(number, root[2])
            keys, children = self._get_branch_page(number, root[2]).entries()
            for at in range(bisect_right(keys, start, 1) - 1, len(children)):
                yield from leaves_below(max(low, keys[at]), children[at], depth - 1)

        return leaves_below(b"", root[1], root[0])

    def overflow_pages(self, root: Root, leaf: int) -> Iterator[int]:
        """Yield the numbers of the overflow pages that hold the long values of a leaf. Raises Corrupt (StoreRot) if the
        leaf is damaged."""
        self._preload_page(leaf, root[2])
        self.verify_leaf(leaf, root[2])
        page = self._read_page(leaf, root[2])
        for at in memoryview(page)[PAGE_HEADER.size :][: PAGE_HEADER.unpack_from(page)[3]].cast("H"):
            size, flags, key_bytes = NODE_HEADER.unpack_from(page, PAGE_HEADER.size + at)
            if flags:
                (first,) = OVERFLOW_REFERENCE.unpack_from(page, at + _KEY_OFFSET + (key_bytes + 1 & ~1))
                yield from range(first, min(root[2], first + (PAGE_HEADER.size + size - 1) // self.page_bytes) + 1)

    def split_keys(self, root: Root, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Return keys that divide the range [start, stop) into parts with similar numbers of pages.

        The result has at least `count` keys, or one for each leaf. The keys come from at most `count` branch pages of
        each level, and need not be keys of existing rows. Raises Corrupt (StoreRot) if a branch page is damaged.
        """
        (depth, number, last_page), found = root, list[bytes]()
        numbers = [number]
        for _ in range(depth - 1):
            below: list[int] = []
            for number in numbers:
                self._preload_page(number, last_page)
                keys, children = self._get_branch_page(number, last_page).entries()
                first, end = bisect_right(keys, start, 1), bisect_left(keys, stop, 1)
                found += keys[first:end]
                below += children[first - 1 : end]
            if len(found) >= count:
                break
            numbers = below
        return sorted(found)

    def verify_leaf(self, number: int, last_page: int) -> tuple[bytes, bytes]:
        """Verify the structure of a leaf page, and return its first and its last key.

        Raises Corrupt (StoreRot) if the header is wrong or the nodes do not fill the page exactly.
        """
        own, _, kind, lower, at = PAGE_HEADER.unpack_from(page := self._read_page(number, last_page))
        body, unpack = page[PAGE_HEADER.size :], NODE_HEADER.unpack_from
        try:
            for pointer in sorted(pointers := memoryview(body)[:lower].cast("H")):
                if pointer != at:
                    break
                size, flags, key_bytes = unpack(body, at)
                # LMDB rounds the sizes of the key and of the value each up to an even number.
                at += (key_bytes + 9 & ~1) + (OVERFLOW_REFERENCE.size if flags else size + 1 & ~1)
            else:
                if lower and (own, kind, at) == (number, LEAF, len(body)):
                    first, last = pointers[0], pointers[-1]
                    return body[first + 8 :][: unpack(body, first)[2]], body[last + 8 :][: unpack(body, last)[2]]
        except struct.error, TypeError:
            pass
        raise _damaged_page_error(number, _WRONG_STRUCTURE)

    def _preload_page(self, number: int, last_page: int) -> None:
        """Load a page into the page cache without blocking other threads. Hashing the page does that, because hashlib
        releases the GIL."""
        if number <= last_page:
            sha256(self._map[number * self.page_bytes :][: self.page_bytes])

    def _read_page(self, number: int, last_page: int) -> bytes:
        at = number * self.page_bytes
        if number > last_page or not (page := self._map[at : at + self.page_bytes].tobytes()):
            raise _damaged_page_error(number, "lies beyond the end of the file")
        return page

    def _get_branch_page(self, number: int, last_page: int) -> _BranchPage:
        page, branch = self._read_page(number, last_page), self._branches.get(number)
        if branch is None or branch.page != page:
            if len(self._branches) >= _BRANCHES_CACHED_MAX:
                self._branches.clear()
            branch = self._branches[number] = _BranchPage(page, number)
        return branch


class GapVerifier:
    """Verifies that no damaged page hides a row in the gaps between the rows of the tree at `root`.

    The methods raise Corrupt (StoreRot) if they find a damaged page.
    """

    def __init__(self, tree: Tree, root: Root) -> None:
        self.root = root
        self.tree = tree
        self._leaf = 0  # number of the leaf whose pointers were verified last
        self._lows, self._highs = [b""], [b""]  # bounds of the key ranges whose pages are already verified
        self._branches: dict[int, _BranchPage] = {}

    def switch_to_root(self, root: Root) -> None:
        """Switch to the tree of a later commit. The key ranges that are already verified stay trusted."""
        self.root, self._leaf, self._branches = root, 0, {}

    def verify_gap_within_leaf(self, found: memoryview) -> int:
        """Verify that no row is hidden between the key that a cursor has `found` and the preceding key, if both are in
        the same leaf.

        Returns the page number of that leaf. Otherwise returns 0, and the caller must check the range between the two
        keys with `verify`.
        """
        tree = self.tree
        _find_buffer(found, address := ctypes.c_void_p(), _LENGTH)
        at = (address.value or 0) - tree.address
        number = at // tree.page_bytes
        # The key is outside the memory map, so it is in a page that a write transaction has changed.
        if not 0 < number <= self.root[2]:
            return 0
        words, page = tree.words, number * tree.page_bytes >> 1
        if words[first := page + _POINTERS] + _KEY_OFFSET == at % tree.page_bytes:
            return 0
        if number != self._leaf:
            pointers = {*words[first : first + (count := words[page + _LOWER] >> 1)]}
            if not 0 < count == len(pointers) or min(pointers) != words[page + _UPPER]:
                raise _damaged_page_error(number, _WRONG_STRUCTURE)
            self._leaf = number
        return number

    def verify(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Verify all pages that lead to the keys from `start` to `end`.

        Returns a key range [low, high) that contains these keys and whose pages are all verified.
        """
        lowest = start
        while True:
            at = bisect_right(self._lows, start)
            low, high = self._lows[at - 1], self._highs[at - 1]
            if high <= start:
                own_low, high = self.tree.verify_path_to_leaf(self.root, self._branches, start)[-1]
                # Merges adjacent verified ranges, so that a long gap is later skipped in one step.
                if own_low <= self._highs[at - 1]:
                    self._highs[at - 1] = high
                else:
                    self._lows.insert(at, low := own_low)
                    self._highs.insert(at, high)
            lowest = min(lowest, low)
            if high > end or high == MAX_KEY:
                return lowest, high
            start = high

    def split_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Return keys that divide the range [start, stop) into parts with similar numbers of pages (see
        `Tree.split_keys`)."""
        return self.tree.split_keys(self.root, start, stop, count)

    def verify_leaf(self, number: int) -> None:
        """Verify all nodes of a leaf that `verify_gap_within_leaf` has returned."""
        self.tree.verify_leaf(number, self.root[2])

    def verify_sibling_pages(self, key: bytes, *, of_branches: bool) -> None:
        """Verify the pages that lead to a key, and the leaves on both sides of the key's leaf.

        With `of_branches`, also verify the neighbours of each branch page on the path.
        """
        verify = partial(self.tree.verify_path_to_leaf, self.root, self._branches, may_be_cold=True)
        ranges = verify(key)[0 if of_branches else -1 :]
        for low in {low for low, _ in ranges} - {b""}:
            verify(low, bisect_left)
        for high in {high for _, high in ranges} - {MAX_KEY}:
            verify(high)


def _damaged_page_error(number: int, fault: str) -> Corrupt:
    return Corrupt("StoreRot", f"page {number} of the database {fault}")
