"""The scrub: its sum is exact while rows change, and it detects each kind of corruption."""

import itertools
import math
import shutil
import threading
from contextlib import closing
from pathlib import Path
from random import Random

import msgspec
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Corrupt
from metaraft.rows import cold_pages
from metaraft.rows.checksums import append_checksum
from metaraft.rows.lmdb import LmdbRows
from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.schema import APPLIED_KEY, Kind
from metaraft.storage.applier import DiskFailed
from metaraft.storage.inspect import read_applied_index_row
from metaraft.storage.scrub import BOOKMARK_FILE, PAUSE_FACTOR, ScrubChecksum, scrub_forever
from tests.metaraft.corruption import alter_row, writing
from tests.metaraft.databases import new_store, open_store, run

KEYS = st.sampled_from([bytes([letter]) for letter in b"abcdefgh"])
WRITES = st.tuples(KEYS, st.integers(1, 1 << 130))
PIECES = st.booleans()  # it begins, or ends
STEPS = st.lists(st.one_of(WRITES, PIECES))


@given(STEPS, st.randoms(use_true_random=False))
def test_the_sum_is_that_of_the_current_rows_whenever_each_was_read(
    steps: list[tuple[bytes, int] | bool], random: Random
) -> None:
    rows: dict[bytes, int] = {}
    snapshot: dict[bytes, int] | None = None
    tally = ScrubChecksum()
    for step in [*steps, False, True, False]:
        if step is True:
            if snapshot is None:
                tally.begin_row_range()
                snapshot = dict(rows)
        elif step is False:
            if snapshot is not None:
                place = max(tally.position, bytes([random.choice(b"abcdefgh")]))
                read = [value for key, value in snapshot.items() if tally.position <= key < place]
                tally.end_row_range(place, len(read), sum(read))
                snapshot = None
        else:
            key, value = step
            tally.record_row_changes([(key, value - rows.get(key, 0))])
            rows[key] = value
        if snapshot is None:
            assert tally.set_hash == sum(value for key, value in rows.items() if key < tally.position) % (1 << 128)


def test_scrubs_beside_a_writer_find_no_error_in_valid_rows(tmp_path: Path) -> None:
    store = new_store(tmp_path / "s")
    written = threading.Event()

    def write() -> None:
        entries = run(5)
        for size in itertools.islice(itertools.cycle([1, 4, 2]), 60):
            store.apply(list(itertools.islice(entries, size)))
        written.set()

    writer = threading.Thread(target=write)
    writer.start()
    pieces = 0
    while not written.is_set() or store.scrub.rounds < 3:
        store.scrub.scrub_next_rows(0.0002)
        pieces += 1
    writer.join()
    assert pieces > store.scrub.rounds  # some scrubs had more than one piece
    assert store.verify_rows().set_hash == store.summarize().set_hash
    store.close()


def whole_walk(directory: Path) -> None:
    store = open_store(directory)
    try:
        while not store.scrub.scrub_next_rows(0.0001):
            pass
    finally:
        store.close()


def some_store(directory: Path) -> None:
    store = new_store(directory)
    store.apply(list(itertools.islice(run(3), 60)))
    store.close()


def test_an_altered_row_with_a_valid_checksum_is_detected(tmp_path: Path) -> None:
    some_store(tmp_path / "s")
    whole_walk(tmp_path / "s")
    alter_row(tmp_path / "s", bytes([Kind.NAME]) + b"b", lambda value: value[:-1] + bytes([value[-1] ^ 1]))
    with pytest.raises(Corrupt, match="checksum of all rows") as wrong:
        whole_walk(tmp_path / "s")
    assert wrong.value.code == "SetHashWrong"


@pytest.mark.parametrize("change", ["lost", "added", "unsealed"])
def test_a_missing_added_or_corrupt_row_is_detected(tmp_path: Path, change: str) -> None:
    some_store(tmp_path / "s")
    key = bytes([Kind.NAME]) + b"b"
    with writing(tmp_path / "s") as txn:
        if change == "lost":
            txn.delete(key)
        elif change == "added":
            txn.put(key + b"2", append_checksum(key + b"2", b"x"))
        else:
            txn.put(key, b"not what was written")
    with pytest.raises(Corrupt) as wrong:
        whole_walk(tmp_path / "s")
    assert wrong.value.code == ("RowRot" if change == "unsealed" else "SetHashWrong")


def test_a_running_scrub_pins_no_page(tmp_path: Path) -> None:
    used = []
    for walks in (True, False):
        store = new_store(tmp_path / str(walks))
        entries = run(9)
        store.apply(list(itertools.islice(entries, 40)))
        for _ in range(60):
            store.apply(list(itertools.islice(entries, 2)))
            if walks:
                store.scrub.scrub_next_rows(0.0)
        used.append(store.summarize().used_bytes)
        store.close()
    assert used[0] == used[1]


