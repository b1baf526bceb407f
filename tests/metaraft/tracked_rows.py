"""A database of arbitrary rows whose pages are verified, as a member's are, and tools to damage its pages."""

import mmap
import os
from contextlib import contextmanager

import lmdb

from cluster.limits import GIB
from metaraft.recovery.salvage.pages import NO_PAGE, PageParser
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment, translate_lmdb_errors
from metaraft.rows.lock_table import LOCK_FILE
from metaraft.rows.schema import APPLIED_KEY
from metaraft.rows.tree import BRANCH, MAX_KEY, OVERFLOW_REFERENCE, PAGE_HEADER
from metaraft.rows.verified_rows import VerifyingReader
from metaraft.storage.inspect import AppliedRow, read_applied_index_row, set_hash_to_bytes
from metaraft.storage.page_tracker import PageTracker

PAGE = mmap.PAGESIZE


def create(folder, rows):
    """Create a database without page checksums, as an earlier release does. No key may start with a zero byte."""
    folder.mkdir(exist_ok=True)
    with open_environment(folder, GIB, create=True) as env, env.begin(write=True) as txn:
        writer = LmdbRows(txn, 0)
        for row in rows:
            writer.put(*row)
        store_set_hash(writer, 1)
    return folder / DATA_FILE


def store_set_hash(rows, index):
    rows.put_local(APPLIED_KEY, encode_row(AppliedRow(index, set_hash_to_bytes(rows.set_hash))))


class Tracked:
    """An open database. Its methods raise Corrupt for damage."""

    def __init__(self, folder):
        self.file = folder / DATA_FILE
        (folder / LOCK_FILE).unlink(missing_ok=True)
        self.env = open_environment(folder, 4 * GIB, create=False, through=folder)
        try:
            with translate_lmdb_errors(folder):
                self.tracker = PageTracker(self.env, self.file)
            self.tree = self.tracker.tree
            self.set_hash = int.from_bytes(self.read(read_applied_index_row).set_hash)
        except BaseException:
            self.env.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.env.close()

    def read(self, ask):
        with translate_lmdb_errors(self.file):
            txn, pages = self.tree.begin()
            with txn:
                return ask(VerifyingReader(txn, pages))

    def all_rows(self):
        return self.read(lambda rows: dict(rows.scan(b"\1", MAX_KEY)))

    @contextmanager
    def writing(self, *, commits=True, saves=True):
        with translate_lmdb_errors(self.file):
            txn, rows = self.tracker.begin(self.set_hash)
            try:
                yield rows
                store_set_hash(rows, txn.id())
                self.tracker.confirm(rows, commits=True)
                if commits:
                    self.tracker.commit(txn)
                    self.set_hash = rows.set_hash
            except lmdb.Error, AssertionError:
                self.tracker.raise_if_damaged()
                raise
            finally:
                txn.abort()
        if saves:
            self.tracker.save()


def overwrite(file, number, content):
    """Replace the start of a page, also while the database is open."""
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), content, number * PAGE)


def page_of(content, number):
    return content[number * PAGE : (number + 1) * PAGE].ljust(PAGE, b"\0")


def pages_in_use(content):
    """The kind and the range of keys of each page of the newest commit in a file with this content, by page number."""
    parser = PageParser(lambda at, size: content[at : at + size])
    header = max(parser.meta_pages(), key=lambda one: one.transaction)
    found = {header.transaction & 1: ("header", b"", MAX_KEY)}
    waiting = [
        (header.root, b"", MAX_KEY, ""),
        *[(header.free_root, b"", MAX_KEY, "free list")] * (header.free_root != NO_PAGE),
    ]
    for number, low, high, name in waiting:
        page = parser.parse_page(number)
        found[number] = name or ("branch" if page.kind == BRANCH else "leaf"), low, high
        edges = [low, *(node.key for node in page.nodes[1:]), high]
        for at, node in enumerate(page.nodes):
            if page.kind == BRANCH:
                waiting.append((node.size, *edges[at : at + 2], name))
            elif node.is_far:
                [first] = OVERFLOW_REFERENCE.unpack(node.data)
                for one in range(first, first + (PAGE_HEADER.size + node.size - 1) // PAGE + 1):
                    found[one] = name or "overflow", node.key, node.key + b"\0"
    return found
