"""A disk with a capacity behaves like a file system of that size."""

from pathlib import Path

import pytest

from chunkd.protocol.chunk_format import DATA_OFFSET
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB, Limits
from tests.chunkd.chunk_files import corrupt, file_of, put
from tests.chunkd.daemon import open_disk
from tests.seeded import random_bytes

SIZE = 50_000
FILE = DATA_OFFSET + SIZE
LIMITS = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0)


def used(store) -> int:
    total, free = store.capacity.total_and_free_bytes()
    return total - free


def test_puts_end_at_the_capacity_also_after_a_restart(tmp_path: Path) -> None:
    store = open_disk(tmp_path, limits=LIMITS)
    put(store, random_bytes(SIZE))
    store.capacity.set(2 * FILE)
    put(store, random_bytes(SIZE))
    for _ in range(2):
        with pytest.raises(Unavailable, match="would leave less"):
            put(store, random_bytes(SIZE))
        assert (store.state()[0], *store.state()[2:]) == ("full", 2 * FILE, 0)
        store.close()
        store = open_disk(tmp_path, limits=LIMITS)
    store.capacity.set(0)
    put(store, random_bytes(SIZE))
    assert store.state()[0] == "ok"


def test_files_in_quarantine_and_trash_count_until_they_are_erased(tmp_path: Path) -> None:
    store, data = open_disk(tmp_path, limits=LIMITS), random_bytes(SIZE)
    store.seen.set_current_revision(1, store.seen.boot, 1)
    store.capacity.set(32 * MIB)
    name = put(store, data)
    corrupt(file_of(tmp_path, name), "flip")
    assert store.verify_and_quarantine(name) == "bad"
    assert (used(store), store.quarantined_bytes, store.health.errors) == (FILE, FILE, 1)
    put(store, data)
    assert (used(store), store.quarantined_bytes) == (FILE, 0)
    assert store.delete([name], 1000) == [True]
    assert used(store) == FILE
    store.capacity.set(FILE)
    last = put(store, random_bytes(SIZE))  # in place of the trash
    assert used(store) == FILE
    assert store.delete([last], 1000) == [True]
    assert used(store) == 0


def test_a_damaged_capacity_is_not_ignored(tmp_path: Path) -> None:
    open_disk(tmp_path).close()
    (tmp_path / "disk" / "capacity").write_bytes(b"\0")
    with pytest.raises(Refused, match="is corrupt and has no valid copy"):
        open_disk(tmp_path)


def test_mirrors_count_as_used(tmp_path: Path) -> None:
    store = open_disk(tmp_path, limits=LIMITS)
    (folder := next(tmp_path.rglob("format")).parent / "mirrors" / "any").mkdir(parents=True)
    (folder / "base").write_bytes(bytes(SIZE))
    store.capacity.set(32 * MIB)
    assert used(store) == SIZE


def test_a_full_disk_compacts_a_pack_of_which_less_than_a_tenth_is_deleted(tmp_path: Path) -> None:
    store = open_disk(tmp_path, limits=LIMITS, packs=True)
    store.seen.set_current_revision(1, store.seen.boot, 1)
    store.capacity.set(32 * MIB)
    names = [put(store, random_bytes(MIB // 4)) for _ in range(56)]
    store.capacity.set(used(store))
    assert all(store.delete(names[:5], 1000))
    while store.compact():
        pass
    put(store, random_bytes(MIB))
    assert all(store.has_chunks(names[5:]))
