"""The chunk store on a healthy disk: what it acknowledges and refuses, also with concurrent callers."""

import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from chunkd.protocol.chunk_format import PIECE_BYTES, compute_id_and_hashes
from chunkd.store.layout import format_disk, read_format
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.keep_marks import clear_no_erase_markers, set_no_erase_marker
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, Limits, Timings
from tests.chunkd.chunk_files import corrupt, file_of, put, read, set_revision
from tests.chunkd.daemon import CLUSTER, open_disk, use_packs
from tests.disk import FaultyDisk
from tests.seeded import random_bytes


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """An empty store, in the folder `disk` of `tmp_path`."""
    with closing(open_disk(tmp_path)) as made:
        yield made


@pytest.mark.parametrize("size", [1, BLOCK_BYTES, PIECE_BYTES + 1, CHUNK_BYTES])
def test_what_was_put_is_read_also_after_a_restart(tmp_path: Path, size: int) -> None:
    data = random_bytes(size)
    store = open_disk(tmp_path)
    name = put(store, data)
    assert read(store, name) == data
    store.close()
    store = open_disk(tmp_path)
    assert read(store, name) == data
    assert (store.has_chunks([name]), store.count) == ([True], 1)
    store.close()


def test_a_put_syncs_the_file_then_renames_it_then_syncs_the_folder(tmp_path: Path) -> None:
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk)
    disk.calls.clear()
    name = put(store, random_bytes(3 * PIECE_BYTES))
    target = file_of(tmp_path, name)
    steps = [call for call in disk.calls if call[0] in ("fdatasync", "rename", "sync_directory", "write")]
    temporary = steps[0][1]
    assert steps == [
        *[("write", temporary)] * 3,
        ("fdatasync", temporary),
        ("rename", target.name),
        ("sync_directory", target.parent.name),
    ]
    assert disk.calls[-1] == ("sync_directory", target.parent.name)
    store.close()


def test_an_existing_replica_is_synced_and_read_in_full_before_it_counts(tmp_path: Path) -> None:
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk)
    data = random_bytes(3 * PIECE_BYTES)
    name = put(store, data)
    disk.calls.clear()
    _, hashes = compute_id_and_hashes(data)
    assert store.begin_put(name, len(data), hashes, 9) is None
    calls = [call for call, _ in disk.calls]
    assert calls.index("fdatasync") < calls.index("read_into")
    assert calls.count("read_into") >= 1 + 3
    assert calls[-1] == "sync_directory"
    assert store.count == 1
    store.close()


@pytest.mark.parametrize("damage", ["flip", "header", "short", "long", "empty"])
def test_a_put_replaces_a_corrupt_replica(store: Store, tmp_path: Path, damage: str) -> None:
    data = random_bytes(200_000)
    name = put(store, data)
    path = file_of(tmp_path, name)
    corrupt(path, damage)
    put(store, data, seen=2)
    assert read(store, name) == data
    assert (store.count, store.quarantined_chunks()) == (1, [])
    assert list((tmp_path / "disk" / "quarantine").iterdir()) == []


@pytest.mark.parametrize("damage", ["flip", "header", "short", "long", "empty"])
def test_a_reported_corrupt_replica_is_quarantined_and_its_valid_blocks_stay_readable(
    tmp_path: Path, damage: str
) -> None:
    store = open_disk(tmp_path)
    data = random_bytes(200_000)
    name = put(store, data)
    corrupt(file_of(tmp_path, name), damage)
    assert store.verify_and_quarantine(name) == "bad"
    assert (store.has_chunks([name]), store.count, store.quarantined_chunks()) == ([False], 0, [name])
    if damage in ("header", "empty"):
        with pytest.raises(Corrupt):
            store.open_chunk(name)
    else:
        chunk = store.open_chunk(name)
        block = bytearray(BLOCK_BYTES)
        chunk.read_into(memoryview(block), 0)
        chunk.close()
        assert block == data[:BLOCK_BYTES]
    store.close()
    store = open_disk(tmp_path)
    assert store.quarantined_chunks() == [name]
    assert store.verify_and_quarantine(name) == "bad"
    assert store.renew([name], 5) == [False]
    put(store, data)
    assert (store.verify_and_quarantine(name), store.quarantined_chunks(), read(store, name)) == ("good", [], data)
    store.close()


