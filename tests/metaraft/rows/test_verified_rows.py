"""A damaged page hides no row from a read, and no write removes the traces of the damage."""

import json
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from operator import methodcaller
from random import Random

import pytest

from cluster.errors import Corrupt
from metaraft.rows.memory import MemoryRows
from metaraft.rows.tree import PAGE_HEADER, Tree
from tests.metaraft.tracked_rows import PAGE, Tracked, create, overwrite, page_of

ROWS = [(b"key-%02d." % number, bytes([number]) * (PAGE // 4096 * 344 - 44)) for number in range(40)]
"""Eleven rows fill a leaf."""
ROOT_AT = 136  # in a header of the file


@pytest.fixture
def database(tmp_path):
    create(tmp_path, ROWS)
    with Tracked(tmp_path) as opened:
        yield opened


def test_each_read_is_right_or_fails_whichever_key_is_damaged(database):
    good, answered = database.file.read_bytes(), 0
    for at in (at for at in range(len(good)) if good.startswith(b"key-", at)):
        overwrite(database.file, 0, good[:at] + b"az"[at // 2 % 2 :][:1] + good[at + 1 :])
        for number, (key, value) in enumerate(ROWS):
            with suppress(Corrupt):
                assert database.read(methodcaller("get", key)) == value
            with suppress(Corrupt):
                assert database.read(methodcaller("first", key[:-1], b"l")) == (key, value)
            with suppress(Corrupt):
                assert database.read(lambda rows, key=key: [*rows.scan(key[:-1], b"l")]) == ROWS[number:]
            with suppress(Corrupt), database.writing(commits=False) as writer:
                assert (writer.get(key[:-1]), writer.first(key[:-1], b"l")) == (None, (key, value))
                answered += 1
    assert answered > 500


def test_a_writer_awaits_pages_without_the_gil_before_it_copies_them(database, monkeypatch):
    """A copy of a cold page would stop the heartbeats of the member."""
    awaited, copied, copy = [], [], Tree.read_page
    with database.writing(commits=False) as writer:
        monkeypatch.setattr("metaraft.rows.tree.sha256", lambda page: awaited.append(PAGE_HEADER.unpack_from(page)[0]))
        monkeypatch.setattr(Tree, "read_page", lambda tree, *page: copied.append(page[0]) or copy(tree, *page))
        for key, _ in ROWS[11:21]:
            writer.delete(key)
    assert [number for number in awaited if number in copied] == copied
    assert len({*copied}) >= 3  # the leaf and its neighbours


@pytest.mark.parametrize("seed", range(3))
def test_a_writer_agrees_with_rows_in_memory(database, seed):
    random, model = Random(seed), MemoryRows()
    keys = [bytes([kind, number]) + tail for kind in (1, 2, 3) for number in range(25) for tail in (b"", b"\0")]
    for row in ROWS:
        model.put(*row)
    for _ in range(15):
        with database.writing() as writer:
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
            assert ([*writer.scan(b"\1", b"l")], writer.set_hash) == (model.items(), model.set_hash)


@pytest.mark.parametrize(
    "sizes",
    [
        pytest.param((3000, 100), marks=pytest.mark.slow, id="small"),
        pytest.param((131_000, 2000), marks=pytest.mark.soak, id="100-MB"),
    ],
)
def test_a_flipped_bit_in_the_structure_of_a_page_gives_no_wrong_answer(tmp_path, sizes):
    command = [sys.executable, "-m", "tests.metaraft.rows.damaged_pages", tmp_path, *map(str, sizes)]
    print(output := subprocess.check_output(command, text=True))  # noqa: T201  # the outcomes, for a person who runs this test
    flips = sum(map(Counter, json.loads(output)["counts"].values()), Counter())
    assert flips["wrong"] == 0
    assert flips["error"] > sizes[1] // 2


def lose_last_row(database, key):
    """Lower the count of the leaf with this key, while the database is open."""
    content = database.file.read_bytes()
    page = page_of(content, number := content.rindex(dict(ROWS)[key]) // PAGE)
    overwrite(database.file, number, page[:20] + bytes([page[20] - 2]))


def test_a_page_that_changes_during_a_read_fails_that_read(database):
    def read_twice(rows):
        assert [*rows.scan(b"k", b"l")] == ROWS
        lose_last_row(database, ROWS[1][0])
        assert [*rows.scan(b"k", b"l")] != ROWS

    with pytest.raises(Corrupt, match="not what was last written"):
        database.read(read_twice)


def test_deletions_take_no_rows_from_a_damaged_neighbour(database):
    lose_last_row(database, ROWS[15][0])
    with database.writing(commits=False) as writer, pytest.raises(Corrupt, match="not what was last written"):
        [writer.delete(key) for key, _ in ROWS[:9]]


def test_a_delete_from_a_full_leaf_reads_no_neighbour(database):
    lose_last_row(database, ROWS[15][0])
    with database.writing() as writer:
        writer.delete(ROWS[3][0])
    assert database.read(methodcaller("get", ROWS[3][0])) is None


def test_deleting_the_last_row_of_a_leaf_verifies_the_leaf_to_which_cursors_move(database):
    last = database.read(lambda rows: rows.pages.leaf_for(ROWS[15][0]).last)
    following = database.read(lambda rows: rows.pages.leaf_from(last + b"\0").number)
    overwrite(database.file, following, bytes(PAGE))
    with database.writing(commits=False) as writer, pytest.raises(Corrupt, match=f"page {following} "):
        writer.delete(last)


def test_a_lookup_does_not_depend_on_the_page_of_the_lookup_before(database):
    def read(rows):
        assert rows.first(ROWS[15][0], b"l") == ROWS[15]
        rows.pages.confirm()
        overwrite(database.file, rows.pages.leaves[1].number, bytes(PAGE))
        return rows.first(ROWS[-1][0], b"l")

    assert database.read(read) == ROWS[-1]


def test_a_header_with_an_address_is_refused_and_not_followed(tmp_path):
    with create(tmp_path, ROWS).open("r+b") as pages:
        pages.seek(PAGE + 35)
        pages.write(b"\1")
    with pytest.raises(Corrupt, match="names an address"):
        Tracked(tmp_path)


def test_a_header_that_names_an_earlier_root_serves_no_previous_rows(database):
    with database.writing() as writer:
        writer.put(ROWS[0][0], b"new")
    content = database.file.read_bytes()
    overwrite(database.file, 0, content[:ROOT_AT] + content[PAGE + ROOT_AT :][:8])
    with pytest.raises(Corrupt, match="page 0"):
        database.all_rows()
