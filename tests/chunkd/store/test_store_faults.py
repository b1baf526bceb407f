"""The chunk store on a disk that fails, is full, or is read-only: its errors, and what it leaves on the disk."""

import errno
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from chunkd.protocol.chunk_format import DATA_OFFSET, compute_id_and_hashes
from chunkd.protocol.messages import DiskState
from chunkd.store import hidden_quota
from chunkd.store.store import Store
from cluster.errors import Corrupt, Unavailable
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.chunkd.chunk_files import corrupt, file_of, put, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.disk import FaultyDisk
from tests.polling import block_until
from tests.seeded import random_bytes


class FailingDisk(FaultyDisk):
    """A disk on which one kind of call can be made to fail."""

    def fail(self, call: str, code: int) -> None:
        self.fault = lambda called, path: OSError(code, "injected") if called == call else None

    def heal(self) -> None:
        self.fault = lambda called, path: None


@pytest.fixture
def disk() -> FailingDisk:
    return FailingDisk()


@pytest.fixture
def store(tmp_path: Path, disk: FailingDisk) -> Iterator[Store]:
    """An empty store on `disk`."""
    with closing(open_disk(tmp_path, disk)) as made:
        yield made


@pytest.mark.parametrize(
    ("call", "code", "error_code", "state"),
    [
        ("create_new", errno.ENOSPC, "DiskFull", "ok"),
        ("create_new", errno.EROFS, "DiskReadOnly", "read_only"),
        ("create_new", errno.EIO, "DiskFailed", "failed"),
        ("create_new", errno.EMFILE, "Overloaded", "ok"),
        ("write", errno.ENOSPC, "DiskFull", "ok"),
        ("write", errno.EIO, "DiskFailed", "failed"),
        ("fdatasync", errno.EIO, "DiskFailed", "failed"),
        ("fdatasync", errno.ENOSPC, "DiskFull", "ok"),
        ("rename", errno.ENOSPC, "DiskFull", "ok"),
        ("rename", errno.EROFS, "DiskReadOnly", "read_only"),
        ("sync_directory", errno.EIO, "DiskFailed", "failed"),
    ],
)
@pytest.mark.exhaustive
def test_a_put_that_fails_leaves_no_file(
    store: Store, disk: FailingDisk, tmp_path: Path, call: str, code: int, error_code: str, state: DiskState
) -> None:
    kept = put(store, b"kept")
    disk.fail(call, code)
    data = random_bytes(100)
    name = 1, compute_id_and_hashes(data)[0]
    with pytest.raises(Unavailable) as raised:
        put(store, data)
    assert raised.value.code == error_code
    disk.heal()
    assert store.state()[0] == state
    assert store.has_chunks([name, kept]) == [False, True]
    assert [path.name for path in (tmp_path / "disk").rglob("*") if path.is_file()].count(name[1].hex()) == 0
    assert list((tmp_path / "disk" / "temp").iterdir()) == []
    assert read(store, kept) == b"kept"
    assert store.count == 1
    if state == "ok":
        put(store, data)
        assert store.has_chunks([name]) == [True]
    else:
        with pytest.raises(Unavailable) as again:
            put(store, data)
        assert again.value.code == error_code


def test_a_disk_that_failed_stays_failed_and_serves_reads(store: Store, disk: FailingDisk) -> None:
    set_revision(store, 1)
    name = put(store, b"kept")
    disk.fail("fdatasync", errno.EIO)
    with pytest.raises(Unavailable):
        put(store, b"lost")
    disk.heal()
    refusals: list[Callable[[], object]] = [
        lambda: put(store, b"other"),
        lambda: put(store, b"kept"),
        lambda: store.renew([name], 9),
        lambda: store.delete([name], 9),
    ]
    for call in refusals:
        with pytest.raises(Unavailable) as raised:
            call()
        assert raised.value.code == "DiskFailed"
    state, reason, _, _ = store.state()
    assert (state, "injected" in reason) == ("failed", True)
    assert read(store, name) == b"kept"


