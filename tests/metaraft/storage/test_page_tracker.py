"""No lost write of a page causes a wrong read, and no intact database is rejected or verified without need."""

import errno
import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from random import Random

import pytest
from awscrt.checksums import crc32c

from cluster.errors import Corrupt
from cluster.limits import GIB
from metaraft.rows import page_checksums, used_pages
from metaraft.rows.checksums import append_checksum
from metaraft.rows.lmdb import LmdbReader, LmdbRows, open_environment
from metaraft.rows.page_checksums import PageChecksums, page_checksum
from metaraft.rows.tree import PAGE_HEADER
from metaraft.storage import checksum_file, page_tracker
from metaraft.storage.checksum_file import checksum_file_path
from tests.metaraft.storage import lost_writes
from tests.metaraft.storage.lost_writes import KEYS, apply_changes, plan_changes
from tests.metaraft.tracked_rows import PAGE, Tracked, create, overwrite, page_of, pages_in_use, store_set_hash

ROWS = dict.fromkeys(KEYS[::2], bytes(100))


@pytest.fixture
def file(tmp_path):
    """A closed database with its page checksums."""
    with Tracked(create(tmp_path / "store", ROWS.items()).parent) as database:
        return database.file


@pytest.fixture
def full_checks(file, monkeypatch):
    """One item for each time that the whole database is verified."""
    calls, verify = [], page_tracker.verify_all_pages
    monkeypatch.setattr(page_tracker, "verify_all_pages", lambda *arguments: calls.append(1) or verify(*arguments))
    return calls


def put(database, value, **options):
    with database.writing(**options) as writer:
        writer.put(KEYS[100], value)


def lose_write_of_hot_key(database, **options):
    """Overwrite a key until its leaf returns to a place that had it before, and then restore that place."""
    for number in range(60):
        before = database.file.read_bytes()
        put(database, value := b"balance %03d" % number, saves=False)
        place = database.file.read_bytes().index(value) // PAGE
        is_found = b"balance" in (old := page_of(before, place))
        if not is_found or options.get("saves", True):
            database.tracker.save()
        if is_found:
            return overwrite(database.file, place, old)
    raise AssertionError("no leaf has returned to its place")


@pytest.mark.parametrize(
    ("seeds", "faults"),
    [
        pytest.param(1, 200, marks=pytest.mark.slow, id="200"),
        pytest.param(10, 1000, marks=pytest.mark.long, id="10000"),
    ],
)
def test_no_lost_write_causes_a_wrong_answer(tmp_path, seeds, faults):
    totals = {}
    for seed in range(seeds):
        (folder := tmp_path / str(seed)).mkdir()
        command = [sys.executable, "-m", lost_writes.__name__, folder, str(seed), str(faults)]
        for name, outcomes in json.loads(subprocess.check_output(command)).items():
            totals[name] = totals.get(name, Counter()) + Counter(outcomes)
    print(*sorted(totals.items()), sep="\n")  # noqa: T201  # the figures of docs/internals/results.md
    assert not any(one["wrong"] for one in totals.values())
    kinds = "leaf", "branch", "overflow", "free list", "header", "all but the first sector"
    assert all(totals[name]["error"] for name in (*kinds, *lost_writes.MOMENTS))


def test_the_earlier_row_of_a_hot_key_passes_its_own_checksum_but_is_not_read(file):
    with Tracked(file.parent) as database:
        lose_write_of_hot_key(database)
        with database.env.begin() as txn:
            assert LmdbReader(txn).get(KEYS[100]).startswith(b"balance")
        with pytest.raises(Corrupt, match="not what was last written"):
            database.read(lambda rows: rows.get(KEYS[100]))
        with pytest.raises(Corrupt, match="not what was last written"):
            put(database, b"later")
        assert database.read(lambda rows: rows.get(KEYS[200])) == ROWS[KEYS[200]]


def test_the_checksum_of_a_page_tells_two_valid_rows_of_one_size_apart():
    pages = [bytes(100) + b"key" + append_checksum(b"key", value) for value in (b"old", b"new")]
    assert crc32c(pages[0]) == crc32c(pages[1])
    assert page_checksum(pages[0]) != page_checksum(pages[1])


