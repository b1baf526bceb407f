"""A snapshot of the open database has the rows of one index while commits go on, keeps its rate, is complete or
missing, and is verified to its last byte and row."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lmdb
import msgspec
import pytest
from blake3 import blake3

from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.limits import MIB
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR
from metaraft.snapshot import row_sums
from metaraft.snapshot.snapshot_file import FileSink, SnapshotInfo, create_snapshot, require_room, verify_snapshot
from metaraft.storage.database import Store
from tests.metaraft.corruption import writing
from tests.metaraft.databases import CLUSTER, Twin, faults_of_file, new_store, open_store, run
from tests.metaraft.full_disk import files_of_at_most
from tests.polling import PATIENCE_S, block_until

FAST = 1 << 40


def filled(directory: Path, entries: int) -> tuple[Store, Twin]:
    """A database and its twin after a run of so many entries."""
    store, twin = new_store(directory), Twin()
    log = list(itertools.islice(run(1), entries))
    store.apply(log)
    for entry in log:
        twin.apply(entry)
    return store, twin


def create(store: Store, file: Path, *, bytes_per_s: int = FAST) -> SnapshotInfo:
    return create_snapshot(store, file, bytes_per_s=bytes_per_s, stop=threading.Event())


class HeldStop(threading.Event):
    """A stop event that also holds the snapshot after a piece, until `released` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.released = threading.Event()

    def wait(self, timeout: float | None = None) -> bool:
        stopped = super().wait(timeout)
        assert self.released.wait(PATIENCE_S)
        return stopped


@contextlib.contextmanager
def creating(store: Store, file: Path, bytes_per_s: int) -> Iterator[tuple[threading.Event, "list[SnapshotInfo]"]]:
    """A snapshot that is being created in a thread: its stop event and its future. Its error is raised here."""
    stop = HeldStop()
    results: list[SnapshotInfo] = []
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(create_snapshot, store, file, bytes_per_s=bytes_per_s, stop=stop)
        try:
            block_until(lambda: future.done() or (file.exists() and file.stat().st_size))
            assert not future.done(), future.result()
            yield stop, results
        finally:
            stop.released.set()
            results.append(future.result())


@pytest.mark.exhaustive
def test_a_snapshot_is_of_one_index_while_commits_go_on(tmp_path: Path) -> None:
    store, twin = filled(tmp_path / "store", 400)
    at_start = (store.applied, twin.set_hash)
    with creating(store, tmp_path / "copy", 2 * MIB) as (_, results):
        for entry in itertools.islice(run(1), 400, 600):
            store.apply([entry])
            twin.apply(entry)
        meanwhile = not results
    assert meanwhile
    assert store.facts().set_hash == twin.set_hash
    snapshot = results[0]
    assert (snapshot.cluster_id, snapshot.index, snapshot.term, snapshot.set_hash) == (
        CLUSTER,
        at_start[0],
        1,
        at_start[1],
    )
    verify_snapshot(tmp_path / "copy", snapshot)
    store.close()
    assert not faults_of_file(tmp_path / "store")


@pytest.mark.exhaustive
def test_a_snapshot_opens_as_a_database_and_continues_like_the_first(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 300)
    (tmp_path / "other").mkdir()
    snapshot = create(store, tmp_path / "other" / DATA_FILE)
    other = open_store(tmp_path / "other")
    assert other.verify_rows() == store.verify_rows()
    for entry in itertools.islice(run(1), 300, 400):
        assert other.apply([entry]) == store.apply([entry])
    assert other.facts().set_hash == store.facts().set_hash != snapshot.set_hash
    other.close()
    assert not faults_of_file(tmp_path / "other")


@pytest.mark.exhaustive
def test_a_snapshot_keeps_its_rate(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 600)
    at_once = create(store, tmp_path / "copy")
    began = time.monotonic()
    snapshot = create(store, tmp_path / "copy", bytes_per_s=2 * at_once.size)
    assert time.monotonic() - began >= 0.5
    assert snapshot == at_once


@pytest.mark.exhaustive
def test_a_stopped_snapshot_leaves_no_file(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 600)
    with pytest.raises(Unavailable, match="stopped"), creating(store, tmp_path / "copy", 1) as (stop, _):
        stop.set()
    assert not (tmp_path / "copy").exists()
    verify_snapshot(tmp_path / "copy", create(store, tmp_path / "copy"))


