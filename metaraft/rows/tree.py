"""Parses the pages of LMDB's B-tree in its memory map, for prefetching and for `metaraft.rows.verified_pages`.

Reading a page that is not in the page cache would block all threads, because this module holds the GIL. So such pages
are first loaded without the GIL (`Tree.preload_page`).

Source: `MDB_page`, `MDB_node` and `MDB_meta` in mdb.c of LMDB 1.0, on a 64-bit machine.
"""

import ctypes
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator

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

KEY_OFFSET = PAGE_HEADER.size + NODE_HEADER.size
"""The offset from a node pointer to the node's key. The key's size is in the 16 bits before the key."""

LOWER_WORD, UPPER_WORD, POINTERS_WORD = 10, 11, 12
"""The indexes of 16-bit words in a page: the size of the pointer array, the offset of the first node, and the first
pointer."""

FILE_HEADER = struct.Struct("=40xQ6xH32xQQQ")
"""What a commit writes into one of the file's two headers: the root page of the free list, the depth and the root page
of the tree, the number of the last page, and the transaction id."""

_FILE_HEADER_OFFSET = 48

_WRONG_STRUCTURE = "has a wrong header or a wrong pointer"

BRANCHES_CACHED_MAX = 1024
"""The maximum number of parsed branch pages that are cached. A database of 200 MB has about this many, and they take 10
MB."""

_SEARCHES_BEFORE_PARSING = 16  # parsing all keys of a branch page costs about as much as this many searches

_find_buffer = ctypes.pythonapi.PyObject_AsReadBuffer  # Python's only way to get the address of a read-only memoryview
_find_buffer.argtypes = ctypes.py_object, ctypes.POINTER(ctypes.c_void_p), ctypes.POINTER(ctypes.c_ssize_t)
_LENGTH = ctypes.c_ssize_t()  # receives the unused length result of `_find_buffer`

type Node = tuple[bytes, bytes | tuple[int, int]]
"""A key in a leaf, with its value, or with the first overflow page and the size of its value."""

type Root = tuple[int, int, int]
"""The tree that a transaction has committed: its depth, its root page number, and the number of the file's last
page."""


class BranchPage:
    """A branch page of LMDB's B-tree. Its bytes must be intact: see `parse_branch` for a page that may be damaged."""

    __slots__ = ("_searches", "children", "keys", "page", "pointers", "sizes")

    def __init__(self, page: bytes) -> None:
        view = memoryview(page)
        self.page = page
        self.pointers = view[PAGE_HEADER.size : PAGE_HEADER.size + PAGE_HEADER.unpack_from(page)[3]].cast("H")
        self.sizes = view[KEY_OFFSET - 2 :].cast("H")
        self.keys: list[bytes] = []
        """Empty until `entries` has parsed the page."""
        self.children: list[int] = []
        self._searches = 0

    def child_below(self, limit: bytes) -> tuple[bytes, int, bytes]:
        """Return the child page for the keys just below `limit`, as (lower key bound, page number, upper key bound).

        As in LMDB, the first key of the branch is ignored.
        """
        # The first searches do not parse all keys, because most branches of a large tree are searched only once.
        if self._searches >= _SEARCHES_BEFORE_PARSING:
            keys = self.keys or self.entries()[0]
            after = bisect_left(keys, limit, 1, len(keys) - 1)
            return keys[after - 1], self.children[after - 1], keys[after]
        self._searches += 1
        page, pointers, sizes = self.page, self.pointers, self.sizes
        low, high, first, after = b"", MAX_KEY, 1, len(pointers)
        while first < after:
            at = pointers[middle := first + after >> 1]
            if (key := page[at + KEY_OFFSET : at + KEY_OFFSET + sizes[at >> 1]]) < limit:
                low, first = key, middle + 1
            else:
                high, after = key, middle
        return low, NODE_HEADER.unpack_from(page, PAGE_HEADER.size + pointers[after - 1])[0], high

    def entries(self) -> tuple[list[bytes], list[int]]:
        """Return the separator keys and the page numbers of all children. Child n covers the range from key n to key n
        + 1."""
        if not self.keys:
            page, sizes, pointers = self.page, self.sizes, self.pointers.tolist()
            self.children = [NODE_HEADER.unpack_from(page, PAGE_HEADER.size + at)[0] for at in pointers]
            keys = [page[at + KEY_OFFSET : at + KEY_OFFSET + sizes[at >> 1]] for at in pointers[1:]]
            self.keys = [b"", *keys, MAX_KEY]
        return self.keys, self.children


