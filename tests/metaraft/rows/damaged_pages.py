"""`DIRECTORY ROWS FLIPS` flips bits in a database of ROWS rows, one at a time, and prints the outcomes.

Each trial is a forked process, so that a crash of LMDB is counted. It reads the keys of the damaged page in all ways,
and then replaces them in a transaction that it aborts. Its outcome is its worst answer: right, error, crash, or wrong.
"""

import bisect
import json
import os
import sys
from collections import Counter, defaultdict
from functools import partial
from pathlib import Path
from random import Random

from cluster.errors import Corrupt
from metaraft.rows.tree import MAX_KEY, PAGE_HEADER
from tests.metaraft.tracked_rows import PAGE, Tracked, create, pages_in_use

OUTCOMES = "right", "error", "wrong"
KEYS_MAX = 150


def fill(folder, count, rng):
    """Create a database with its page checksums, and return its file and its rows."""
    rows = {b"\1photos/%012d.jpg\0" % rng.randrange(10**12): b"" for _ in range(count // 2)}
    rows = {key: rng.randbytes(rng.choice((200, 200, 260, 600, 600, 4000))) for key in rows}
    rows |= {b"\2" + rng.randbytes(32): rng.randbytes(24) for _ in range(count // 2)}
    with Tracked(create(folder, rows.items()).parent) as database:
        return database.file, rows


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
        database = Tracked(folder)
    except Corrupt:
        return 1

    def read(ask, expected):
        return database.read(ask) == expected

    def write(ask):
        with database.writing(commits=False) as writer:
            return ask(writer)

    def look_up(writer):
        return all((writer.get(key[:-1]), writer.get(key)) == (None, rows[key]) for key in some)

    def replace(writer):
        for key in keys:
            writer.insert(key + b"+", bytes(300))
            writer.delete(key)
        return [key[:-1] for key, _ in writer.scan(keys[0], keys[-1] + b"-")] == keys

    asks = [(lambda reader: [*reader.scan(keys[0], keys[-1] + b"\0")], [(key, rows[key]) for key in keys])]
    asks += [(lambda reader, key=key: reader.get(key), rows[key]) for key in some]
    asks += [(lambda reader, key=key: reader.first(key[:-1], MAX_KEY), (key, rows[key])) for key in some]
    writes = [look_up, *[replace] * (len(keys) < 10 * KEYS_MAX)]
    for attempt in [*(partial(read, *ask) for ask in asks), *(partial(write, ask) for ask in writes)]:
        try:
            if not attempt():
                return 2
        except Corrupt:
            worst = 1
        except AssertionError:  # the writer has missed a row
            return 2
    return worst


def main(folder, count, flips):
    rng = Random(1)
    path, rows = fill(folder, count, rng)
    keys, file = sorted(rows), os.open(path, os.O_RDWR)
    pages, counts = pages_in_use(path.read_bytes()), defaultdict(Counter)

    def trial(name, number, content):
        good, (_, low, high) = os.pread(file, PAGE, number * PAGE), pages[number]
        os.pwrite(file, content, number * PAGE)
        if not (pid := os.fork()):
            os._exit(outcome(folder, rows, keys[bisect.bisect_left(keys, low) : bisect.bisect_left(keys, high)]))
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        counts[name][OUTCOMES[code] if code >= 0 else "crash"] += 1
        os.pwrite(file, good, number * PAGE)

    leaves, branches = ([number for number in pages if pages[number][0] == kind] for kind in ("leaf", "branch"))
    targets = [("leaf", leaves, part) for part in ("header", "pointers")]
    targets += [("branch", branches, part) for part in ("header", "pointers", "nodes")]
    for name, numbers, part in targets * (flips // len(targets)):
        page = bytearray(os.pread(file, PAGE, (number := rng.choice(numbers)) * PAGE))
        bit = rng.choice(bits_of(page, part))
        page[bit // 8] ^= 1 << bit % 8
        trial(f"{name} {part}", number, page)
    print(json.dumps({"bytes": os.fstat(file).st_size, "counts": counts}))  # noqa: T201  # the parent reads it


if __name__ == "__main__":
    sys.excepthook = lambda *error: (sys.__excepthook__(*error), os._exit(3))  # in a trial, 1 is an outcome
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
