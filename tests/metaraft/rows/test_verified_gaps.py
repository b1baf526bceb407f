"""A damaged key or page hides no row from a read, and no write removes the traces of the damage."""

import json
import mmap
import subprocess
import sys
from collections import Counter
from contextlib import closing, contextmanager, suppress
from random import Random

import pytest

from cluster.errors import Corrupt
from cluster.limits import MIB
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.memory import MemoryRows
from metaraft.rows.tree import PAGE_HEADER, GapVerifier, Tree
from metaraft.rows.verified_gaps import GapVerifyingReader, GapVerifyingRows

PAGE = mmap.PAGESIZE
ROWS = [(b"key-%02d." % number, bytes([number]) * (PAGE // 4096 * 344 - 44)) for number in range(40)]
"""Eleven rows fill a leaf."""
ROOT_AT = 136  # in a header of the file


@contextmanager
def opened(folder):
    with closing(open_environment(folder, MIB, create=True)) as env:
        yield Tree(env)


@pytest.fixture
def file(tmp_path):
    with opened(tmp_path) as tree, tree.env.begin(write=True) as txn:
        for row in ROWS:
            LmdbRows(txn, 0).put(*row)
    return tmp_path / DATA_FILE


def test_each_read_is_right_or_fails_whichever_key_is_damaged(file):
    good, answered = file.read_bytes(), 0
    for at in (at for at in range(len(good)) if good.startswith(b"key-", at)):
        for letter in (b"a", b"z"):
            file.write_bytes(good[:at] + letter + good[at + 1 :])
            with opened(file.parent) as tree:
                reader = GapVerifyingReader(*tree.begin())
                for number, (key, value) in enumerate(ROWS):
                    with suppress(Corrupt):
                        assert reader.get(key) == value
                    with suppress(Corrupt):
                        assert reader.first(key[:-1], b"l") == (key, value)
                    with suppress(Corrupt):
                        assert [*reader.scan(key[:-1], b"l")] == ROWS[number:]
                        answered += 1
    assert answered > 1000


def test_a_writer_misses_no_row_whichever_key_is_damaged(file):
    good, answered = file.read_bytes(), 0
    for at in (at for at in range(len(good)) if good.startswith(b"key-", at)):
        for letter in (b"a", b"z"):
            file.write_bytes(good[:at] + letter + good[at + 1 :])
            with opened(file.parent) as tree, aborted_writer(tree) as writer:
                for key, value in ROWS:
                    with suppress(Corrupt):
                        assert writer.get(key[:-1]) is None  # its gap ends at the row
                    with suppress(Corrupt):
                        assert writer.get(key) == value
                    with suppress(Corrupt):
                        assert writer.first(key[:-1], b"l") == (key, value)
                        answered += 1
    assert answered > 1000


def test_siblings_are_awaited_without_the_gil_before_they_are_copied(file, monkeypatch):
    """LMDB has not read them, and a copy of a cold page would stop the heartbeats of the member."""
    awaited, copied, copy = [], [], Tree._read_page
    monkeypatch.setattr("metaraft.rows.tree.sha256", lambda page: awaited.append(PAGE_HEADER.unpack_from(page)[0]))
    monkeypatch.setattr(
        Tree, "_read_page", lambda tree, number, last: copied.append(number) or copy(tree, number, last)
    )
    with opened(file.parent) as tree:
        txn, gaps = tree.begin()
        with txn:
            gaps.verify_sibling_pages(ROWS[20][0], of_branches=True)
    assert awaited == copied
    assert len({*copied}) == 4  # the root and three leaves


@contextmanager
def aborted_writer(tree):
    """Rows in a write transaction that is aborted at the end."""
    txn = tree.env.begin(write=True, buffers=True)
    try:
        yield GapVerifyingRows(txn, 0, GapVerifier(tree, tree.read_root(txn.id() - 1)))
    finally:
        txn.abort()


@pytest.mark.parametrize("seed", range(3))
def test_a_writer_that_remembers_gaps_agrees_with_rows_in_memory(file, seed):
    random, model = Random(seed), MemoryRows()
    keys = [bytes([kind, number]) + tail for kind in (1, 2, 3) for number in range(25) for tail in (b"", b"\0")]
    with opened(file.parent) as tree:
        for _ in range(15):
            with tree.env.begin(write=True, buffers=True) as txn:
                writer = GapVerifyingRows(txn, model.set_hash, GapVerifier(tree, tree.read_root(txn.id() - 1)))
                for key in random.choices(keys, k=200):
                    stop = random.choice([key + b"\0", bytes([key[0] + 1]), random.choice(keys)])
                    if random.random() < 0.5:
                        assert writer.first(key, stop) == model.first(key, stop)
                    if random.random() < 0.5:
                        assert writer.get(key) == model.get(key)
                    write = random.choice(["put", "insert" if model.get(key) is None else "delete"])
                    values = () if write == "delete" else (random.randbytes(random.choice([0, 400, 3000])),)
                    for rows in (writer, model) if random.random() < 0.7 else ():
                        getattr(rows, write)(key, *values)
                assert ([*writer.scan(b"\1", b"\4")], writer.set_hash) == (model.items(), model.set_hash)


@pytest.mark.parametrize(
    "sizes",
    [
        pytest.param((3000, 100, 0), marks=pytest.mark.slow, id="small"),
        pytest.param((131_000, 2000, 200), marks=pytest.mark.soak, id="100-MB"),
    ],
)
def test_a_flipped_bit_in_the_structure_of_a_page_gives_no_wrong_answer(tmp_path, sizes):
    command = [sys.executable, "-m", "tests.metaraft.rows.damaged_pages", tmp_path, *map(str, sizes)]
    print(output := subprocess.check_output(command, text=True))  # noqa: T201  # the figures of docs/evidence.md
    flips = sum((Counter(one) for name, one in json.loads(output)["counts"].items() if name[0] != "e"), Counter())
    assert flips["wrong"] == 0
    assert flips["error"] > sizes[1] // 2


def lose_last_row(file, key):
    """Lower the count of the leaf with this key, while the database is open."""
    start = file.read_bytes().rindex(dict(ROWS)[key]) // PAGE * PAGE
    with file.open("r+b") as pages:
        pages.seek(start + 20)
        lower = pages.read(1)[0]
        pages.seek(start + 20)
        pages.write(bytes([lower - 2]))


def test_a_page_that_was_valid_is_verified_again_when_it_changes(file):
    with opened(file.parent) as tree:
        assert [*GapVerifyingReader(*tree.begin()).scan(b"k", b"l")] == ROWS
        lose_last_row(file, ROWS[1][0])
        with pytest.raises(Corrupt, match="wrong header"):
            [*GapVerifyingReader(*tree.begin()).scan(b"k", b"l")]


def test_deletions_do_not_merge_a_damaged_page_into_its_neighbour(file):
    with opened(file.parent) as tree:
        with tree.env.begin(
            write=True
        ) as txn:  # the second leaf starts with row 11, and keeps too few rows to lend one
            for key, _ in ROWS[15:22]:
                txn.delete(key)
        lose_last_row(file, ROWS[11][0])
        with tree.env.begin(write=True, buffers=True) as txn:
            writer = GapVerifyingRows(txn, 0, GapVerifier(tree, tree.read_root(2)))
            with pytest.raises(Corrupt, match="wrong header"):
                [writer.delete(key) for key, _ in ROWS[:11]]


def test_insertions_do_not_split_a_damaged_page(file):
    with opened(file.parent) as tree, tree.env.begin(write=True, buffers=True) as txn:
        lose_last_row(file, ROWS[1][0])
        writer = GapVerifyingRows(txn, 0, GapVerifier(tree, tree.read_root(1)))
        with pytest.raises(Corrupt, match="wrong header"):
            [writer.insert(key + b"+", value) for key, value in ROWS[:5]]


def test_a_header_with_an_address_is_refused_and_not_followed(file):
    with file.open("r+b") as pages:
        pages.seek(PAGE + 35)
        pages.write(b"\1")
    with pytest.raises(Corrupt, match="names an address"), opened(file.parent):
        pass


def test_a_header_that_names_an_earlier_root_serves_no_previous_rows(file):
    with opened(file.parent) as tree:
        with tree.env.begin(write=True) as txn:
            LmdbRows(txn, 0).put(ROWS[0][0], b"new")
        with file.open("r+b") as pages:
            earlier = pages.read()[PAGE + ROOT_AT :][:8]
            pages.seek(ROOT_AT)
            pages.write(earlier)
        with pytest.raises(Corrupt, match="wrong root"):
            tree.begin()