def parse_branch(page: bytes, number: int) -> BranchPage:
    """Parse a branch page. Raises Corrupt (StoreRot) if its header is wrong, or its nodes do not fill it exactly."""
    try:
        (own, _, kind, _, upper), branch = PAGE_HEADER.unpack_from(page), BranchPage(page)
        pointers, sizes = branch.pointers, branch.sizes
        ends = {at + sizes[at >> 1] + 9 & ~1 for at in pointers}  # node sizes are rounded up to an even number
    except struct.error, IndexError, TypeError:
        raise damaged_page_error(number, _WRONG_STRUCTURE) from None
    # The nodes fill the page exactly if each node, and the end of the page, directly follows exactly one node or the
    # free space.
    ends.add(upper)
    is_filled = 0 < len(pointers) < len(ends) and ends == {*pointers, len(page) - PAGE_HEADER.size}
    if not is_filled or own != number or kind != BRANCH:
        raise damaged_page_error(number, _WRONG_STRUCTURE)
    return branch


def parse_leaf(page: bytes, number: int) -> list[Node]:
    """Return the nodes of a leaf page in its order. Raises Corrupt (StoreRot) if its header is wrong, or its nodes do
    not fill it exactly."""
    body, unpack, nodes, ends = page[PAGE_HEADER.size :], NODE_HEADER.unpack_from, list[Node](), set[int]()
    try:
        own, _, kind, lower, upper = PAGE_HEADER.unpack_from(page)
        for at in (pointers := memoryview(body)[:lower].cast("H")):
            size, flags, key_bytes = unpack(body, at)
            # LMDB rounds the sizes of the key and of the value each up to an even number.
            key, start = body[at + 8 : at + 8 + key_bytes], at + (key_bytes + 9 & ~1)
            if flags:
                nodes.append((key, (*OVERFLOW_REFERENCE.unpack_from(body, start), size)))
                ends.add(start + OVERFLOW_REFERENCE.size if flags == 1 else -1)
            else:
                nodes.append((key, body[start : start + size]))
                ends.add(start + size + 1 & ~1)
    except struct.error, TypeError:
        raise damaged_page_error(number, _WRONG_STRUCTURE) from None
    ends.add(upper)
    if not (0 < len(nodes) < len(ends) and ends == {*pointers, len(body)}) or (own, kind) != (number, LEAF):
        raise damaged_page_error(number, _WRONG_STRUCTURE)
    return nodes


