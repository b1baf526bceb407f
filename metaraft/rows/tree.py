"""Verifies the pages of LMDB's tree, so that a transaction can rely on the absence of rows.

Only rows have checksums. A damaged count or pointer in a page hides rows without changing any of them, and LMDB does
not notice. So this module reads the same pages in LMDB's map.

A gap between two rows of one leaf can only hide a row whose pointer leads to another row. That is quick to rule out.
For a gap between two leaves, all pages from the root to both leaves must keep these rules:

* A page has its own number, and the kind that its level needs.
* The nodes of a page fill their space exactly. No single count or pointer can change without breaking this rule.
* The keys of a leaf lie between the keys that have led to it. So no pointer leads to another part of the tree.
* The root was written by the transaction that the file's header names.

These rules cannot tell a page from an earlier version of itself, which a drive returns if it has lost a write. Only the
scrub finds that damage.

A cold page would block all threads here. So callers let LMDB read the rows first, and verify their pages afterwards.
Pages that LMDB may not have read are awaited without the GIL first.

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

HEADER = struct.Struct("=QQ2xHHH")
"""The start of a page: its number, its transaction, its kind, and the start and the end of its unused space."""

NODE = struct.Struct("=IHH")
"""The start of a node: the size of the value or the number of the child, flags, and the size of the key."""

FAR_VALUE = struct.Struct("=Q16x")
"""What a node holds in place of a long value: the number of the value's first page."""

END = b"\xff" * 2048
"""Greater than every key."""

_FILE_HEADER = struct.Struct("=102xH32xQQ")  # the depth of the tree, its root, and the last page
_KEY_AT = HEADER.size + NODE.size  # from a pointer to its key; the size of the key is the word before
_LOWER, _UPPER, _POINTERS = 10, 11, 12  # words of a page: the bytes of its pointers, its first node, the first pointer

_WRONG_STRUCTURE = "has a wrong header or a wrong pointer"

_BRANCHES_KEPT = 1024
"""How many branch pages stay parsed (a database of 200 MB has about this many, and they take 10 MB)."""

_find_buffer = ctypes.pythonapi.PyObject_AsReadBuffer  # Python has no other way to the address of a read-only view
_find_buffer.argtypes = ctypes.py_object, ctypes.POINTER(ctypes.c_void_p), ctypes.POINTER(ctypes.c_ssize_t)
_LENGTH = ctypes.c_ssize_t()  # its second result, which nobody reads

type _Bisect = Callable[..., int]

type Root = tuple[int, int, int]
"""The depth and the root page of the tree that a transaction has committed, and the last page of the file."""


