"""The index of the cache: its order of eviction, and its limits."""

import os
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from api.edge.cache.fifo import S3Fifo
from api.edge.cache.files import chunk_file_path, write_blocks
from api.edge.cache.store import RESERVE_BYTES, CacheStore
from chaos.bench.edge_eviction import simulate_hit_rates
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.limits import GIB, KIB


def add(store, number):
    data = bytes([number]) * 5000
    chunk_id, hashes = compute_id_and_hashes(data)
    chunk = store.hold(chunk_id, len(data))
    write_blocks(chunk.path, len(data), hashes, 0, data)
    store.set_cached_blocks(chunk, 1)
    store.release(chunk)
    return chunk_id


@given(st.lists(st.tuples(st.sampled_from(["put", "use", "discard"]), st.binary(max_size=1), st.integers(1, 40))))
def test_the_size_is_that_of_the_items_which_were_not_evicted(steps):
    fifo, sizes = S3Fifo(), {}
    for step, name, size in steps:
        if step == "put":
            fifo.put(name, size)
            sizes[name] = size
        elif step == "use":
            fifo.record_hit(name)
        else:
            fifo.discard(name)
            sizes.pop(name, None)
        for evicted in fifo.evict(100):
            del sizes[evicted]
        assert fifo.size == sum(sizes.values()) <= 100


def test_a_scan_costs_fewer_hits_than_with_lru():
    rates = {one.policy: one for one in simulate_hit_rates(objects=2000, cached=200, requests=10_000)}
    assert rates["S3-FIFO"].steady > rates["LRU"].steady
    assert rates["S3-FIFO"].after_scan > rates["LRU"].after_scan + 0.1


async def test_a_start_keeps_what_fits_and_touches_no_other_file(tmp_path):
    store = CacheStore(tmp_path, GIB)
    names = [add(store, number) for number in range(3)]
    for age, name in enumerate(names):
        os.utime(chunk_file_path(str(tmp_path), name), (0, 100 - age))
    (tmp_path / "00").mkdir(exist_ok=True)
    notes, empty = tmp_path / "00" / "notes", tmp_path / "00" / ("0" * 64)
    notes.write_text("mine")
    empty.touch()
    store = CacheStore(tmp_path, 150 * KIB)
    assert [store.cached_blocks_of_chunk(name) for name in names] == [1, 1, 0]
    assert {file.name for file in tmp_path.glob("*/*")} == {"notes", names[0].hex(), names[1].hex()}


async def test_the_cache_shrinks_to_leave_capacity_on_its_disk(tmp_path, monkeypatch):
    before = CacheStore(tmp_path, GIB)
    for number in range(4):
        add(before, number)
    disk = SimpleNamespace(f_frsize=1, f_blocks=100 * GIB, f_bfree=0, f_bavail=RESERVE_BYTES - 200 * KIB)
    monkeypatch.setattr(os, "statvfs", lambda _folder: disk)
    store = CacheStore(tmp_path, GIB)
    add(store, 4)
    assert len(store) == len([*tmp_path.glob("*/*")]) == 2


async def test_a_folder_that_cannot_be_read_does_not_prevent_a_start(tmp_path):
    chunk_id = add(CacheStore(tmp_path, GIB), 1)
    (unreadable := tmp_path / f"{chunk_id[0] ^ 1:02x}").symlink_to(unreadable)
    assert CacheStore(tmp_path, GIB).cached_blocks_of_chunk(chunk_id) == 1
