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

Source: `MDB_page`, `MDB_node` and `MDB_meta` in mdb.c of LMDB 1.0, on a 64-bit machine.
"""

import ctypes
import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256

import lmdb
from awscrt.checksums import crc32c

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

_BRANCHES_KEPT = 1024
"""How many branch pages stay parsed (chosen: a database of 200 MB has about this many, and they take 4 MB)."""

_find_buffer = ctypes.pythonapi.PyObject_AsReadBuffer  # Python has no other way to the address of a read-only view
_find_buffer.argtypes = ctypes.py_object, ctypes.POINTER(ctypes.c_void_p), ctypes.POINTER(ctypes.c_ssize_t)
_LENGTH = ctypes.c_ssize_t()  # its second result, which nobody reads

type _Branch = tuple[object, list[bytes], array[int]]

type Root = tuple[int, int, int]
"""The depth and the root page of the tree that a transaction has committed, and the last page of the file."""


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
        self, root: Root, key: bytes, bisect: Callable[[list[bytes], bytes, int], int] = bisect_right
    ) -> list[tuple[bytes, bytes]]:
        """Verify the pages from the root to the leaf for a key; with `bisect_left`, to the leaf for the keys just below
        it. Returns the range of keys of each page. Raises Corrupt (StoreRot) if a page breaks a rule."""
        (depth, number, last_page), low, high = root, b"", END
        ranges = [(low, high)]
        for _ in range(depth - 1):
            _, keys, children = self._branch(number, last_page)
            after = bisect(keys, key, 1)
            low, high, number = max(low, keys[after - 1]), min(high, keys[after]), children[after - 1]
            ranges.append((low, high))
        pointers = _pointers(leaf := bytes(self._page(number, last_page)), number, LEAF)
        first, last = _keys(leaf, [pointers[0], pointers[-1]])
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
            _, keys, children = self._branch(number, root[2])
            for at in range(bisect_right(keys, start, 1) - 1, len(children)):
                yield from below(max(low, keys[at]), children[at], depth - 1)

        return below(b"", root[1], root[0])

    def far_pages(self, root: Root, leaf: int) -> Iterator[int]:
        """Yield the pages that hold the long values of a leaf. Raises Corrupt (StoreRot) if the leaf breaks a rule."""
        for at in _pointers(page := bytes(self._page(leaf, root[2])), leaf, LEAF):
            size, flags, key_bytes = NODE.unpack_from(page, HEADER.size + at)
            if flags:
                (first,) = FAR_VALUE.unpack_from(page, at + _KEY_AT + (key_bytes + 1 & ~1))
                yield from range(first, min(root[2], first + (HEADER.size + size - 1) // self.page_bytes) + 1)

    def _branch(self, number: int, last_page: int) -> _Branch:
        page = self._page(number, last_page)
        version, known = (HEADER.unpack_from(page), crc32c(page)), self._branches.get(number)
        return known if known and known[0] == version else self._parse(bytes(page), number, version)

    def spaced_keys(self, root: Root, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """Keys that divide a range into parts with similar numbers of pages: at least `count` keys, or one for each
        leaf. They come from at most `count` branch pages of each level, and need not belong to rows. Raises Corrupt
        (StoreRot)."""
        (depth, number, last_page), found = root, list[bytes]()
        numbers = [number]
        for _ in range(depth - 1):
            below: list[int] = []
            for number in numbers:
                sha256(page := self._page(number, last_page))  # waits for a cold page without the GIL
                _, keys, children = self._parse(bytes(page), number, None)
                first, end = bisect_right(keys, start, 1), bisect_left(keys, stop, 1)
                found += keys[first:end]
                below += children[first - 1 : end]
            if len(found) >= count:
                break
            numbers = below
        return sorted(found)

    def _page(self, number: int, last_page: int) -> memoryview:
        if number > last_page or not (page := self._map[number * self.page_bytes :][: self.page_bytes]):
            raise _damaged(number, "lies beyond the end of the file")
        return page

    def _parse(self, page: bytes, number: int, version: object) -> _Branch:
        """The children of a branch, and the keys around them. LMDB ignores the key of the first node."""
        pointers = _pointers(page, number, BRANCH)
        children = array("I", [NODE.unpack_from(page, HEADER.size + at)[0] for at in pointers])
        if len(self._branches) >= _BRANCHES_KEPT:
            self._branches.clear()
        parsed = self._branches[number] = version, [b"", *_keys(page, pointers[1:]), END], children
        return parsed


class Gaps:
    """Verifies that no damaged page hides a row of the tree at `root`. Methods raise Corrupt (StoreRot)."""

    def __init__(self, tree: Tree, root: Root) -> None:
        self._root = root
        self._tree = tree
        self._leaf = 0  # whose pointers were verified last
        self._lows, self._highs = [b""], [b""]  # the ranges whose paths are verified

    def continue_at(self, root: Root) -> None:
        """Go on with the tree of a later commit, and rely on the paths that are verified so far."""
        self._root, self._leaf = root, 0

    def verify_before(self, found: memoryview, start: bytes, end: bytes) -> None:
        """As `verify`, for a gap that reaches up to the key that a cursor has `found`."""
        tree = self._tree
        _find_buffer(found, address := ctypes.c_void_p(), _LENGTH)
        number, at = divmod((address.value or 0) - tree.address, tree.page_bytes)
        words, page = tree.words, number * tree.page_bytes // 2
        # A page that a write transaction has changed lies outside the map.
        if not 0 < number <= self._root[2] or words[page + _POINTERS] + _KEY_AT == at:
            self.verify(start, end)
        elif number != self._leaf:
            pointers = words[page + _POINTERS : page + _POINTERS + words[page + _LOWER] // 2].tolist()
            if len({*pointers}) < len(pointers) or min(pointers, default=-1) != words[page + _UPPER]:
                raise _damaged(number, "has a wrong header or a wrong pointer")
            self._leaf = number

    def verify(self, start: bytes, end: bytes) -> None:
        """Verify all pages that lead to the keys from `start` to `end`."""
        while True:
            at = bisect_right(self._lows, start)
            if (high := self._highs[at - 1]) <= start:
                low, high = self._tree.verify_path(self._root, start)[-1]
                self._lows.insert(at, max(low, self._lows[at - 1]))
                self._highs.insert(at, high)
            if high > end or high == END:
                return
            start = high

    def spaced_keys(self, start: bytes, stop: bytes, count: int) -> list[bytes]:
        """See `Tree.spaced_keys`."""
        return self._tree.spaced_keys(self._root, start, stop, count)

    def verify_siblings(self, key: bytes) -> None:
        """Verify the pages that lead to a key, and the pages on both sides of them."""
        ranges = self._tree.verify_path(self._root, key)
        for low in {low for low, _ in ranges} - {b""}:
            self._tree.verify_path(self._root, low, bisect_left)
        for high in {high for _, high in ranges} - {END}:
            self._tree.verify_path(self._root, high)


def _pointers(page: bytes, number: int, kind: int) -> list[int]:
    """Where the nodes of a page start, in the order of their keys. Raises Corrupt (StoreRot) unless they fill it."""
    own, _, found, lower, at = HEADER.unpack_from(page)
    body, unpack = memoryview(page)[HEADER.size :], NODE.unpack_from
    with suppress(struct.error, TypeError):
        for pointer in sorted(pointers := body[:lower].cast("H").tolist()):
            if pointer != at:
                break
            size, flags, key_bytes = unpack(body, at)
            value_bytes = 0 if kind == BRANCH else FAR_VALUE.size if flags else size
            at += 8 + (key_bytes + 1 & ~1) + (value_bytes + 1 & ~1)  # both are padded to an even size
        else:
            if lower and (own, found, at) == (number, kind, len(body)):
                return pointers
    raise _damaged(number, "has a wrong header or a wrong pointer")


def _keys(page: bytes, pointers: list[int]) -> list[bytes]:
    sizes = memoryview(page)[_KEY_AT - 2 :].cast("H")
    return [page[at + _KEY_AT : at + _KEY_AT + sizes[at // 2]] for at in pointers]


def _damaged(number: int, fault: str) -> Corrupt:
    return Corrupt("StoreRot", f"page {number} of the database {fault}")