class _Branch:
    """A branch page whose nodes fill it."""

    __slots__ = ("_keys", "_pointers", "_sizes", "page")

    def __init__(self, page: bytes, number: int) -> None:
        """Raises Corrupt (StoreRot) if the page breaks a rule."""
        own, _, kind, lower, upper = HEADER.unpack_from(page)
        view = memoryview(page)
        try:
            pointers, sizes = view[HEADER.size :][:lower].cast("H").tolist(), view[_KEY_AT - 2 :].cast("H")
            ends = {at + sizes[at >> 1] + 9 & ~1 for at in pointers}  # a node has an even size
        except (IndexError, TypeError):
            raise _damaged(number, _WRONG_STRUCTURE) from None
        # The nodes fill their space if each node, and the end of the page, follows exactly one node or the free space.
        ends.add(upper)
        is_filled = 0 < len(pointers) < len(ends) and ends == {*pointers, len(page) - HEADER.size}
        if not is_filled or own != number or kind != BRANCH:
            raise _damaged(number, _WRONG_STRUCTURE)
        self.page, self._pointers, self._sizes = page, pointers, sizes
        self._keys: list[bytes] | None = None

    def child(self, key: bytes, bisect: _Bisect) -> tuple[bytes, int, bytes]:
        """The number of the child for a key, between the keys around that child. LMDB ignores the first key."""
        page, pointers, sizes, keys = self.page, self._pointers, self._sizes, self._keys
        if keys is None:  # most branches of a large tree are searched only once, which needs few of their keys
            self._keys = []

            def key_at(at: int) -> bytes:
                return page[at + _KEY_AT : at + _KEY_AT + sizes[at >> 1]]

            after = bisect(pointers, key, 1, key=key_at)
            low = key_at(pointers[after - 1]) if after > 1 else b""
            high = key_at(pointers[after]) if after < len(pointers) else END
        else:
            keys = keys or self._parse_keys()
            after = bisect(keys, key, 1)
            low, high = keys[after - 1], keys[after]
        return low, NODE.unpack_from(page, HEADER.size + pointers[after - 1])[0], high

    def entries(self) -> tuple[list[bytes], list[int]]:
        """The numbers of all children, and the keys around them: child n lies between the keys n and n + 1."""
        children = [NODE.unpack_from(self.page, HEADER.size + at)[0] for at in self._pointers]
        return self._keys or self._parse_keys(), children

    def _parse_keys(self) -> list[bytes]:
        page, sizes = self.page, self._sizes
        keys = [b"", *[page[at + _KEY_AT : at + _KEY_AT + sizes[at >> 1]] for at in self._pointers[1:]], END]
        self._keys = keys
        return keys