def test_a_lost_write_in_a_commit_whose_checksums_a_crash_has_lost_is_found_at_the_start(file):
    with Tracked(file.parent) as database:
        lose_write_of_hot_key(database, saves=False)
    with pytest.raises(Corrupt, match="checksum of all rows"):
        Tracked(file.parent)


def test_a_page_of_an_abandoned_commit_with_the_same_transaction_id_is_not_read(file):
    with Tracked(file.parent) as database:
        headers = file.read_bytes()[: 2 * PAGE]
        put(database, b"abandoned")
    abandoned = file.read_bytes()
    overwrite(file, 0, headers)
    with Tracked(file.parent) as database:
        put(database, b"committed")
        place = file.read_bytes().index(b"committed") // PAGE
        assert page_of(abandoned, place)[: PAGE_HEADER.size] == page_of(file.read_bytes(), place)[: PAGE_HEADER.size]
        overwrite(file, place, page_of(abandoned, place))
    with Tracked(file.parent) as database, pytest.raises(Corrupt):
        database.read(lambda rows: rows.get(KEYS[100]))


@pytest.mark.parametrize("seed", range(3))
def test_each_page_that_lmdb_copies_was_verified_before(file, seed):
    """A delete also copies neighbouring pages."""
    rng, rows = Random(seed), dict(ROWS)
    with Tracked(file.parent) as database:
        for _ in range(60):
            before = pages_in_use(file.read_bytes())
            with database.writing() as writer:
                for _ in range(rng.choice((1, 1, 4))):
                    for key, value in plan_changes(rng, rows):
                        if value is not None:
                            writer.put(key, rows.setdefault(key, value))
                        elif rows.pop(key, None) is not None:
                            writer.delete(key)
            verified = {page.number for leaf in writer._pages.leaves for page in (leaf, *leaf.branches)}
            replaced = before.keys() - pages_in_use(file.read_bytes()).keys()
            assert {one for one in replaced if before[one][0] in ("leaf", "branch")} <= verified


def test_a_restart_needs_no_full_check_after_a_stop_or_a_crash(file, full_checks, monkeypatch):
    monkeypatch.setattr(checksum_file, "COMMITS_BYTES_MIN", 2000)
    rng, rows = Random(1), dict(ROWS)
    for _ in range(40):
        with Tracked(file.parent) as database, ExitStack() as old_reader:
            assert database.all_rows() == rows
            if rng.random() < 0.2:
                old_reader.enter_context(database.env.begin())
            for left in reversed(range(rng.choice((1, 2, 6)))):
                headers, committed = file.read_bytes()[: 2 * PAGE], dict(rows)
                inode = checksum_file_path(file).stat().st_ino
                with database.writing(saves=left or rng.random() < 0.5) as writer:
                    assert apply_changes(writer, rows, plan_changes(rng, rows))
        if rng.random() < 0.3 and checksum_file_path(file).stat().st_ino == inode:
            overwrite(file, 0, headers)  # a power cut may undo the last commit
            rows = committed
    assert not full_checks
    assert checksum_file_path(file).stat().st_size < 8 * file.stat().st_size // PAGE + 4000


@pytest.mark.parametrize("commits", [1, 2, 3])
def test_a_database_opens_after_an_earlier_release_has_written_to_it(file, full_checks, commits):
    with Tracked(file.parent) as database:
        set_hash = database.set_hash
    with open_environment(file.parent, GIB, create=False) as env:
        for number in range(commits):
            with env.begin(write=True) as txn:
                (writer := LmdbRows(txn, set_hash)).put(KEYS[0], b"%d" % number)
                store_set_hash(writer, txn.id())
                set_hash = writer.set_hash
    for _ in range(2):
        with Tracked(file.parent) as database:
            assert database.all_rows() == ROWS | {KEYS[0]: b"%d" % (commits - 1)}
    assert len(full_checks) == (commits > 1)


@pytest.mark.parametrize(
    "damage",
    [lambda _: b"", lambda good: good[:-9], lambda good: good[:40] + b"\xff" + good[41:], lambda good: b"\xff" * 99],
    ids=["empty", "truncated", "changed", "garbage"],
)
def test_a_damaged_file_of_checksums_costs_one_full_check(file, full_checks, damage):
    checksum_file_path(file).write_bytes(damage(checksum_file_path(file).read_bytes()))
    for _ in range(2):
        with Tracked(file.parent) as database:
            assert database.all_rows() == ROWS
    assert len(full_checks) == 1


