"""A damaged page hides no row from a read, and no write removes the traces of the damage."""

import json
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from ctypes import memmove
from operator import methodcaller
from random import Random

import pytest
from awscrt.checksums import crc64nvme

from cluster.errors import Corrupt
from metaraft.rows.memory import MemoryRows
from metaraft.rows.page_checksums import page_checksum
from metaraft.rows.tree import MAX_KEY, PAGE_HEADER
from metaraft.rows.verified_rows import VerifyingReader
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
    awaited, copied = [], []

    def record_wait(target, source, size):
        awaited.append((source - database.tracker.tree.address) // size)
        memmove(target, source, size)

    def record_copy(page):
        copied.append(PAGE_HEADER.unpack_from(page)[0])
        assert copied[-1] in awaited
        return crc64nvme(page)

    with database.writing(commits=False) as writer:
        for module in ("metaraft.rows.verified_pages", "metaraft.rows.used_pages"):
            monkeypatch.setattr(f"{module}.crc64nvme", record_copy)
        monkeypatch.setattr("ctypes.memmove", record_wait)
        monkeypatch.setattr("metaraft.rows.used_pages.memmove", record_wait)
        for key, _ in ROWS[11:21]:
            writer.delete(key)
    assert len({*copied}) >= 3  # the leaf and its neighbours


@pytest.mark.parametrize(("seed", "known_values_max"), [(0, 0), (1, 20), (2, 256)])
def test_writers_and_readers_agree_with_rows_in_memory(database, seed, known_values_max):
    database.tree.known_values_max = known_values_max
    random, model = Random(seed), MemoryRows()
    keys = [bytes([kind, number]) + tail for kind in (1, 2, 3) for number in range(25) for tail in (b"", b"\0")]

    def compare(reader):
        for key in random.choices(keys, k=50):
            stop = random.choice([key, key + b"\0", bytes([key[0] + 1]), random.choice(keys), MAX_KEY + b"\0"])
            assert (reader.get(key), reader.first(key, stop)) == (model.get(key), model.first(key, stop))
            assert [*reader.scan(key, stop)] == [*model.scan(key, stop)]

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
        database.read(compare)
        database.read(compare)
        assert bool(known_values_max) <= database.read(lambda rows: len(rows.pages.known_values)) <= known_values_max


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


def test_a_page_that_changes_during_a_read_does_not_change_its_result(database):
    def read_twice(rows):
        assert rows.get(ROWS[0][0]) == ROWS[0][1]
        lose_last_row(database, ROWS[1][0])
        return [*rows.scan(b"k", b"l")]

    assert database.read(read_twice) == ROWS
    with pytest.raises(Corrupt, match="not what was last written"):
        database.all_rows()


def test_a_page_that_changes_during_a_write_fails_that_write(database):
    with pytest.raises(Corrupt, match="not what was last written"), database.writing() as writer:  # noqa: PT012
        assert [*writer.scan(b"k", b"l")] == ROWS
        lose_last_row(database, ROWS[1][0])
        assert [*writer.scan(b"k", b"l")] != ROWS


def test_a_change_after_a_confirmation_has_its_leaf_confirmed_again(database):
    with pytest.raises(Corrupt, match="not what was last written"), database.writing(commits=False) as writer:  # noqa: PT012
        writer.get(key := ROWS[15][0] + b"+")
        writer.confirm()
        lose_last_row(database, ROWS[15][0])
        writer.insert(key, b"")


def test_only_the_event_loop_uses_its_copy_of_a_damaged_branch(database):
    """A scrub must find the damage, even if no commit follows."""
    assert database.all_rows() == dict(ROWS)
    overwrite(database.file, root := database.read(lambda rows: rows.pages.commit.root[1]), bytes(PAGE))
    assert database.all_rows() == dict(ROWS)
    txn, pages = database.tree.begin(may_be_cold=True)
    with txn, pytest.raises(Corrupt, match=f"page {root} "):
        VerifyingReader(txn, pages).get(ROWS[0][0])


def test_the_copy_of_a_branch_is_not_used_for_a_later_page_with_the_same_checksum(database):
    reused, rows = 0, dict(ROWS)
    for key, _ in ROWS:
        with database.writing() as writer:
            writer.put(key, value := rows[key][::-1] + b"+")
        rows[key] = value
        for number, branch in database.tree.verified_branches.items():
            reused += branch.checksum != database.tree.checksums.entries[number]
            branch.checksum = database.tree.checksums.entries[number]
        assert database.all_rows() == rows
    assert reused


def test_a_lost_header_does_not_return_a_reader_to_the_commit_that_it_read_last(database):
    assert database.all_rows() == dict(ROWS)
    before = database.file.read_bytes()
    for value in b"second", b"third":
        with database.writing() as writer:
            writer.put(ROWS[0][0], value)
    overwrite(database.file, number := database.tree.checksums.transaction & 1, page_of(before, number))
    with pytest.raises(Corrupt):
        database.all_rows()


@pytest.mark.parametrize("pointer", [0, 5, 10])
def test_a_wrong_pointer_in_a_leaf_with_a_right_checksum_counts_as_damage(database, pointer):
    """Memory may damage a page before its checksum is computed."""
    number = database.read(lambda rows: rows.pages.find_leaf(ROWS[15][0])[1])
    page, at = page_of(database.file.read_bytes(), number), PAGE_HEADER.size + 2 * pointer
    overwrite(database.file, number, page := page[:at] + b"\xfe\xff" + page[at + 2 :])
    database.tree.checksums.entries[number] = page_checksum(page)
    for read in lambda rows: [*rows.scan(b"k", b"l")], lambda rows: [rows.get(key) for key, _ in ROWS]:
        with pytest.raises(Corrupt, match="wrong pointer"):
            database.read(read)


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
    high = database.read(lambda rows: rows.pages.find_leaf(ROWS[15][0])[2])
    last = max(key for key, _ in ROWS if key < high)
    following = database.read(lambda rows: rows.pages.find_leaf(high)[1])
    overwrite(database.file, following, bytes(PAGE))
    with database.writing(commits=False) as writer, pytest.raises(Corrupt, match=f"page {following} "):
        writer.delete(last)


def test_a_lookup_does_not_depend_on_the_page_of_the_lookup_before(database):
    with database.writing(commits=False) as writer:
        assert writer.first(ROWS[15][0], b"l") == ROWS[15]
        writer.confirm()
        overwrite(database.file, writer._pages.leaves[1].number, bytes(PAGE))
        assert writer.first(ROWS[-1][0], b"l") == ROWS[-1]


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