class Tree:
    """The pages of an open database. Any thread may use it, but only inside a transaction of `env`."""

    def __init__(self, env: lmdb.Environment) -> None:
        """Raises Corrupt (StoreRot) if the file's header is damaged, and lmdb.Error."""
        self.env, facts = env, env.info()
        self.page_bytes, self.address = env.stat()["psize"], facts["map_addr"]
        self._map = memoryview((ctypes.c_char * facts["map_size"]).from_address(self.address)).cast("B")
        self.words = self._map[: len(self._map) & ~1].cast("H")  # the file of a mirror may have any size
        self._branches: dict[int, _Branch] = {}  # by their number
        with env.begin(buffers=True) as txn:  # LMDB reports an address from the file's header, unless that is zero
            if (cursor := txn.cursor()).first():
                _find_buffer(cursor.key(), found := ctypes.c_void_p(), _LENGTH)
                if not 0 < (found.value or 0) - self.address < facts["map_size"]:
                    raise _damaged(0, "names an address")

    def begin(self) -> tuple["lmdb.Transaction[memoryview]", "Gaps"]:
        """Begin a read transaction. Raises Corrupt (StoreRot) if the file's header is damaged, and lmdb.Error."""
        tried = None
        while True:
            txn = self.env.begin(buffers=True)
            try:
                return txn, Gaps(self, self.root(txn.id()))
            except Corrupt:  # two commits since the begin also overwrite the header
                is_damaged, tried = txn.id() == tried, txn.id()
                txn.abort()
                if is_damaged:
                    raise

    def root(self, transaction: int) -> Root:
        """Raises Corrupt (StoreRot) unless the file's header names a root of this transaction."""
        depth, page, last_page = _FILE_HEADER.unpack_from(self._map, (transaction & 1) * self.page_bytes)
        at = page * self.page_bytes
        is_inside = depth and page <= last_page and at < len(self._map)
        if not is_inside or HEADER.unpack_from(self._map, at)[1] != transaction:
            raise _damaged(transaction & 1, "names a wrong root")
        return depth, page, last_page

    def verify_path(
        self,
        root: Root,
        verified: dict[int, _Branch],
        key: bytes,
        bisect: _Bisect = bisect_right,
        *,
        may_be_cold: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """Verify the pages from the root to the leaf for a key; with `bisect_left`, to the leaf for the keys just below
        it. `verified` collects the branches of this root, which are then not read again. Returns the range of keys of
        each page. Raises Corrupt (StoreRot) if a page breaks a rule."""
        (depth, number, last_page), low, high = root, b"", END
        ranges = [(low, high)]
        for _ in range(depth - 1):
            if (branch := verified.get(number)) is None:
                if len(verified) >= _BRANCHES_KEPT:
                    verified.clear()
                if may_be_cold:
                    self._wait_for(number, last_page)
                branch = verified[number] = self._branch(number, last_page)
            own_low, number, own_high = branch.child(key, bisect)
            low, high = max(low, own_low), min(high, own_high)
            ranges.append((low, high))
        if may_be_cold:
            self._wait_for(number, last_page)
        first, last = self.verify_leaf(number, last_page)
        if first < low or last >= high:
            raise _damaged(number, "has the rows of another page")
        return ranges

    def leaves(self, root: Root, start: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the lowest possible key and the number of each leaf, from the leaf for `start` on. Only branch pages
        are read. Raises Corrupt (StoreRot) if one of them breaks a rule."""

        def below(low: bytes, number: int, depth: int) -> Iterator[tuple[bytes, int]]:
            if depth == 1:
                yield low, number
                return
            keys, children = self._branch(number, root[2]).entries()
            for at in range(bisect_right(keys, start, 1) - 1, len(children)):
                yield from below(max(low, keys[at]), children[at], depth - 1)

        return below(b"", root[1], root[0])

    def far_pages(self, root: Root, leaf: int) -> Iterator[int]:
        """Yield the pages that hold the long values of a leaf. Raises Corrupt (StoreRot) if the leaf breaks a rule."""
        self.verify_leaf(leaf, root[2])
        page = self._page(leaf, root[2])
        for at in memoryview(page)[HEADER.size :][: HEADER.unpack_from(page)[3]].cast("H"):
            size, flags, key_bytes = NODE.unpack_from(page, HEADER.size + at)
            if flags:
                (first,) = FAR_VALUE.unpack_from(page, at + _KEY_AT + (key_bytes + 1 & ~1))
                yield from range(first, min(root[2], first + (HEADER.size + size - 1) // self.page_bytes) + 1)

    def spaced_keys(self, root: Root, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Keys that divide a range into parts with similar numbers of pages: at least `count` keys, or one for each
        leaf. They come from at most `count` branch pages of each level, and need not belong to rows. Raises Corrupt
        (StoreRot)."""
        (depth, number, last_page), found = root, list[bytes]()
        numbers = [number]
        for _ in range(depth - 1):
            below: list[int] = []
            for number in numbers:
                self._wait_for(number, last_page)
                keys, children = self._branch(number, last_page).entries()
                first, end = bisect_right(keys, start, 1), bisect_left(keys, stop, 1)
                found += keys[first:end]
                below += children[first - 1 : end]
            if len(found) >= count:
                break
            numbers = below
        return sorted(found)

    def verify_leaf(self, number: int, last_page: int) -> tuple[bytes, bytes]:
        """Returns the first and the last key of a leaf. Raises Corrupt (StoreRot) unless its nodes fill the leaf."""
        own, _, kind, lower, at = HEADER.unpack_from(page := self._page(number, last_page))
        body, unpack = page[HEADER.size :], NODE.unpack_from
        try:
            for pointer in sorted(pointers := memoryview(body)[:lower].cast("H")):
                if pointer != at:
                    break
                size, flags, key_bytes = unpack(body, at)
                at += (key_bytes + 9 & ~1) + (FAR_VALUE.size if flags else size + 1 & ~1)  # both have an even size
            else:
                if lower and (own, kind, at) == (number, LEAF, len(body)):
                    first, last = pointers[0], pointers[-1]
                    return body[first + 8 :][: unpack(body, first)[2]], body[last + 8 :][: unpack(body, last)[2]]
        except (struct.error, TypeError):
            pass
        raise _damaged(number, _WRONG_STRUCTURE)

    def _wait_for(self, number: int, last_page: int) -> None:
        """Wait for a cold page without blocking other threads: the hash releases the GIL."""
        if number <= last_page:
            sha256(self._map[number * self.page_bytes :][: self.page_bytes])

    def _page(self, number: int, last_page: int) -> bytes:
        at = number * self.page_bytes
        if number > last_page or not (page := self._map[at : at + self.page_bytes].tobytes()):
            raise _damaged(number, "lies beyond the end of the file")
        return page

    def _branch(self, number: int, last_page: int) -> _Branch:
        page, branch = self._page(number, last_page), self._branches.get(number)
        if branch is None or branch.page != page:
            if len(self._branches) >= _BRANCHES_KEPT:
                self._branches.clear()
            branch = self._branches[number] = _Branch(page, number)
        return branch


class Gaps:
    """Verifies that no damaged page hides a row of the tree at `root`. Methods raise Corrupt (StoreRot)."""

    def __init__(self, tree: Tree, root: Root) -> None:
        self._root = root
        self.tree = tree
        self._leaf = 0  # whose pointers were verified last
        self._lows, self._highs = [b""], [b""]  # the ranges whose paths are verified
        self._branches: dict[int, _Branch] = {}

    def continue_at(self, root: Root) -> None:
        """Go on with the tree of a later commit, and rely on the paths that are verified so far."""
        self._root, self._leaf, self._branches = root, 0, {}

    def inner_leaf(self, found: memoryview) -> int:
        """Verify the gap before the key that a cursor has `found`, if that gap lies inside one leaf of this tree, and
        return the number of the leaf. Otherwise return 0: the gap then needs `verify`."""
        tree = self.tree
        _find_buffer(found, address := ctypes.c_void_p(), _LENGTH)
        at = (address.value or 0) - tree.address
        number = at // tree.page_bytes
        if not 0 < number <= self._root[2]:  # a page that a write transaction has changed lies outside the map
            return 0
        words, page = tree.words, number * tree.page_bytes >> 1
        if words[first := page + _POINTERS] + _KEY_AT == at % tree.page_bytes:
            return 0
        if number != self._leaf:
            pointers = {*words[first : first + (count := words[page + _LOWER] >> 1)]}
            if not 0 < count == len(pointers) or min(pointers) != words[page + _UPPER]:
                raise _damaged(number, _WRONG_STRUCTURE)
            self._leaf = number
        return number

    def verify(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Verify all pages that lead to the keys from `start` to `end`. Returns a range [low, high) around these keys
        whose pages are verified."""
        lowest = start
        while True:
            at = bisect_right(self._lows, start)
            low, high = self._lows[at - 1], self._highs[at - 1]
            if high <= start:
                own_low, high = self.tree.verify_path(self._root, self._branches, start)[-1]
                if own_low <= self._highs[at - 1]:  # one range for both, so that a long gap is passed in one step
                    self._highs[at - 1] = high
                else:
                    self._lows.insert(at, low := own_low)
                    self._highs.insert(at, high)
            lowest = min(lowest, low)
            if high > end or high == END:
                return lowest, high
            start = high

    def spaced_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """See `Tree.spaced_keys`."""
        return self.tree.spaced_keys(self._root, start, stop, count)

    def verify_leaf(self, number: int) -> None:
        """Verify all nodes of a leaf that `inner_leaf` has returned."""
        self.tree.verify_leaf(number, self._root[2])

    def verify_siblings(self, key: bytes, *, of_branches: bool) -> None:
        """Verify the pages that lead to a key, and the pages on both sides of its leaf, or of all these pages."""
        verify = partial(self.tree.verify_path, self._root, self._branches, may_be_cold=True)
        ranges = verify(key)[0 if of_branches else -1 :]
        for low in {low for low, _ in ranges} - {b""}:
            verify(low, bisect_left)
        for high in {high for _, high in ranges} - {END}:
            verify(high)


def _damaged(number: int, fault: str) -> Corrupt:
    return Corrupt("StoreRot", f"page {number} of the database {fault}")
