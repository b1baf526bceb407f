"""A store opens whatever its packs, indexes, logs and saved table contain, and loses only the damaged records."""

import shutil
from contextlib import closing
from random import Random

import pytest

from chaos.fuzz.mutations import mutate_bytes
from chunkd.store import compaction, packs
from chunkd.store.contents import list_replicas, restore_trash
from chunkd.store.pack_format import MARKER
from tests.chunkd.chunk_files import as_chunk, compact, put, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.sparse_disk import SparseDisk

TOKENS = (MARKER, bytes(4), b"\xff" * 4, bytes(4096), b"\xdd\xff\xff\xff\xff")


def fill(root):
    """Make two packs with deletions before and after the table was saved. Returns all chunks by name."""
    contents, random = {}, Random(0)
    for is_first in (True, False):
        with closing(open_disk(root, SparseDisk(), packs=True)) as store:
            set_revision(store, 1)
            nested = [pack.read_bytes()[:3000] for pack in root.glob("disk/packs/*.pack")]
            for batch in (nested, []):
                chunks = [*map(as_chunk, [*batch, *(random.randbytes(size) for size in (9, 60, 300, 3000))])]
                assert not any(store.put_many(chunks, 1))
                contents |= {name: bytes(data) for name, data, *_ in chunks}
            store.delete(random.sample([*contents], 4), 100)
            if is_first:
                store.run_maintenance()
    return contents


def spoil(random, file):
    data = file.read_bytes()
    at, size = random.randrange(len(data)), random.choice((1, 4, 50, 4096))
    overwritten = data[:at] + random.randbytes(size) + data[at + size :]
    file.write_bytes(random.choice((mutate_bytes(random, data, TOKENS), overwritten[: len(data)], data[:at], 2 * data)))


def record_of(replica):
    return replica.path.read_bytes()[replica.start : replica.offset + replica.length]


def readable(store, contents):
    good = {name for name in contents if store.verify_and_quarantine(name) == "good"}
    assert all(read(store, name) == contents[name] for name in good)
    assert set(store.list_page(1, b"", 100)[0]) == {chunk_id for _, chunk_id in good}
    return good


@pytest.mark.parametrize(
    "rounds", [4, pytest.param(40, marks=pytest.mark.exhaustive), pytest.param(300, marks=pytest.mark.soak)]
)
@pytest.mark.parametrize("pattern", ["*.pack", "*.index", "*.log", "table", "*"])
def test_damaged_files_cost_only_the_records_that_were_changed(tmp_path, monkeypatch, pattern, rounds):
    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 1)
    monkeypatch.setattr(compaction, "SMALL_PACKS_MAX", 0)
    contents, disk = fill(tmp_path), tmp_path / "disk"
    live = {one: record_of(one) for one in list_replicas(disk) if one.state == "live"}
    shutil.move(disk, tmp_path / "valid")
    for seed in range(rounds):
        shutil.copytree(tmp_path / "valid", disk)
        random, files = Random(seed), sorted(disk.glob(f"packs/{pattern}"))
        for file in random.sample(files, random.randint(1, len(files))):
            spoil(random, file)
        intact = {one.name for one, record in live.items() if record_of(one) == record}
        assert intact <= {one.name for one in list_replicas(disk)} <= contents.keys(), seed
        if seed % 3 == 2:
            restore_trash(disk)
        with closing(open_disk(tmp_path, SparseDisk())) as store:
            if seed % 2:
                compact(store)
            assert readable(store, contents) >= intact, seed
            for data in contents.values():
                put(store, data)
        with closing(open_disk(tmp_path, SparseDisk())) as store:
            compact(store)
            assert readable(store, contents) == contents.keys(), seed
        shutil.rmtree(disk)