def test_a_disk_is_full_from_an_exceeded_quota_until_a_trial_write_fits(store, disk, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(hidden_quota, "TRIAL_INTERVAL_S", 0)
    name = put(store, b"kept")
    disk.fail("write", errno.EDQUOT)
    with pytest.raises(Unavailable, match="no space left"):
        put(store, b"refused")
    state, reason, _, free = store.state()
    assert (state, "quota" in reason, free, store.is_nearly_full()) == ("full", True, 0, True)
    assert read(store, name) == b"kept"
    disk.heal()
    assert store.state()[0] == "ok"
    assert not any((tmp_path / "disk/temp").iterdir())
    put(store, b"accepted")


def test_a_disk_is_full_below_its_reserve(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=1000))
    name = put(store, b"kept")
    disk.free_bytes = 500 + 8192 + 10  # small chunks may use half of the reserve
    with pytest.raises(Unavailable) as raised:
        put(store, b"eleven byte")
    assert raised.value.code == "DiskFull"
    assert raised.value.limit == {"disk_reserve_bytes": 1000}
    put(store, b"ten bytes.")
    disk.free_bytes = 999
    assert store.state()[0] == "full"
    assert read(store, name) == b"kept"
    put(store, b"kept", seen=5)
    disk.free_bytes = None
    assert store.state()[0] == "ok"


def test_a_disk_is_not_full_while_its_trash_can_be_emptied(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=1000, free_bytes_min=0, free_percent_min=0))
    set_revision(store, 1)
    name = put(store, b"deleted")
    assert store.delete([name], 100) == [True]
    disk.free_bytes = 999
    assert store.state()[0] == "ok"  # a put would empty the trash first
    assert not store.is_nearly_full()
    with pytest.raises(Unavailable, match="disk_reserve_bytes"):
        put(store, b"more")
    assert store.state()[0] == "full"
    assert store.is_nearly_full()
    store.close()


def test_a_disk_is_full_when_a_whole_chunk_does_not_fit(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=1000))
    for free, state in ((1000 + CHUNK_BYTES + DATA_OFFSET, "ok"), (1000 + CHUNK_BYTES + DATA_OFFSET - 1, "full")):
        disk.free_bytes = free
        assert store.state()[0] == state
    store.close()


def test_deleted_chunks_of_a_nearly_full_disk_free_their_space_at_once(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=1000, free_bytes_min=0, free_percent_min=0))
    set_revision(store, 1)
    names = [put(store, b"first"), put(store, b"second")]
    enough = (1000 + CHUNK_BYTES) * 5 // 4
    for free, nearly_full, kept in ((enough, False, 1), (enough - 1, True, 0)):
        disk.free_bytes = free
        assert store.is_nearly_full() == nearly_full
        assert store.delete([names.pop()], 100) == [True]
        files = [path for path in (tmp_path / "disk" / "trash").rglob("*") if path.is_file()]
        assert len(files) == kept
        disk.free_bytes = 0
        store.empty_trash()
    store.close()


def test_a_disk_that_takes_no_deletes_does_not_need_them(store: Store, disk: FailingDisk) -> None:
    disk.free_bytes = 0
    assert store.is_nearly_full()
    store.health.mark_failed(OSError(errno.EIO, "broken"), "testing")
    assert not store.is_nearly_full()


def test_the_trash_is_emptied_before_members_on_the_same_disk_refuse_to_grow(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=0, free_bytes_min=100 * MIB, free_percent_min=0))
    set_revision(store, 1)
    assert store.delete([put(store, b"deleted")], 100) == [True]
    disk.free_bytes = 125 * MIB
    assert store.empty_trash() == 0
    disk.free_bytes = 125 * MIB - 1
    assert store.empty_trash() == 1
    store.close()


@pytest.mark.parametrize("call", ["make_new_directory", "rename"])
def test_a_delete_on_a_full_disk_erases_the_file(store: Store, disk: FailingDisk, tmp_path: Path, call: str) -> None:
    set_revision(store, 1)
    name = put(store, b"deleted")
    disk.fail(call, errno.ENOSPC)
    assert store.delete([name], 100) == [True]
    assert not [path for path in (tmp_path / "disk").rglob("*") if name[1].hex() in path.name]
    assert store.state()[0] == "ok"


