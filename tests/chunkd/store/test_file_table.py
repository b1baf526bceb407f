"""Large folders of chunk files are listed once, after the start, and their changes are noticed."""

import os
import threading
from contextlib import closing

import pytest

from chunkd.store import file_table
from cluster.limits import GIB
from tests.chunkd.chunk_files import as_chunk, file_of, put, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import UnsyncedDisk

DATA = b"chunk"
NAME = as_chunk(DATA)[0]
NEIGHBOURS = [(1, NAME[1][:1] + number.to_bytes(31)) for number in range(120)]


class Watched(UnsyncedDisk):
    """Counts the lookups in the folder of these chunks. A listing of that folder ends when `release` is set."""

    def __init__(self):
        self.lookups, self.reached, self.release = 0, threading.Event(), threading.Event()
        self.release.set()

    def list_directory(self, directory):
        found = super().list_directory(directory)
        if str(directory).endswith(f"/{NAME[1][0]:02x}"):
            self.lookups += 1
            self.reached.set()
            assert self.release.wait(60)
        return found

    def exists(self, path):
        self.lookups += 1
        return super().exists(path)


@pytest.fixture(autouse=True)
def folder(tmp_path):
    open_disk(tmp_path, UnsyncedDisk()).close()
    (path := file_of(tmp_path, NAME).parent).mkdir()
    for name in NEIGHBOURS:
        file_of(tmp_path, name).write_bytes(b"x")
    os.utime(path, (1, 1))
    return path


def test_pages_and_lookups_need_no_disk_also_after_puts_and_deletions(tmp_path):
    with closing(open_disk(tmp_path, disk := Watched())) as store:
        set_revision(store, 1)
        put(store, DATA)
        store.delete(NEIGHBOURS[:1], 9)
        disk.lookups = 0
        assert store.has_chunks([NAME, *NEIGHBOURS[:2]]) == [True, False, True]
        assert store.list_page(1, NEIGHBOURS[-2][1], 5) == ([NEIGHBOURS[-1][1], NAME[1]], False)
        assert (store.relist_stale_folder(), disk.lookups) == (False, 0)


def test_a_file_that_another_program_deletes_is_noticed(tmp_path):
    with closing(open_disk(tmp_path, Watched())) as store:
        file_of(tmp_path, NEIGHBOURS[0]).unlink()
        put(store, DATA)
        assert store.has_chunks(NEIGHBOURS[:2]) == [False, True]
        assert (store.relist_stale_folder(), store.relist_stale_folder(), store.count) == (True, False, 120)


def test_a_loss_that_leaves_the_time_of_the_folder_is_noticed_by_the_next_listing(tmp_path, folder, monkeypatch):
    with closing(open_disk(tmp_path, Watched())) as store:
        file_of(tmp_path, NEIGHBOURS[0]).unlink()
        os.utime(folder, (1, 1))
        monkeypatch.setattr(file_table, "RELIST_INTERVAL_S", 0)
        assert (store.relist_stale_folder(), store.has_chunks(NEIGHBOURS[:1])) == (True, [False])


def test_a_store_serves_and_keeps_its_capacity_before_it_has_listed_its_files(tmp_path):
    with closing(open_disk(tmp_path, disk := Watched())) as store:
        store.capacity.set(50 * GIB)
    disk.reached.clear()
    disk.release.clear()
    with closing(open_disk(tmp_path, disk, loaded=False)) as store:
        assert disk.reached.wait(60)
        assert store.capacity.total_and_free_bytes()[1] == 50 * GIB - 120
        set_revision(store, 1)
        assert read(store, put(store, DATA)) == DATA
        store.delete(NEIGHBOURS[:2], 9)
        before = store.has_chunks([NAME, *NEIGHBOURS[:3]]), store.capacity.total_and_free_bytes()
        assert (store.is_loading, before[0]) == (True, [True, False, False, True])
        disk.release.set()
        store.wait_until_chunks_listed()
        assert (store.has_chunks([NAME, *NEIGHBOURS[:3]]), store.capacity.total_and_free_bytes(), store.count) == (
            *before,
            119,
        )