@pytest.fixture
def long_scrubs(monkeypatch):
    monkeypatch.setattr("metaraft.storage.scrub.BOOKMARK_INTERVAL_S", 0.0)


@pytest.mark.usefixtures("long_scrubs")
@pytest.mark.parametrize("writes", [0, 2])
def test_a_scrub_that_is_restarted_after_each_piece_ends_with_the_right_sum(tmp_path, writes):
    store, entries, rows = new_store(tmp_path / "s"), run(3), []
    store.apply(list(itertools.islice(entries, 60)))
    while not store.scrub.scrub_next_rows(0.0):
        if writes:
            store.apply(list(itertools.islice(entries, writes)))
        rows.append(store.scrub.rows)
        store.close()
        store = open_store(tmp_path / "s")
        assert (store.scrub.rows, store.scrub.is_continued) == (rows[-1], True)
        assert store.scrub.estimate_duration_s(1000) > 0
    store.close()
    assert len(rows) > 3
    assert not (tmp_path / "s" / BOOKMARK_FILE).exists()


def interrupted(directory):
    """A database whose scrub has read a piece, with a bookmark in its last commit."""
    store, entries = new_store(directory), run(3)
    store.apply(list(itertools.islice(entries, 60)))
    assert not store.scrub.scrub_next_rows(0.0)
    store.apply([next(entries)])
    store.close()


@pytest.mark.usefixtures("long_scrubs")
@pytest.mark.parametrize("is_passed", [False, True])
def test_a_continued_scrub_and_the_next_one_prove_the_set_hash(tmp_path, is_passed):
    """A row with a valid checksum but another content is what a leaf has that fell back to an earlier version."""
    interrupted(tmp_path / "s")
    with writing(tmp_path / "s") as txn:
        cursor = txn.cursor()
        assert cursor.set_range(bytes([Kind.NAME if is_passed else Kind.CHUNK]))
        txn.put(key := bytes(cursor.key()), append_checksum(key, b"earlier"))
    store, ended = open_store(tmp_path / "s"), []
    assert store.scrub.is_continued

    async def scrub():
        with trio.fail_after(3600):
            await scrub_forever(store.scrub, math.inf, lambda: ended.append(True))

    with pytest.raises(DiskFailed, match="checksum of all rows"):
        trio.run(scrub)
    store.close()
    assert len(ended) == is_passed


@pytest.mark.usefixtures("long_scrubs")
@pytest.mark.parametrize("cause", ["copy", "other rows", "age"])
def test_a_bookmark_holds_only_for_its_file_and_rows_and_for_some_days(tmp_path, monkeypatch, cause):
    interrupted(directory := tmp_path / "s")
    if cause == "copy":
        directory = shutil.copytree(directory, tmp_path / "copy")
    elif cause == "age":
        monkeypatch.setattr("metaraft.storage.scrub.PAUSED_S_MAX", -1.0)
    else:
        with writing(directory) as txn:
            applied = read_applied_index_row(rows := LmdbRows(txn, 0))
            rows.put_local(APPLIED_KEY, msgspec.msgpack.encode(msgspec.structs.replace(applied, set_hash=bytes(16))))
    store = open_store(directory)
    assert (store.scrub.rows, store.scrub.is_continued) == (0, False)
    store.close()


@pytest.mark.parametrize("is_cold", [False, True])
def test_the_next_leaves_are_requested_only_after_a_page_fault(tmp_path, monkeypatch, is_cold):
    requested = []
    monkeypatch.setattr(PrefetchingReader, "_prefetch_pages", lambda _, pages: requested.extend(pages))
    with closing(new_store(tmp_path / "s")) as store:
        store.apply(list(itertools.islice(run(3), 60)))
        monkeypatch.setattr(cold_pages, "count_major_faults", itertools.count(step=is_cold).__next__)
        assert not store.scrub.scrub_next_rows(0.0)
    assert bool(requested) == is_cold


async def test_only_the_reading_of_a_piece_earns_a_rest(autojump_clock):
    class Waiting:
        waited_s, is_continued = 0.9, False

        def scrub_next_rows(self, _seconds):
            trio.from_thread.run_sync(autojump_clock.jump, 1.0)
            return True

    with trio.CancelScope() as scope:
        await scrub_forever(Waiting(), math.inf, scope.cancel)
    assert trio.current_time() == pytest.approx(1 + PAUSE_FACTOR * 0.1)