@pytest.mark.parametrize("packs", [False, True])
def test_a_repaired_replica_is_not_bad_again_if_its_file_in_quarantine_returns(tmp_path: Path, packs: bool) -> None:
    store = open_disk(tmp_path)
    name = put(store, data := random_bytes(1000))
    corrupt(file_of(tmp_path, name), "header")
    assert store.verify_and_quarantine(name) == "bad"
    (file,) = tmp_path.glob("disk/quarantine/*")
    damaged = file.read_bytes()
    use_packs(store, packs)
    put(store, data)
    store.close()
    file.write_bytes(damaged)
    store = open_disk(tmp_path)
    assert (store.quarantined_chunks(), file.exists(), read(store, name)) == ([], False, data)
    store.close()


def test_a_report_of_a_valid_or_missing_replica_changes_nothing(store: Store) -> None:
    name = put(store, b"good")
    assert store.verify_and_quarantine(name) == "good"
    assert store.verify_and_quarantine((1, bytes(32))) == "missing"
    assert (store.count, store.quarantined_chunks()) == (1, [])


def test_two_swapped_files_are_both_corrupt(store: Store, tmp_path: Path) -> None:
    names = [put(store, random_bytes(1000)) for _ in range(2)]
    first, second = (file_of(tmp_path, name) for name in names)
    contents = first.read_bytes(), second.read_bytes()
    first.write_bytes(contents[1])
    second.write_bytes(contents[0])
    for name in names:
        with pytest.raises(Corrupt):
            store.open_chunk(name)
        assert store.verify_and_quarantine(name) == "bad"


def test_wrong_bytes_are_refused_and_leave_no_file(store: Store, tmp_path: Path) -> None:
    data = bytearray(random_bytes(3 * BLOCK_BYTES))
    chunk_id, hashes = compute_id_and_hashes(data)
    writer = store.begin_put((1, chunk_id), len(data), hashes, 1)
    assert writer is not None
    writer.write(memoryview(data)[:BLOCK_BYTES])
    data[BLOCK_BYTES] ^= 1
    with pytest.raises(Refused) as raised:
        writer.write(memoryview(data)[BLOCK_BYTES:])
    assert raised.value.code == "ChunkMismatch"
    store.discard_writer(writer)
    assert has_no_chunk_files(tmp_path)


def has_no_chunk_files(tmp_path: Path) -> bool:
    return [path for path in (tmp_path / "disk").rglob("*") if path.is_file() and path.stem != "format"] == []


def test_a_hash_list_that_does_not_match_the_id_is_refused_before_disk_access(tmp_path: Path) -> None:
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk)
    disk.calls.clear()
    chunk_id, hashes = compute_id_and_hashes(b"x")
    for name, length, listed in [
        ((1, chunk_id), 2, hashes),
        ((1, bytes(32)), 1, hashes),
        ((1, chunk_id), 1, bytes(32)),
    ]:
        with pytest.raises(Refused) as raised:
            store.begin_put(name, length, listed, 1)
        assert raised.value.code == "ChunkMismatch"
    assert disk.calls == []
    store.close()


def test_startup_empties_the_temporary_folder_and_syncs_the_file_system(tmp_path: Path) -> None:
    open_disk(tmp_path).close()
    (tmp_path / "disk" / "temp" / "7-1").write_bytes(b"half")
    (tmp_path / "disk" / "temp" / "space-9" / "00").mkdir(parents=True)
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk)
    assert list((tmp_path / "disk" / "temp").iterdir()) == []
    assert ("sync_filesystem", "disk") in disk.calls
    store.close()