def test_commits_continue_while_their_checksums_do_not_fit_on_the_drive(file, full_checks, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(checksum_file, "RETRY_S", 0)
    with Tracked(file.parent) as database:
        with monkeypatch.context() as full:
            full.setattr(os, "pwrite", fail)
            full.setattr(checksum_file, "write_file", fail)
            for number in range(3):
                put(database, b"%d" % number)
        put(database, b"last")
    with Tracked(file.parent) as database:
        assert database.all_rows() == ROWS | {KEYS[100]: b"last"}
    assert not full_checks


def test_the_checksums_of_a_large_database_are_synced_after_each_commit(file, monkeypatch):
    synced = []
    monkeypatch.setattr(checksum_file, "sync_file", lambda descriptor: synced.append(os.fstat(descriptor).st_size))
    with Tracked(file.parent) as database:
        put(database, b"small")
        monkeypatch.setattr(checksum_file, "SMALL_DATABASE_BYTES_MAX", 0)
        put(database, b"large")
        with database.tracker.file._syncing:
            assert synced == [checksum_file_path(file).stat().st_size]


@pytest.mark.parametrize("is_shared", [True, False])
def test_the_table_grows_under_its_readers(monkeypatch, is_shared):
    def forbid(_size):
        raise PermissionError

    if not is_shared:
        monkeypatch.setattr(page_checksums, "SharedMemory", forbid)
    writer = PageChecksums.create()
    reader = PageChecksums.of_other_process(writer.file) if is_shared else writer
    writer.entries[5], earlier = 55, reader.entries
    writer.grow(1_000_000)
    writer.entries[1_000_000] = 66
    writer.publish(7)
    entries = reader.entries_up_to(1_000_000)
    assert (earlier[5], entries[5], entries[1_000_000], reader.transaction) == (55, 55, 66, 7)


def test_a_commit_is_not_read_before_it_is_in_the_table(file):
    with Tracked(file.parent) as database:
        with database.env.begin(write=True) as txn:
            LmdbRows(txn, 0).put(KEYS[0], b"new")
        with pytest.raises(Corrupt):
            database.all_rows()


def test_a_transaction_that_may_spill_compares_its_rows_with_its_changes(file, monkeypatch):
    monkeypatch.setattr(used_pages, "UNSPILLED_PAGES_MAX", 0)
    rng, rows = Random(1), dict(ROWS)
    with Tracked(file.parent) as database:
        for _ in range(10):
            with database.writing() as writer:
                assert apply_changes(writer, rows, plan_changes(rng, rows))
        with pytest.raises(Corrupt, match="lacks changes"), database.writing() as writer:  # noqa: PT012
            writer.put(key := KEYS[1] + b"+", b"lost")
            writer._txn.delete(key)


@pytest.mark.long
@pytest.mark.skipif(PAGE > 4096, reason="the transaction would take gigabytes")
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_lost_write_of_a_spilled_page_is_found_before_the_commit(tmp_path, is_lost):
    keys = [b"\1%09d" % number for number in range(140_000)]
    file = create(tmp_path, [(b"\2", b"")])
    with Tracked(tmp_path) as database, ExitStack() as expected:
        if is_lost:
            expected.enter_context(pytest.raises(Corrupt, match="lacks changes"))
        with database.writing() as writer:
            for key in keys:
                writer.put(key, b"first" * 600)
            spilled = {}
            with file.open("rb") as opened:
                for number in range(file.stat().st_size // PAGE - 10, file.stat().st_size // PAGE):
                    spilled[number] = os.pread(opened.fileno(), PAGE, number * PAGE)
            number, first = next(one for one in spilled.items() if b"first" in one[1])
            for key in keys[100_000:]:
                writer.put(key, b"later" * 600)
            for key in keys[:50_000]:  # makes LMDB spill the changed pages again
                writer.put(key + b"+", b"added" * 600)
            with file.open("rb") as opened:
                assert b"later" in os.pread(opened.fileno(), PAGE, number * PAGE)
            if is_lost:
                overwrite(file, number, first)
        assert database.read(lambda rows: rows.get(keys[-1])) == b"later" * 600