@pytest.mark.exhaustive
def test_a_snapshot_on_a_full_disk_leaves_no_file_and_the_database_continues(tmp_path: Path) -> None:
    store, twin = filled(tmp_path / "store", 600)
    with files_of_at_most(MIB // 2), pytest.raises(OSError, match="File too large"):
        create(store, tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
    entry = next(itertools.islice(run(1), 600, 601))
    store.apply([entry])
    twin.apply(entry)
    assert store.facts().set_hash == twin.set_hash


def test_what_a_full_disk_did_not_accept_is_not_hashed(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w+b", buffering=0) as file:
        sink = FileSink(file.fileno())
        with files_of_at_most(5000), pytest.raises(OSError, match="File too large"):
            sink.write(bytes(range(250)) * 40)
        assert (sink.size, sink.blake3) == (5000, blake3(file.read()).hexdigest())


def test_a_snapshot_without_twice_its_size_free_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="needs"):
        require_room(tmp_path, 1 << 60)


def test_a_truncated_or_extended_snapshot_is_refused(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 50)
    snapshot = create(store, tmp_path / "copy")
    good = (tmp_path / "copy").read_bytes()
    assert blake3(good).hexdigest() == snapshot.blake3
    for content in (good[:-1], good + b"\0", b""):
        (tmp_path / "bad").write_bytes(content)
        with pytest.raises(Corrupt, match="bytes"):
            verify_snapshot(tmp_path / "bad", snapshot)


def _other_row(txn: "lmdb.Transaction[bytes]") -> None:
    cursor = txn.cursor()
    assert cursor.last()
    assert cursor.prev()  # a start reads the last row
    txn.put(cursor.key(), cursor.value()[:-1] + b"?")


def _no_row(txn: "lmdb.Transaction[bytes]") -> None:
    cursor = txn.cursor()
    assert cursor.last()
    cursor.delete()


@pytest.mark.parametrize(("change", "code"), [(_other_row, "RowRot"), (_no_row, "SetHashWrong")])
def test_corrupt_rows_in_the_source_are_detected(tmp_path: Path, change: object, code: str) -> None:
    store, _ = filled(tmp_path / "store", 50)
    assert callable(change)
    store.close()
    with writing(tmp_path / "store") as txn:
        change(txn)
    store = open_store(tmp_path / "store")
    with pytest.raises(Corrupt) as caught:
        verify_snapshot(tmp_path / "copy", create(store, tmp_path / "copy"))
    assert caught.value.code == code


@pytest.mark.parametrize(
    "wrong",
    [{"cluster_id": "another"}, {"index": 51}, {"term": 2}, {"set_hash": "0" * 32}],
    ids=lambda wrong: next(iter(wrong)),
)
def test_a_snapshot_that_does_not_match_its_description_is_refused(tmp_path: Path, wrong: dict[str, object]) -> None:
    store, _ = filled(tmp_path / "store", 50)
    snapshot = create(store, tmp_path / "copy")
    verify_snapshot(tmp_path / "copy", snapshot)
    with pytest.raises(TrilithError) as caught:
        verify_snapshot(tmp_path / "copy", msgspec.structs.replace(snapshot, **wrong))
    assert isinstance(caught.value, Refused if "cluster_id" in wrong else Corrupt)


def test_several_processes_check_each_row_once(tmp_path, monkeypatch):
    store, _ = filled(tmp_path / "store", 50)
    snapshot, sum_of, own_parts = create(store, file := tmp_path / "copy"), row_sums._sum_of, []
    monkeypatch.setattr(row_sums, "ROWS_MIN", 1)
    monkeypatch.setattr("os.process_cpu_count", lambda: 2)
    monkeypatch.setattr(row_sums, "_sum_of", lambda txn, *part: own_parts.append(part) or sum_of(txn, *part))
    verify_snapshot(file, snapshot)
    assert own_parts == [(0, 2)]
    with lmdb.open(str(file), subdir=False, lock=False, lib_version=LMDB_MAJOR) as env, env.begin(write=True) as txn:
        txn.put([key for key, _ in txn.cursor()][21], b"a row of the child")
    with pytest.raises(Corrupt, match="checksum"):
        verify_snapshot(file, msgspec.structs.replace(snapshot, size=file.stat().st_size))
