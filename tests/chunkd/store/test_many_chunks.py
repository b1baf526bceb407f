"""The memory, the start and the listing of a disk with millions of chunks. `pytest -s` prints the figures."""

# ruff: noqa: T201 - the figures

import os
import shutil
import subprocess
import sys
import threading
import time
from contextlib import closing
from itertools import batched
from pathlib import Path
from random import Random

import pytest

from chunkd.store.pack_writer import ChunkToPack
from tests.chunkd.chunk_files import as_chunk, put, read
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import UnsyncedDisk

pytestmark = pytest.mark.exhaustive

FILL_TABLE = """
import os, random, sys, time
from chunkd.__main__ import configure_malloc
from chunkd.store.pack_format import Record
from chunkd.store.pack_table import PackTable

def resident():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGESIZE")

configure_malloc()
count, ids, before, table = int(sys.argv[1]), random.Random(1), resident(), PackTable(0, time.time)
for number in range(count):
    table.add_record(Record(1, number, 1, (1, ids.randbytes(32))))
print((resident() - before) / table.count)
"""


@pytest.mark.parametrize("millions", [1, pytest.param(10, marks=pytest.mark.soak)])
def test_a_chunk_takes_at_most_64_bytes_of_memory(millions):
    per_chunk = float(subprocess.check_output([sys.executable, "-c", FILL_TABLE, str(millions * 10**6)]))
    print(f"{millions} million chunks: {per_chunk:.1f} bytes each")
    assert per_chunk <= 64


class Counted(UnsyncedDisk):
    """Counts the names and bytes that the caller's thread reads."""

    listed = read_bytes = 0

    def list_directory(self, directory):
        found = super().list_directory(directory)
        self.listed += len(found) * (threading.current_thread().name != "load")
        return found

    def read_into(self, fd, view, offset):
        self.read_bytes += len(view) * (threading.current_thread().name != "load")
        return super().read_into(fd, view, offset)


def fill(root: Path, count: int, kind: str):
    """Store one real chunk, and empty ones under random ids."""
    ids = Random(1)
    with closing(open_disk(root, UnsyncedDisk(), packs=kind == "packs")) as store:
        name, (_, data, hashes, *_) = put(store, b"first"), as_chunk(b"x")
        for prefix in range(256):
            (root / "disk" / "space-1" / f"{prefix:02x}").mkdir(exist_ok=True)
        for batch in batched((ids.randbytes(32) for _ in range(count)), 1000, strict=False):
            if kind == "packs":
                store.packs.append([ChunkToPack((1, one), data, hashes) for one in batch])
                continue
            (source := root / batch[0].hex()).touch()
            for one in batch:
                os.link(source, f"{root}/disk/space-1/{one[0]:02x}/{one.hex()}")
        store.run_maintenance()
    return name


@pytest.mark.parametrize("count", [1000, 100_000, pytest.param(1_000_000, marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", ["packs", "files"])
def test_neither_the_first_requests_nor_a_listing_read_more_on_a_larger_disk(tmp_path, kind, count):
    name, disk = fill(tmp_path, count, kind), Counted()
    began, began_cpu = time.monotonic(), time.thread_time()
    with closing(open_disk(tmp_path, disk, loaded=False)) as store:
        assert (read(store, name), read(store, put(store, b"new"))) == (b"first", b"new")
        served_s, served_cpu_s = time.monotonic() - began, time.thread_time() - began_cpu
        store.wait_until_chunks_listed()
        loaded_s, began_cpu, listed, page, more = time.monotonic() - began, time.thread_time(), 0, [b""], True
        while more:
            page, more = store.list_page(1, page[-1], 1000)
            listed += len(page)
        listing_s = time.thread_time() - began_cpu
    shutil.rmtree(tmp_path / "disk")
    print(
        f"{count:,} in {kind}: served after {served_s:.3f} s ({served_cpu_s:.3f} s of CPU), loaded after "
        f"{loaded_s:.2f} s, listed in {listing_s / count * 1e6:.2f} µs of CPU each"
    )
    assert listed == count + 2
    assert disk.listed < 2000
    assert disk.read_bytes < 200_000
