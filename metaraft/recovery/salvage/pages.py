"""Parses the pages of a damaged database without using LMDB, which would follow any corrupt offset. All functions
block.

Only rows have checksums. A page is trusted if its header has the correct page number, and if its nodes fill their space
exactly. Source: `MDB_page`, `MDB_node` and `MDB_meta` in mdb.c of LMDB 1.0, on a 64-bit machine.
"""

import os
import struct
from collections.abc import Callable, Iterator
from typing import Literal, NamedTuple

from awscrt.checksums import crc32c

from cluster.limits import KIB, MIB
from metaraft.rows.checksums import CRC32C_RESIDUE
from metaraft.rows.tree import BRANCH, LEAF, NODE_HEADER, OVERFLOW, OVERFLOW_REFERENCE, PAGE_HEADER

NO_PAGE = (1 << 64) - 1

_META = struct.Struct("=I20x" + "6xHQQQ8xQ" * 2 + "QQ")
_PAGE_SIZE = struct.Struct("=48xI")
_MAGIC = 0xBEEFC0DE
_POLYNOMIAL = 0x82F63B78  # the reflected CRC32C polynomial
_ZEROED_SECTOR = bytes(512)

_VALUE_BYTES_MAX = 64 * MIB
"""The largest plausible size of a value. It is far above any real row, so a larger size indicates damage."""

_CORRECTED_BYTES_MAX = 64 * KIB
"""The maximum size of a row in which a single flipped bit is corrected. The longer a row is, the more likely other
damage looks like one flipped bit: 1 in 8,000 at this size."""


class MetaPage(NamedTuple):
    """One of the two meta pages (headers) of an LMDB file."""

    root: int
    depth: int
    free_root: int
    free_pages: int
    last_page: int
    transaction: int


class Node(NamedTuple):
    """One entry in an LMDB page. `data` is the value, or the location of its overflow pages if `is_far` is set. In a
    branch page, `size` is the page number of the child."""

    key: bytes
    size: int
    data: bytes
    is_far: bool
    is_in_use: bool


class Page(NamedTuple):
    """A parsed LMDB page. `kind` is 0 if the header has the wrong page number. `is_tiled` means that the nodes fill
    their space exactly, without holes or overlaps."""

    kind: int
    transaction: int
    nodes: list[Node]
    is_tiled: bool


class SalvagedRow(NamedTuple):
    """A row that was read from a damaged database. `stored` is the value followed by its checksum. In the state `wiped`
    only the key is usable, and in the state `bad` nothing is."""

    key: bytes
    stored: bytes
    state: Literal["good", "corrected", "wiped", "bad"]


class PageParser:
    """Parses the pages of an LMDB database whose bytes `read(offset, size)` returns. Without `page_bytes`, the page
    size is taken from the first header."""

    def __init__(self, read: Callable[[int, int], bytes], page_bytes: int = 0) -> None:
        self._read = read
        self._page_bytes: int = page_bytes or _PAGE_SIZE.unpack(read(0, _PAGE_SIZE.size))[0]

    def meta_pages(self) -> Iterator[MetaPage]:
        """Yield the valid meta pages that point to a tree."""
        for number in (0, 1):
            magic, *fields, last, transaction = _META.unpack(self._read_page_body(number, _META.size))
            (_, *free_sizes, free_root), (depth, *sizes, root) = fields[:5], fields[5:]
            if magic == _MAGIC and root != NO_PAGE:
                yield MetaPage(root, depth, free_root, last - 1 - sum(sizes) - sum(free_sizes), last, transaction)

    def parse_page(self, number: int) -> Page:
        data = self._read(number * self._page_bytes, self._page_bytes)
        own, transaction, flags, lower, upper = PAGE_HEADER.unpack_from(data)
        kind, body = flags if own == number else 0, data[PAGE_HEADER.size :]
        if kind == OVERFLOW or (own != number and flags != LEAF):
            return Page(kind, transaction, [], is_tiled=False)
        nodes, spans = [], []
        for at in memoryview(body)[: lower & ~1].cast("H"):
            size, node_flags, key_bytes = NODE_HEADER.unpack(
                body[at : at + NODE_HEADER.size].ljust(NODE_HEADER.size, b"\0")
            )
            key_at, is_far = at + NODE_HEADER.size, node_flags == 1
            start = key_at + key_bytes + key_bytes % 2
            stop = start + (0 if flags == BRANCH else OVERFLOW_REFERENCE.size if is_far else size)
            nodes.append(Node(body[key_at : key_at + key_bytes], size, body[start:stop], is_far, at >= upper))
            spans.append((at, stop + stop % 2))
        edges = [upper, *(edge for span in sorted(spans) for edge in span), len(body)]
        return Page(kind, transaction, nodes, edges[::2] == edges[1::2])

    def node_value(self, node: Node, transaction: int) -> bytes:
        """Return the value of a leaf node as of `transaction`. Returns empty bytes if its overflow pages are lost or
        have been reused."""
        if not node.is_far:
            return node.data
        if len(node.data) != OVERFLOW_REFERENCE.size or node.size > _VALUE_BYTES_MAX:
            return b""
        [number] = OVERFLOW_REFERENCE.unpack(node.data)
        page = self.parse_page(number)
        return (
            self._read_page_body(number, node.size)
            if page.kind == OVERFLOW and page.transaction <= transaction
            else b""
        )

    def parse_row(self, node: Node, page: Page, transaction: int) -> SalvagedRow:
        key, stored = node.key, self.node_value(node, transaction)
        if key and len(stored) >= 4 and crc32c(key + stored) == CRC32C_RESIDUE:
            return SalvagedRow(key, stored, "good")
        if page.is_tiled and stored and (right := _correct_flipped_bit(key + stored)):
            return SalvagedRow(right[: len(key)], right[len(key) :], "corrected")
        is_wiped = page.is_tiled and node.is_far and (_ZEROED_SECTOR in stored or not any(stored[-4:]))
        return SalvagedRow(key, b"", "wiped" if is_wiped else "bad")

    def _read_page_body(self, number: int, size: int) -> bytes:
        return self._read(number * self._page_bytes + PAGE_HEADER.size, size)


class PageFile(PageParser):
    """The pages of an open database file. Regions that cannot be read are returned as zeros."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        super().__init__(
            self._read_file, max((4 * KIB << shift for shift in range(5)), key=self._count_correctly_numbered_pages)
        )
        self.count = -(-os.fstat(descriptor).st_size // self._page_bytes)

    def _count_correctly_numbered_pages(self, page_bytes: int) -> int:
        return sum(
            PAGE_HEADER.unpack(self._read_file(one * page_bytes, PAGE_HEADER.size))[0] == one for one in range(1, 256)
        )

    def _read_file(self, offset: int, size: int) -> bytes:
        try:
            return os.pread(self._descriptor, size, offset).ljust(size, b"\0")
        except OSError, OverflowError:
            return bytes(size)


def _correct_flipped_bit(data: bytes) -> bytes:
    """Return `data` with the single flipped bit corrected that explains its wrong checksum. Returns empty bytes if no
    single bit does."""
    error, effect = crc32c(data) ^ CRC32C_RESIDUE, 1
    for bit in reversed(range(8 * len(data) if len(data) <= _CORRECTED_BYTES_MAX else 0)):
        effect = effect >> 1 ^ _POLYNOMIAL * (effect & 1)
        if effect == error:
            return (int.from_bytes(data, "little") ^ 1 << bit).to_bytes(len(data), "little")
    return b""
