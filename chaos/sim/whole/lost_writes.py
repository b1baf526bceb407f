"""Lost writes in a member's database: a page keeps the content that its place in the file had before a commit."""

import mmap
import posix
import threading
from random import Random
from typing import NamedTuple

from chaos.sim.machine.drives import Inode
from metaraft.recovery.salvage.pages import PageParser
from metaraft.rows.tree import BRANCH, LEAF, PAGE_HEADER

_KINDS = {BRANCH: "branch", LEAF: "leaf"}


class LostWrite(NamedTuple):
    """A page with the content that a commit has `written`, and the `previous` content that the drive still has."""

    inode: Inode
    number: int
    written: bytes
    previous: bytes

    def __str__(self) -> str:
        kind = "header" if self.number < 2 else _KINDS.get(PAGE_HEADER.unpack_from(self.written)[2], "overflow")
        return f"{kind} page {self.number}"

    def reveal(self) -> bool:
        """Evict the page from the cache. Return False if a later commit has written the page again."""
        if posix.pread(self.inode.fd, mmap.PAGESIZE, at := self.number * mmap.PAGESIZE) != self.written:
            return False
        self.inode.has_lost_write = True
        posix.pwrite(self.inode.fd, self.previous, at)
        return True


def lose_writes_of_next_commit(inode: Inode, rng: Random, timeout_s: float) -> list[LostWrite]:
    """Wait for a commit to this database, and return some of its writes. Returns none if no commit comes."""
    committed, writes = threading.Event(), list[LostWrite]()

    def compare(before: bytes) -> None:
        inode.on_commit, after = None, posix.pread(inode.fd, len(before), 0)
        for at in range(0, len(after), mmap.PAGESIZE):
            if (written := after[at : at + mmap.PAGESIZE]) != (previous := before[at : at + mmap.PAGESIZE]):
                writes.append(LostWrite(inode, at // mmap.PAGESIZE, written, previous))
        committed.set()

    inode.on_commit = compare
    committed.wait(timeout_s)
    inode.on_commit = None
    # An earlier leaf of the same keys, as a hot key has, is the hardest to detect.
    if rng.random() < 0.6 and (
        alike := [one for one in writes if _first_key(one.written) == _first_key(one.previous) != b""]
    ):
        return rng.sample(alike, rng.randint(1, len(alike)))
    return rng.sample(writes, min(len(writes), rng.choice((1, 1, 3))))


def _first_key(page: bytes) -> bytes:
    parsed = PageParser(lambda _at, _size: page, len(page)).parse_page(PAGE_HEADER.unpack_from(page)[0])
    return parsed.nodes[0].key if parsed.kind == LEAF and parsed.nodes else b""