def child_pages(page: bytes, number: int, last_page: int) -> list[int]:
    """Return the page numbers of the children of a branch page. Raises Corrupt (StoreRot) if the page is damaged."""
    if max(children := parse_branch(page, number).entries()[1]) > last_page:
        raise damaged_page_error(number, _WRONG_STRUCTURE)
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
        self.map = memoryview((ctypes.c_char * info["map_size"]).from_address(self.address)).cast("B")
        self._discarded = ctypes.create_string_buffer(self.page_bytes)
        self._branches: dict[int, BranchPage] = {}  # cache of parsed branch pages, keyed by page number
        # Verify the map's address, because LMDB reports the address in the file's header if that field is not zero.
        with env.begin(buffers=True) as txn:
            if (cursor := txn.cursor()).first() and not 0 < self.offset_of(cursor.key()) < info["map_size"]:
                raise damaged_page_error(0, "names an address")

    def offset_of(self, found: memoryview) -> int:
        """Return the offset in the file of a key or value that LMDB has returned. The offset lies outside the map if a
        write transaction has changed that page."""
        _find_buffer(found, address := ctypes.c_void_p(), _LENGTH)
        return (address.value or 0) - self.address

    def preload_roots(self) -> None:
        """Load the pages that a new transaction reads with the GIL: both file headers, and the roots that they name.
        Needs no transaction."""
        for header in (0, 1):
            self.preload_page(header, 1)
            self.preload_page(*FILE_HEADER.unpack(self.read_header(header))[2:4])

    def read_header(self, transaction: int) -> bytes:
        """Return the `FILE_HEADER` from the place to which this transaction writes it."""
        at = (transaction & 1) * self.page_bytes + _FILE_HEADER_OFFSET
        return self.map[at : at + FILE_HEADER.size].tobytes()

    def read_root(self, transaction: int) -> Root:
        """Return the root of the tree that a transaction has committed, as recorded in the file's header.

        Raises Corrupt (StoreRot) if the header does not point to a root page of this transaction.
        """
        _, depth, page, last_page, _ = FILE_HEADER.unpack(self.read_header(transaction))
        at = page * self.page_bytes
        is_inside = depth and page <= last_page and at < len(self.map)
        if not is_inside or PAGE_HEADER.unpack_from(self.map, at)[1] != transaction:
            raise damaged_page_error(transaction & 1, "names a wrong root")
        return depth, page, last_page

    def leaves(self, root: Root, start: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the lowest possible key and the page number of each leaf, starting with the leaf for the key `start`.

        Only branch pages are read. Raises Corrupt (StoreRot) if one of them is damaged.
        """

        def leaves_below(low: bytes, number: int, depth: int) -> Iterator[tuple[bytes, int]]:
            if depth == 1:
                yield low, number
                return
            keys, children = self._branch_entries(number, root[2])
            for at in range(bisect_right(keys, start, 1) - 1, len(children)):
                yield from leaves_below(max(low, keys[at]), children[at], depth - 1)

        return leaves_below(b"", root[1], root[0])

    def overflow_pages(self, root: Root, leaf: int) -> Iterator[int]:
        """Yield the numbers of the overflow pages that hold the long values of a leaf. Raises Corrupt (StoreRot) if the
        leaf is damaged."""
        self.preload_page(leaf, root[2])
        for _, value in parse_leaf(self.read_page(leaf, root[2]), leaf):
            if isinstance(value, tuple):
                yield from (pages := self.pages_of_value(*value))[: max(0, root[2] + 1 - pages.start)]

    def pages_of_value(self, first: int, size: int) -> range:
        """Return the overflow pages of a value of `size` bytes that starts in the page `first`."""
        return range(first, first + (PAGE_HEADER.size + size - 1) // self.page_bytes + 1)

    def node_value(self, value: bytes | tuple[int, int], read: Callable[[int], bytes]) -> bytes:
        """Return the value of a `Node`. `read` returns each of its overflow pages, if it has any."""
        if isinstance(value, bytes):
            return value
        return b"".join(map(read, self.pages_of_value(*value)))[PAGE_HEADER.size :][: value[1]]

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
                keys, children = self._branch_entries(number, last_page)
                first, end = bisect_right(keys, start, 1), bisect_left(keys, stop, 1)
                found += keys[first:end]
                below += children[first - 1 : end]
            if len(found) >= count:
                break
            numbers = below
        return sorted(found)

    def preload_page(self, number: int, last_page: int) -> None:
        """Load a page into the page cache without blocking other threads. Copying the page with ctypes does that,
        because ctypes releases the GIL."""
        if number <= last_page and (at := number * self.page_bytes) < len(self.map):
            ctypes.memmove(self._discarded, self.address + at, self.page_bytes)

    def place_of(self, number: int) -> memoryview:
        """Return the part of the memory map that has a page. `copy.startswith(place)` compares it with a copy."""
        return self.map[number * self.page_bytes : (number + 1) * self.page_bytes]

    def read_page(self, number: int, last_page: int) -> bytes:
        """Return a copy of a page. Raises Corrupt (StoreRot) if there is no such page."""
        at = number * self.page_bytes
        if number > last_page or not (page := self.map[at : at + self.page_bytes].tobytes()):
            raise damaged_page_error(number, "lies beyond the end of the file")
        return page

    def _branch_entries(self, number: int, last_page: int) -> tuple[list[bytes], list[int]]:
        self.preload_page(number, last_page)
        page = self.read_page(number, last_page)
        if (branch := self._branches.get(number)) is None or branch.page != page:
            if len(self._branches) >= BRANCHES_CACHED_MAX:
                self._branches.clear()
            branch = self._branches[number] = parse_branch(page, number)
        return branch.entries()


def damaged_page_error(number: int, fault: str) -> Corrupt:
    return Corrupt("StoreRot", f"page {number} of the database {fault}")
