"""`DIRECTORY SEED FAULTS` loses writes of pages, and prints the outcomes. As on a real drive, the place of such a page
keeps its previous content.

A seeded workload commits to one database. After each commit, some trials each copy its files, lose the last write of
one page, and then read and write the copy. A trial's outcome is its worst answer: right, error, crash or wrong.
"""

import json
import os
import shutil
import sys
import traceback
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random

from cluster.errors import Corrupt
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.tree import MAX_KEY
from metaraft.storage.checksum_file import checksum_file_path
from metaraft.storage.inspect import read_applied_index_row
from tests.metaraft.tracked_rows import PAGE, Tracked, create, overwrite, page_of, pages_in_use

MOMENTS = "running", "in a transaction", "clean stop", "crash", "no checksums"
"""When the old page appears. A crash also loses the checksums of the last commit."""

OUTCOMES = "right", "error", "wrong"

SCALE = PAGE // 4096
KEYS = [b"\1" + b"photos/" * 40 * min(SCALE, 4) + b"%03d" % number for number in range(300)]
"""Long keys give few rows a tree of three or four levels."""
HOT_KEYS = KEYS[7], KEYS[150], KEYS[151]
TRIALS_PER_COMMIT = 5


class WrongAnswer(Exception):
    pass


def plan_changes(rng, rows, near=None):
    """Keys with their new values, or with None to delete them."""
    start = max(0, near - rng.randrange(12)) if near is not None else rng.randrange(len(KEYS))
    match rng.choice(("hot",) * 4 * (near is None) + ("scattered", "fill", "fill", "clear", "thin")):
        case "hot":  # the last key has a long value, of which only the last page changes
            key = rng.choice(HOT_KEYS)
            return [(key, bytes(2 * PAGE * (key == HOT_KEYS[-1])) + rng.randbytes(50))]
        case "scattered":
            return [(key, rng.choice((None, _value(rng)))) for key in rng.sample(KEYS, rng.choice((2, 20)))]
        case "fill":
            return [(key, _value(rng)) for key in KEYS[start : start + rng.choice((5, 100))]]
        case how:
            keys = [key for key in KEYS[start : start + rng.choice((4, 15, 90))] if key in rows]
            keys = rng.sample(keys, len(keys) * 3 // 4) if how == "thin" else keys[:: rng.choice((1, -1))]
            return [(key, None) for key in keys]


def _value(rng):
    return rng.randbytes(SCALE * rng.choice((10, 10, 100, 100, 100, 600, 600, 1500, 5000)))


def apply_changes(writer, rows, changes):
    """Apply the changes to both, and return whether the writer has read what `rows` has."""
    is_right = True
    for key, value in changes:
        following = min((one for one in rows if one >= key), default=None)
        is_right &= writer.first(key, MAX_KEY) == (following and (following, rows[following]))
        is_right &= (old := writer.get(key)) == rows.pop(key, None)
        if value is not None:
            writer.put(key, value)
            rows[key] = value
        elif old is not None:
            writer.delete(key)
    return is_right


def _write(database, rows, changes, in_between):
    changed = dict(rows)
    with database.writing() as writer:
        for key, _ in changes:
            writer.get(key)
        in_between()
        is_right = apply_changes(writer, changed, changes)
        database.tracker.confirm(writer)
        if not is_right:
            raise WrongAnswer
    return changed


def _read(database, rows, keys):
    """Read the keys in all ways, and then all rows. Returns whether any read has failed."""
    asks = [(lambda reader, key=key: reader.get(key), rows.get(key)) for key in keys]
    for key in keys:
        following = min((one for one in rows if one >= key), default=None)
        asks.append((lambda reader, key=key: reader.first(key, MAX_KEY), following and (following, rows[following])))
    asks.append((lambda reader: [*reader.scan(b"\1", MAX_KEY)], sorted(rows.items())))
    has_failed = False
    for ask, expected in asks:
        try:
            if database.read(ask) != expected:
                raise WrongAnswer
        except Corrupt:
            has_failed = True
    return has_failed


def _try_fault(rng, folder, moment, lose, history, keys):
    """The outcome of one trial. `history` has the rows after each commit, by its applied index."""
    if moment not in MOMENTS[:2]:
        lose()
    try:
        database = Tracked(folder)
    except Corrupt:
        assert moment not in MOMENTS[:2], "an intact database was rejected"
        return "error"
    with database:
        # The database may open in a complete earlier state, and the member then applies its log from there. That
        # happens without the last header, or if the lost page has the applied index and all rows that changed since.
        rows = history[database.read(read_applied_index_row).index]
        if moment == "running":
            lose()
        try:
            if moment == "in a transaction" and rng.random() < 0.3:
                with suppress(Corrupt):
                    found = database.read(lambda reader: (reader.get(keys[0]), lose(), reader.get(keys[0]))[2])
                    if found != rows.get(keys[0]):
                        raise WrongAnswer
            has_failed = _read(database, rows, keys)
            try:
                for number in range(2):
                    changes = plan_changes(rng, rows, KEYS.index(keys[0]))
                    rows = _write(database, rows, changes, lose if moment == "in a transaction" and not number else int)
            except Corrupt:
                return "error"
            return "error" if _read(database, rows, keys[:2]) or has_failed else "right"
        except WrongAnswer:
            return "wrong"


def _in_child_process(trial):
    """LMDB may crash if a page changes after it was verified."""
    if not (pid := os.fork()):
        try:
            os._exit(OUTCOMES.index(trial()))
        except BaseException:  # noqa: BLE001
            traceback.print_exc()
            os._exit(len(OUTCOMES))
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return OUTCOMES[code] if code >= 0 else "crash"


def run(folder, seed, faults):
    """Return the outcomes of this many lost writes, by kind of page and by moment."""
    rng, rows = Random(seed), {key: bytes(100) for key in KEYS[::2]}
    file, outcomes = create(folder / "original", rows.items()), defaultdict(Counter)
    previous, history, trial, done = {}, {1: rows}, folder / "trial", 0
    with Tracked(file.parent) as database, ExitStack() as old_reader:
        while done < faults:
            if rng.random() < 0.03:  # a long read makes the free list grow
                old_reader.close()
                if rng.random() < 0.3:
                    old_reader.enter_context(database.env.begin())
            before, earlier_sums = file.read_bytes(), checksum_file_path(file).read_bytes()
            rows = _write(database, rows, plan_changes(rng, rows), int)
            assert database.all_rows() == rows
            history[database.read(read_applied_index_row).index] = rows
            pages = pages_in_use(after := file.read_bytes())
            written = [number for number in pages if page_of(before, number) != page_of(after, number)]
            previous |= {number: page_of(before, number) for number in written}
            for _ in range(min(TRIALS_PER_COMMIT, faults - done)):
                candidates = written if rng.random() < 0.7 else [one for one in pages if one in previous]
                kind = rng.choice(sorted({pages[one][0] for one in candidates}))
                number = rng.choice([one for one in candidates if pages[one][0] == kind])
                old, (_, low, high), moment = previous[number], pages[number], rng.choice(MOMENTS)
                if rng.random() < 0.15 and page_of(after, number)[512:] != old[512:] and kind != "header":
                    old, kind = page_of(after, number)[:512] + old[512:], "all but the first sector"
                shutil.rmtree(trial, ignore_errors=True)
                trial.mkdir()
                (trial / DATA_FILE).write_bytes(after)
                if moment != "no checksums":
                    sums = earlier_sums if moment == "crash" else checksum_file_path(file).read_bytes()
                    checksum_file_path(trial / DATA_FILE).write_bytes(sums)
                keys = [key for key in KEYS if low <= key < high] or KEYS
                lose = partial(overwrite, trial / DATA_FILE, number, old)
                keys = rng.sample(keys, min(len(keys), 6))
                attempt = partial(_try_fault, Random(rng.random()), trial, moment, lose, history, keys)
                outcome = _in_child_process(attempt) if moment == "in a transaction" else attempt()
                outcomes[kind][outcome] += 1
                outcomes[moment][outcome] += 1
                done += 1
    return outcomes


if __name__ == "__main__":
    print(json.dumps(run(Path(sys.argv[1]), *map(int, sys.argv[2:]))))  # noqa: T201  # the parent reads it
