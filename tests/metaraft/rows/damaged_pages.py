"""`DIRECTORY ROWS FLIPS PAGES` damages a database of ROWS rows in many ways, one at a time, and prints the outcomes.

Each trial is a forked process, because LMDB may crash. It reads the keys of the damaged page in all ways, and then
replaces them in a transaction that it aborts. Its outcome is its worst answer: right, error, crash, or wrong.
"""

import bisect
import json
import os
import resource
import sys
from collections import Counter, defaultdict
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import lmdb

from cluster.errors import Corrupt
from cluster.limits import GIB
from metaraft.recovery.salvage.pages import PageParser
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.tree import BRANCH, MAX_KEY, PAGE_HEADER, GapVerifier, Tree
from metaraft.rows.verified_gaps import GapVerifyingReader, GapVerifyingRows

OUTCOMES = "right", "error", "wrong"
PAGE = resource.getpagesize()
KEYS_MAX = 150


def fill(folder, count, rng):
    """Returns the rows, and the file as it was before the last commits. These leave earlier versions in free pages."""
    rows = {}

    def commit(keys):
        with env.begin(write=True) as txn:
            writer = LmdbRows(txn, 0)
            for key in keys:
                rows[key] = rng.randbytes(rng.choice((200, 200, 260, 600, 600, 4000)) if key[0] == 1 else 24)
                writer.put(key, rows[key])

    with closing(open_environment(folder, GIB, create=True)) as env:
        names = [b"\1photos/%012d.jpg\0" % rng.randrange(10**12) for _ in range(count // 2)]
        names += [b"\2" + rng.randbytes(32) for _ in range(count // 2)]
        commit(names)
        commit(rng.sample(names, count // 50))
        before = (folder / DATA_FILE).read_bytes()
        for _ in range(20):
            commit(rng.sample(names, 1 + count // 2000))
    return rows, before


def pages_of(read):
    """The number of each page of the tree, with its kind and its range of keys."""
    pages = PageParser(read)
    waiting, found = [(max(pages.meta_pages(), key=lambda meta: meta.transaction).root, b"", MAX_KEY)], {}
    for number, low, high in waiting:
        page = pages.parse_page(number)
        found[number] = page.kind, low, high
        edges = [low, *(node.key for node in page.nodes[1:]), high]
        waiting += [(node.size, *edges[at : at + 2]) for at, node in enumerate(page.nodes) if page.kind == BRANCH]
    return found


def bits_of(page, part):
    _, _, _, lower, upper = PAGE_HEADER.unpack_from(page)
    pointers = PAGE_HEADER.size, PAGE_HEADER.size + lower
    start, stop = {"header": (0, PAGE_HEADER.size), "pointers": pointers, "nodes": (PAGE_HEADER.size + upper, PAGE)}[
        part
    ]
    return range(8 * start, 8 * stop)


def outcome(folder, rows, keys):
    """The worst answer for the sorted `keys`."""
    some, worst = keys[:: 1 + len(keys) // KEYS_MAX], 0
    try:
        tree = Tree(open_environment(folder, GIB, create=False))
    except Corrupt, lmdb.Error:
        return 1

    def read(ask, expected):
        txn, gaps = tree.begin()
        with txn:
            return ask(GapVerifyingReader(txn, gaps)) == expected

    def write(ask):
        txn = tree.env.begin(write=True, buffers=True)
        try:
            return ask(GapVerifyingRows(txn, 0, GapVerifier(tree, tree.read_root(txn.id() - 1))))
        finally:
            txn.abort()

    def look_up(writer):
        """The gap before each row is remembered, and must not contain the row."""
        return all((writer.get(key[:-1]), writer.get(key)) == (None, rows[key]) for key in some)

    def replace(writer):
        for key in keys:
            writer.insert(key + b"+", bytes(300))
            writer.delete(key)
        return [key[:-1] for key, _ in writer.scan(keys[0], keys[-1] + b"-")] == keys

    asks = [(lambda reader: [*reader.scan(keys[0], keys[-1] + b"\0")], [(key, rows[key]) for key in keys])]
    asks += [(lambda reader, key=key: reader.get(key), rows[key]) for key in some]
    asks += [(lambda reader, key=key: reader.first(key[:-1], MAX_KEY), (key, rows[key])) for key in some]
    asks += [(lambda reader, key=key: reader.find_single_row(key[:-1], key + b"\0"), (key, rows[key])) for key in some]
    writes = [look_up, *[replace] * (len(keys) < 10 * KEYS_MAX)]
    for attempt in [*(partial(read, *ask) for ask in asks), *(partial(write, ask) for ask in writes)]:
        try:
            if not attempt():
                return 2
        except Corrupt, lmdb.Error:
            worst = 1
        except AssertionError:  # the writer has missed a row
            return 2
    return worst


def main(folder, count, flips, stale):
    rng = Random(1)
    rows, before = fill(folder, count, rng)
    keys, file = sorted(rows), os.open(folder / DATA_FILE, os.O_RDWR)
    pages, counts = pages_of(lambda at, size: os.pread(file, size, at)), defaultdict(Counter)

    def trial(name, number, content):
        good, (_, low, high) = os.pread(file, PAGE, number * PAGE), pages[number]
        os.pwrite(file, content, number * PAGE)
        if not (pid := os.fork()):
            os._exit(outcome(folder, rows, keys[bisect.bisect_left(keys, low) : bisect.bisect_left(keys, high)]))
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        counts[name][OUTCOMES[code] if code >= 0 else "crash"] += 1
        os.pwrite(file, good, number * PAGE)

    branches = [number for number, (kind, _, _) in pages.items() if kind == BRANCH]
    leaves = sorted(pages.keys() - branches)
    targets = [("leaf", leaves, part) for part in ("header", "pointers")]
    targets += [("branch", branches, part) for part in ("header", "pointers", "nodes")]
    for name, numbers, part in targets * (flips // len(targets)):
        page = bytearray(os.pread(file, PAGE, (number := rng.choice(numbers)) * PAGE))
        bit = rng.choice(bits_of(page, part))
        page[bit // 8] ^= 1 << bit % 8
        trial(f"{name} {part}", number, page)
    earlier = {number: before[number * PAGE : (number + 1) * PAGE] for number in pages}
    rewritten = [number for number, page in earlier.items() if page and page != os.pread(file, PAGE, number * PAGE)]
    for number in rng.sample(rewritten, stale):
        trial("earlier content", number, earlier[number])
    # A drive that has lost a write shows such a version only if LMDB has used the same page for the same keys again.
    previous = {place: number for number, place in pages_of(lambda at, size: before[at : at + size]).items()}
    for number in rng.sample([one for one in leaves if previous.get(pages[one], one) != one], stale):
        trial(
            "earlier version",
            number,
            number.to_bytes(8, "little") + before[(at := previous[pages[number]] * PAGE) + 8 : at + PAGE],
        )
    print(json.dumps({"bytes": os.fstat(file).st_size, "counts": counts}))  # noqa: T201  # the parent reads it


if __name__ == "__main__":
    sys.excepthook = lambda *error: (sys.__excepthook__(*error), os._exit(3))  # in a trial, 1 is an outcome
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
