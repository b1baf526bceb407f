"""Giving a disk to a restored cluster: it keeps its id and chunks, and gets back those deleted recently."""

from pathlib import Path
from random import Random

import pytest

from chunkd.adopt import AdoptedDisk, adopt, describe_disk
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store import layout
from chunkd.store.store import Store
from cluster.errors import Refused, Unavailable
from cluster.limits import Limits, Timings
from tests.chunkd.chunk_files import corrupt, file_of, put, read, set_revision
from tests.chunkd.daemon import CLUSTER, open_disk
from tests.disk import FaultyDisk, PowerCut

DISK = "0" * 32
NEW = "new-cluster"
STEPS_MAX = 60
KEPT, DELETED, BAD = Random(1).randbytes(100_000), Random(2).randbytes(1000), Random(3).randbytes(2000)


def old_disk(root: Path) -> None:
    """A disk with a chunk, one that was deleted, and one in quarantine."""
    store = open_disk(root)
    set_revision(store, 1)
    store.seen.set_current_revision(2, store.seen.boot, 1)
    put(store, KEPT)
    store.delete([put(store, DELETED), put(store, DELETED, space=2)], 100)
    bad = put(store, BAD)
    corrupt(file_of(root, bad), "flip")
    assert store.verify_and_quarantine(bad) == "bad"
    store.close()


def new_disk(root: Path) -> Store:
    """The same folder, opened by the new cluster."""
    return Store(
        root / "disk",
        cluster_id=NEW,
        disk_id=DISK,
        limits=Limits(disk_reserve_bytes=0),
        timings=Timings(),
    )


def name(data: bytes, space: int = 1) -> tuple[int, bytes]:
    return space, compute_id_and_hashes(data)[0]


def test_an_adopted_disk_belongs_to_the_new_cluster_with_all_its_chunks(tmp_path: Path) -> None:
    old_disk(tmp_path)
    assert describe_disk(tmp_path / "disk") == AdoptedDisk(DISK, CLUSTER, 1)
    assert adopt(tmp_path / "disk", NEW) == AdoptedDisk(DISK, CLUSTER, 3, taken_back=2)
    with pytest.raises(Refused, match=r"is disk 0+ of cluster new-cluster"):
        open_disk(tmp_path)
    store = new_disk(tmp_path)
    store.wait_until_chunks_listed()
    assert store.count == 3
    assert read(store, name(KEPT)) == KEPT
    assert read(store, name(DELETED)) == read(store, name(DELETED, 2)) == DELETED
    assert store.quarantined_chunks() == [name(BAD)]
    store.close()


def test_a_chunk_that_exists_again_is_not_restored_and_foreign_files_stay_in_the_trash(tmp_path: Path) -> None:
    old_disk(tmp_path)
    store = open_disk(tmp_path)
    put(store, DELETED)
    store.close()
    (hour,) = (tmp_path / "disk" / "trash").iterdir()
    (hour / "letter").write_text("x")
    (tmp_path / "disk" / "trash" / "note").write_text("x")
    assert adopt(tmp_path / "disk", NEW) == AdoptedDisk(DISK, CLUSTER, 3, taken_back=1)
    assert sorted(path.name for path in hour.iterdir()) == [
        layout.trash_or_quarantine_file_name(name(DELETED)),
        "letter",
    ]


def test_an_adopted_disk_deletes_nothing_until_the_horizon_has_passed_the_restore(tmp_path: Path) -> None:
    old_disk(tmp_path)
    adopt(tmp_path / "disk", NEW)
    store = new_disk(tmp_path)
    with pytest.raises(Unavailable, match="has not received the current revision"):
        store.delete([name(KEPT)], 1 << 50)
    set_revision(store, (1 << 40) + 7)
    assert store.delete([name(KEPT)], (1 << 40) + 7) == [False]
    assert store.delete([name(KEPT)], (1 << 40) + 8) == [True]
    store.close()


def test_adopting_again_changes_nothing_and_what_the_new_cluster_deleted_stays_deleted(tmp_path: Path) -> None:
    old_disk(tmp_path)
    adopt(tmp_path / "disk", NEW)
    store = new_disk(tmp_path)
    set_revision(store, 1)
    store.delete([name(KEPT)], 100)
    store.close()
    assert adopt(tmp_path / "disk", NEW) == AdoptedDisk(DISK, NEW, 2)
    store = new_disk(tmp_path)
    assert store.has_chunks([name(KEPT)]) == [False]
    store.close()


def test_a_disk_that_a_daemon_uses_is_refused(tmp_path: Path) -> None:
    store = open_disk(tmp_path)
    with pytest.raises(Refused, match="stop the cluster test-cluster first") as caught:
        adopt(tmp_path / "disk", NEW)
    assert caught.value.code == "DiskInUse"
    store.close()
    open_disk(tmp_path).close()


@pytest.mark.parametrize(("text", "code"), [(None, "NoDisk"), ("{}", "BadFormat"), ("", "BadFormat")])
def test_a_folder_that_is_not_a_disk_is_not_adopted(tmp_path: Path, text: str | None, code: str) -> None:
    if text is not None:
        (tmp_path / "format").write_text(text)
    with pytest.raises(Refused) as looked:
        describe_disk(tmp_path)
    with pytest.raises(Refused) as adopted:
        adopt(tmp_path, NEW)
    assert looked.value.code == adopted.value.code == code


@pytest.mark.parametrize("lose_renames", [True, False])
@pytest.mark.exhaustive
def test_after_a_power_cut_at_any_step_adopting_again_succeeds(tmp_path: Path, *, lose_renames: bool) -> None:
    for step in range(STEPS_MAX):
        root = tmp_path / str(step)
        root.mkdir()
        old_disk(root)
        disk = FaultyDisk()
        disk.cut_at = step
        done = True
        try:
            adopt(root / "disk", NEW, disk)
        except PowerCut:
            done = False
        disk.cut_power(lose_renames=lose_renames)
        found = layout.read_format(root / "disk").cluster_id
        assert found == NEW if done else found in (CLUSTER, NEW)
        adopt(root / "disk", NEW)
        store = new_disk(root)
        assert store.has_chunks([name(KEPT), name(DELETED), name(DELETED, 2)]) == [True] * 3
        assert read(store, name(DELETED)) == DELETED
        store.close()
        if done:
            assert step > 5
            return
    raise AssertionError(f"there are more than {STEPS_MAX} steps")