def test_a_name_is_not_shown_before_its_folder_is_synced(tmp_path: Path) -> None:
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk)
    data = random_bytes(10)
    name = 1, compute_id_and_hashes(data)[0]
    shown: list[tuple[bool, bool, list[bytes]]] = []

    def look(call: str, path: Path) -> None:
        if call == "sync_directory":
            shown.append(
                (file_of(tmp_path, name).exists(), store.has_chunks([name])[0], store.list_page(1, b"", 10)[0])
            )

    disk.fault = look
    put(store, data)
    assert shown == [(True, False, [])]
    assert store.list_page(1, b"", 10)[0] == [name[1]]
    store.close()


# ---- seen, horizon


def test_only_names_seen_below_the_horizon_are_deleted(store: Store) -> None:
    set_revision(store, 1)
    old, new, renewed = (put(store, random_bytes(10), seen=seen) for seen in (5, 10, 5))
    assert store.renew([renewed], 12) == [True]
    missing = (1, bytes(32))
    assert store.delete([old, new, renewed, missing], 10) == [True, False, False, True]
    assert store.has_chunks([old, new, renewed]) == [False, True, True]
    assert store.count == 2
    assert store.delete([new, renewed], 12) == [True, False]


def test_after_a_start_nothing_is_deleted_until_the_current_revision_is_set(tmp_path: Path) -> None:
    store = open_disk(tmp_path)
    name = put(store, b"x", seen=100)
    store.close()
    store = open_disk(tmp_path)
    other = put(store, b"y", seen=7)
    for which in (name, other):
        with pytest.raises(Unavailable) as raised:
            store.delete([which], 1000)
        assert raised.value.code == "RevisionUnknown"
    set_revision(store, 120)
    assert store.delete([name, other], 120) == [False, False]
    assert store.delete([name, other], 121) == [True, True]
    store.close()


def test_a_put_of_an_existing_chunk_raises_its_seen_revision(store: Store) -> None:
    set_revision(store, 1)
    name = put(store, b"x", seen=5)
    put(store, b"x", seen=50)
    assert store.delete([name], 50) == [False]


def test_deleted_files_stay_in_the_trash_for_trash_s(store: Store, tmp_path: Path) -> None:
    set_revision(store, 1)
    name = put(store, b"x")
    store._trash._wall = lambda: 1_000_000.0
    assert store.delete([name], 10) == [True]
    trash = tmp_path / "disk" / "trash"
    assert [path.name for path in trash.rglob("1-*")] == [f"1-{name[1].hex()}"]
    store._trash._wall = lambda: 1_000_000.0 + 86_400
    assert store.empty_trash() == 0
    store._trash._wall = lambda: 1_000_000.0 + 86_400 + 3_601
    assert store.empty_trash() == 1
    assert list(trash.iterdir()) == []


def test_with_trash_s_0_a_delete_frees_the_space_at_once(tmp_path: Path) -> None:
    store = open_disk(tmp_path, timings=Timings(trash_s=0))
    set_revision(store, 1)
    name = put(store, b"x")
    assert store.delete([name, name], 10) == [True, True]
    assert list((tmp_path / "disk").rglob(f"*{name[1].hex()}")) == []
    assert store.count == 0
    store.close()


def test_a_put_empties_the_trash_when_space_is_low(tmp_path: Path) -> None:
    disk = FaultyDisk()
    store = open_disk(tmp_path, disk, limits=Limits(disk_reserve_bytes=1000))
    set_revision(store, 1)
    name = put(store, b"x")
    store.delete([name], 10)
    disk.fault = lambda call, path: setattr(disk, "free_bytes", None) if call == "unlink" else None
    disk.free_bytes = 500
    put(store, b"y")
    assert not any((tmp_path / "disk" / "trash").rglob("1-*"))
    store.close()


def test_a_deleted_name_can_be_put_again(store: Store) -> None:
    set_revision(store, 1)
    name = put(store, b"x", seen=5)
    for horizon in (10, 20):
        assert store.delete([name], horizon) == [True]
        put(store, b"x", seen=horizon + 1)
        assert read(store, name) == b"x"


# ---- pages, spaces