def test_a_replica_is_not_corrupt_because_too_many_files_are_open(store: Store, disk: FailingDisk) -> None:
    name = put(store, b"good")
    disk.fail("open_readonly", errno.EMFILE)
    with pytest.raises(Unavailable, match="out of file descriptors"):
        store.verify_and_quarantine(name)
    with pytest.raises(Unavailable) as raised:
        store.open_chunk(name)
    assert raised.value.code == "Overloaded"
    disk.heal()
    assert (store.verify_and_quarantine(name), store.has_chunks([name]), store.quarantined_chunks()) == (
        "good",
        [True],
        [],
    )


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.ENOMEM])
def test_a_disk_that_cannot_be_synced_at_startup_takes_no_writes(disk: FailingDisk, tmp_path: Path, code: int) -> None:
    store = open_disk(tmp_path)
    name = put(store, b"kept")
    store.close()
    disk.fail("sync_filesystem", code)
    store = open_disk(tmp_path, disk)
    for call in (lambda: put(store, b"kept"), lambda: store.renew([name], 9)):
        with pytest.raises(Unavailable) as raised:
            call()
        assert raised.value.code == "DiskFailed"
    assert read(store, name) == b"kept"
    store.close()


def test_space_is_reserved_for_running_puts(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=0))
    disk.free_bytes = DATA_OFFSET + 150
    data = [random_bytes(100), random_bytes(100)]
    (first, first_hashes), (second, second_hashes) = map(compute_id_and_hashes, data)
    writer = store.begin_put((1, first), 100, first_hashes, 1)
    assert writer is not None
    with pytest.raises(Unavailable):
        store.begin_put((1, second), 100, second_hashes, 1)
    store.discard_writer(writer)
    put(store, data[1])
    store.close()


@pytest.mark.parametrize("call", ["open_readonly", "read_into"])
def test_an_unreadable_replica_is_corrupt_and_the_disk_stays_ok(store: Store, disk: FailingDisk, call: str) -> None:
    name = put(store, b"x")
    disk.fail(call, errno.EIO)
    with pytest.raises(Corrupt) as raised:
        store.open_chunk(name)
    assert raised.value.code == "ReadFailed"
    assert store.verify_and_quarantine(name) == "bad"
    disk.heal()
    assert store.state()[0] == "ok"
    put(store, b"x")
    assert read(store, name) == b"x"


def test_a_read_only_disk_still_opens(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path)
    name = put(store, b"x")
    store.close()
    disk.fail("sync_filesystem", errno.EROFS)
    store = open_disk(tmp_path, disk)
    assert store.state()[0] == "read_only"
    assert read(store, name) == b"x"
    store.close()


def test_a_corrupt_replica_on_a_read_only_disk_does_not_count(store: Store, disk: FailingDisk, tmp_path: Path) -> None:
    names = [put(store, random_bytes(5000)) for _ in range(2)]
    corrupt(file_of(tmp_path, names[0]), "flip")
    disk.fail("rename", errno.EROFS)
    with pytest.raises(Unavailable):
        store.verify_and_quarantine(names[0])
    assert store.verify_and_quarantine(names[1]) == "good"
    assert (store.has_chunks(names), store.missing_chunks()) == ([False, True], names[:1])


def test_a_disk_whose_chunks_cannot_be_listed_has_failed(tmp_path):
    open_disk(tmp_path).close()
    (tmp_path / "disk" / "space-2").touch()
    with closing(open_disk(tmp_path, loaded=False)) as store:
        block_until(lambda: store.state()[0] == "failed")
        assert store.health.reason.endswith(": Not a directory")


def test_on_the_drive_of_a_member_only_small_chunks_use_its_reserve(disk: FailingDisk, tmp_path: Path) -> None:
    store = open_disk(tmp_path, disk, limits=Limits(free_percent_min=0))
    disk.free_bytes = 2 << 30
    assert store.state()[0] == "ok"
    store.capacity.shares_drive_with_member = lambda: True
    assert "2.0 GiB are reserved for the metadata" in store.state()[1]
    for size, free_mib in ((8 << 20, 2048), (4 << 20, 1536), (1 << 20, 1152), (10, 1024)):
        disk.free_bytes = free_mib << 20
        with pytest.raises(Unavailable, match="the disk is full"):
            put(store, bytes(size))
        if size > 10:
            put(store, b"s" * (size * 3 // 4))
    store.close()
