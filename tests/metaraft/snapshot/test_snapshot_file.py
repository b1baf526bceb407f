"""A snapshot opens as a database, and is verified to its last byte and row."""

import itertools
from pathlib import Path

import lmdb
import msgspec
import pytest
from blake3 import blake3

from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from metaraft.rows.checksums import SET_HASH_MODULUS
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR
from metaraft.snapshot import row_sums
from metaraft.snapshot.snapshot_file import HashingFileWriter, require_free_space, verify_snapshot
from metaraft.storage.database import Store
from tests.metaraft.corruption import writing
from tests.metaraft.databases import Twin, faults_of_file, new_store, open_store, run
from tests.metaraft.full_disk import files_of_at_most
from tests.metaraft.snapshot.snapshot_files import create_snapshot


def filled(directory: Path, entries: int) -> tuple[Store, Twin]:
    """A database and its twin after a run of this many entries."""
    store, twin = new_store(directory), Twin()
    log = list(itertools.islice(run(1), entries))
    store.apply(log)
    for entry in log:
        twin.apply(entry)
    return store, twin


@pytest.mark.exhaustive
def test_a_snapshot_opens_as_a_database_and_continues_like_the_first(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 300)
    (tmp_path / "other").mkdir()
    snapshot = create_snapshot(store, tmp_path / "other" / DATA_FILE)
    other = open_store(tmp_path / "other")
    assert other.verify_rows() == store.verify_rows()
    for entry in itertools.islice(run(1), 300, 400):
        assert other.apply([entry]) == store.apply([entry])
    assert other.summarize().set_hash == store.summarize().set_hash != snapshot.set_hash
    other.close()
    assert not faults_of_file(tmp_path / "other")


def test_what_a_full_disk_did_not_accept_is_not_hashed(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w+b", buffering=0) as file:
        sink = HashingFileWriter(file.fileno())
        with files_of_at_most(5000), pytest.raises(OSError, match="File too large"):
            sink.write(bytes(range(250)) * 40)
        assert (sink.size, sink.blake3) == (5000, blake3(file.read()).hexdigest())


def test_a_snapshot_without_free_space_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="needs"):
        require_free_space(tmp_path, 1 << 60)


def test_a_truncated_or_extended_snapshot_is_refused(tmp_path: Path) -> None:
    store, _ = filled(tmp_path / "store", 50)
    snapshot = create_snapshot(store, tmp_path / "copy")
    good = (tmp_path / "copy").read_bytes()
    assert blake3(good).hexdigest() == snapshot.blake3
    for content in (good[:-1], good + b"\0", b""):
        (tmp_path / "bad").write_bytes(content)
        with pytest.raises(Corrupt, match="bytes"):
            verify_snapshot(tmp_path / "bad", snapshot)


def _other_row(txn: lmdb.Transaction[bytes]) -> None:
    cursor = txn.cursor()
    assert cursor.last()
    assert cursor.prev()  # a start reads the last row
    txn.put(cursor.key(), cursor.value()[:-1] + b"?")


def _no_row(txn: lmdb.Transaction[bytes]) -> None:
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
        verify_snapshot(tmp_path / "copy", create_snapshot(store, tmp_path / "copy"))
    assert caught.value.code == code


@pytest.mark.parametrize(
    "wrong",
    [{"cluster_id": "another"}, {"index": 51}, {"term": 2}, {"set_hash": "0" * 32}],
    ids=lambda wrong: next(iter(wrong)),
)
def test_a_snapshot_that_does_not_match_its_description_is_refused(tmp_path: Path, wrong: dict[str, object]) -> None:
    store, _ = filled(tmp_path / "store", 50)
    snapshot = create_snapshot(store, tmp_path / "copy")
    verify_snapshot(tmp_path / "copy", snapshot)
    with pytest.raises(TrilithError) as caught:
        verify_snapshot(tmp_path / "copy", msgspec.structs.replace(snapshot, **wrong))
    assert isinstance(caught.value, Refused if "cluster_id" in wrong else Corrupt)


@pytest.mark.parametrize("parts", [1, 3])
def test_the_slices_of_all_parts_have_each_row_once(tmp_path, monkeypatch, parts):
    store, _ = filled(tmp_path / "store", 50)
    create_snapshot(store, file := tmp_path / "copy")
    monkeypatch.setattr(row_sums, "ROWS_PER_REPORT", 7)
    sums, wanted = (
        [one for part in range(parts) for one in row_sums._iter_partial_sums(file, part, parts)],
        store.verify_rows(),
    )
    assert sum(one.set_hash for one in sums) % SET_HASH_MODULUS == int(wanted.set_hash, 16)
    assert sum(count for one in sums for count in one.kinds.values()) == wanted.rows


@pytest.mark.slow
def test_several_processes_check_the_rows_and_report_progress(tmp_path, monkeypatch):
    store, _ = filled(tmp_path / "store", 50)
    snapshot, reports = create_snapshot(store, file := tmp_path / "copy"), []
    monkeypatch.setattr(row_sums, "ROWS_PER_PROCESS_MIN", 1)
    monkeypatch.setattr(row_sums, "available_cores_rounded_up", lambda: 2)
    with monkeypatch.context() as patch:
        patch.setattr(row_sums, "_iter_partial_sums", None)
        verify_snapshot(file, snapshot, reports.append)
    assert len(reports) == 2
    assert 0.9 * snapshot.size < sum(reports) <= snapshot.size
    with lmdb.open(str(file), subdir=False, lock=False, lib_version=LMDB_MAJOR) as env, env.begin(write=True) as txn:
        txn.put([key for key, _ in txn.cursor()][21], b"a row of a child")
    with pytest.raises(Corrupt, match="checksum"):
        verify_snapshot(file, msgspec.structs.replace(snapshot, size=file.stat().st_size))