def test_pages_list_every_chunk_once_in_order(store: Store) -> None:
    names = sorted(put(store, random_bytes(8))[1] for _ in range(40))
    put(store, b"elsewhere", space=2)
    found: list[bytes] = []
    more = True
    while more:
        page, more = store.list_page(1, found[-1] if found else b"", 7)
        assert len(page) <= 7
        found += page
    assert found == names
    assert store.list_page(3, b"", 10) == ([], False)


def test_spaces_are_separate(tmp_path: Path) -> None:
    store = open_disk(tmp_path)
    name = put(store, b"x", space=2)
    assert store.has_chunks([name, (1, name[1])]) == [True, False]
    with pytest.raises(Refused):
        store.open_chunk((1, name[1]))
    store.close()
    store = open_disk(tmp_path)
    assert read(store, name) == b"x"
    assert len(list((tmp_path / "disk" / "space-2").iterdir())) == 256
    store.close()


# ---- concurrency


def in_threads(count: int, call: Callable[[int], None]) -> list[TrilithError]:
    failures: list[TrilithError] = []

    def run(number: int) -> None:
        try:
            call(number)
        except TrilithError as error:
            failures.append(error)

    threads = [threading.Thread(target=run, args=(number,)) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    return failures


def test_concurrent_puts_of_one_chunk_store_it_once(store: Store, tmp_path: Path) -> None:
    data = random_bytes(300_000)
    names: list[ChunkName] = []
    assert in_threads(8, lambda number: names.append(put(store, data, seen=number))) == []
    assert set(names) == {names[0]}
    assert store.count == 1
    assert read(store, names[0]) == data
    assert list((tmp_path / "disk" / "temp").iterdir()) == []
    set_revision(store, 1)
    assert store.delete([names[0]], 7) == [False]
    assert store.delete([names[0]], 8) == [True]


def test_concurrent_deletes_never_remove_a_chunk_acknowledged_for_a_later_revision(store: Store) -> None:
    set_revision(store, 1)
    data = random_bytes(5000)
    name = 1, compute_id_and_hashes(data)[0]

    def act(number: int) -> None:
        for step in range(20):
            if number % 2:
                put(store, data, seen=100)
                assert store.has_chunks([name]) == [True]  # from here on no delete below 100 may remove it
            else:
                store.delete([name], step)

    assert in_threads(6, act) == []
    assert read(store, name) == data
    assert store.count == 1


def test_concurrent_puts_of_many_chunks(store: Store) -> None:
    data = [random_bytes(2000) for _ in range(64)]

    def act(number: int) -> None:
        for item in data[number::8]:
            put(store, item)

    assert in_threads(8, act) == []
    assert store.count == 64
    assert all(read(store, (1, compute_id_and_hashes(item)[0])) == item for item in data)
    assert len(store._locks) == 0


def test_a_file_that_was_put_back_is_not_reported_missing_once_it_was_looked_for(store: Store) -> None:
    back, gone = put(store, b"back"), (1, bytes(32))
    for name in (back, gone):
        store.record_missing_chunk(name)
    assert (store.has_chunks([back, gone]), store.missing_chunks()) == ([True, False], [gone])


def test_a_disk_behind_a_symbolic_link_is_used(tmp_path: Path) -> None:
    format_disk(tmp_path / "mounted", CLUSTER, "0" * 32)
    (tmp_path / "disk").symlink_to("mounted")
    store = open_disk(tmp_path)
    assert store.state()[0] == "ok"
    store.close()


def test_a_disk_with_the_mark_of_a_newer_state_erases_nothing(tmp_path: Path) -> None:
    store, folder = open_disk(tmp_path), tmp_path / "disk"
    set_revision(store, 1)
    trashed, live = put(store, b"x"), put(store, b"y")
    store.delete([trashed], 10)
    store._trash._wall = lambda: 1e12
    set_no_erase_marker(folder, cluster_id := read_format(folder).cluster_id, 1)
    assert (store.empty_trash(), store.delete([live], 10)) == (0, [False])
    clear_no_erase_markers(folder, cluster_id)
    assert (store.empty_trash(), store.delete([live], 10)) == (1, [True])
    store.close()
