"""Damage to one file of a disk costs only the chunks whose own bytes it hit. A read-only or full disk is read."""

import errno
import json
import os
import shutil
from contextlib import closing, suppress

import pytest

from chunkd.store import layout, packs
from chunkd.store import store as store_module
from chunkd.store.contents import list_replicas
from chunkd.store.pack_format import RECORD_HEADER_BYTES
from chunkd.store.scrub import Scrub
from cluster.errors import Unavailable
from cluster.limits import GIB
from cluster.mirror_folders import verified_disk_id
from cluster.twin_files import duplicate_file_paths
from tests.chunkd.chunk_files import as_chunk, file_of, flip, put, read, set_revision
from tests.chunkd.daemon import CLUSTER, open_disk
from tests.chunkd.modelled_disk import UnsyncedDisk
from tests.disk import FaultyDisk
from tests.seeded import random_bytes

DELETED = b"deleted"
DAMAGES = {
    "first bit": lambda path: flip(path, 0),
    "bit 60": lambda path: flip(path, 60 % path.stat().st_size),
    "middle bit": lambda path: flip(path, path.stat().st_size // 2),
    "zeroed": lambda path: path.write_bytes(bytes(min(4096, path.stat().st_size)) + path.read_bytes()[4096:]),
    "cut": lambda path: os.truncate(path, path.stat().st_size // 2),
    "deleted": os.unlink,
}


@pytest.fixture
def contents(tmp_path, monkeypatch):
    """The chunks of a stopped disk that has each kind of file."""
    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 1)
    with closing(open_disk(tmp_path, UnsyncedDisk(), packs=True)) as store:
        set_revision(store, 1)
        store.capacity.set(50 * GIB)
        chunks = [as_chunk(random_bytes(size)) for size in (5000, 3000, 70_000, 300_000)]
        store.put_many(chunks, 1)
        store.delete([put(store, DELETED)], 9)
        store.run_maintenance()
        Scrub(store, store.verify_and_quarantine, tmp_path / "disk", 1).save()
    return {name: bytes(data) for name, data, *_ in chunks}


def files_of(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_to_any_file_costs_only_the_content_that_it_hit(tmp_path, contents, damage):
    before = files_of(folder := tmp_path / "disk")
    assert len(before) == 11
    shutil.move(folder, tmp_path / "valid")
    for path in before:
        shutil.copytree(tmp_path / "valid", folder)
        DAMAGES[damage](path)
        left = b"".join(files_of(folder).values())
        intact = {name: data for name, data in contents.items() if data in left}
        with closing(open_disk(tmp_path, UnsyncedDisk())) as store:
            assert {name: read(store, name) for name in intact} == intact, path
            assert {name for name in contents if store.verify_and_quarantine(name) == "good"} == intact.keys(), path
            errors = store.health.errors
            assert all(store.verify_and_quarantine(name) == "good" for name in intact)
            assert (store.health.state, store.health.errors, store.capacity.bytes_max) == ("ok", errors, 50 * GIB)
            assert Scrub(store, store.verify_and_quarantine, folder, 1).done_ms == 0
        assert all(
            one.read_bytes() == before[one]
            for name in ("format", "capacity")
            for one in duplicate_file_paths(folder / name)
        )
        shutil.rmtree(folder)


def test_no_flipped_bit_and_no_cut_changes_the_identity_of_a_disk(tmp_path):
    layout.format_disk(tmp_path, CLUSTER, "12" * 16, "n1", UnsyncedDisk())
    found, content = layout.read_format(tmp_path), (tmp_path / "format").read_bytes()
    flipped = [(int.from_bytes(content) ^ 1 << bit).to_bytes(len(content)) for bit in range(8 * len(content))]
    for damaged in flipped + [content[:size] for size in range(len(content))]:
        (tmp_path / "format").write_bytes(damaged)
        assert (layout.read_format(tmp_path), verified_disk_id(tmp_path, CLUSTER)) == (found, found.disk_id)


def test_what_an_earlier_release_writes_decides_and_gets_its_copy(tmp_path):
    layout.format_disk(folder := tmp_path / "disk", "old-cluster", "0" * 32, disk=UnsyncedDisk())
    facts = json.loads((folder / "format").read_bytes()) | {"cluster_id": CLUSTER}
    (folder / "format").write_text(json.dumps(facts) + "\n")
    (folder / "capacity").write_text("1000\n")
    open_disk(tmp_path, UnsyncedDisk()).close()
    assert [json.loads(one.read_bytes()) for one in duplicate_file_paths(folder / "format")] == [facts] * 2
    assert [one.read_bytes().strip() for one in duplicate_file_paths(folder / "capacity")] == [b"1000"] * 2


@pytest.mark.parametrize("offset", [0, 6, 20, 41, 45, 50, RECORD_HEADER_BYTES])
def test_a_scan_finds_the_content_behind_a_damaged_head(tmp_path, contents, offset):
    for one in [one for one in list_replicas(tmp_path / "disk") if one.is_packed]:
        flip(one.path, one.start + offset)
    for path in (*tmp_path.glob("disk/packs/*.index"), tmp_path / "disk/packs/table"):
        path.unlink()
    with closing(open_disk(tmp_path, UnsyncedDisk())) as store:
        assert {name: read(store, name) for name in contents} == contents


@pytest.mark.parametrize("code", [errno.EROFS, errno.ENOSPC])
def test_a_disk_that_takes_no_writes_is_read_and_repaired_once_it_takes_them(tmp_path, contents, monkeypatch, code):
    folder, disk, refusal = tmp_path / "disk", FaultyDisk(), OSError(code, "injected")
    for path in list(folder.rglob("*")):
        with suppress(OSError):
            path.rmdir()
    for path in (*folder.glob("packs/*.index"), folder / "format"):
        path.unlink()
    os.truncate(next(folder.glob("packs/*.log")), 10)
    disk.fault = lambda call, _: refusal if call.startswith(("create", "make", "write")) else None
    monkeypatch.setattr(store_module, "predict_write_error", lambda _: refusal if code == errno.EROFS else None)
    with closing(open_disk(tmp_path, disk)) as store:
        store.run_maintenance()
        store.empty_trash()
        assert {name: read(store, name) for name in contents} == contents
        assert len(store.list_page(1, b"", 9)[0]) == len(contents) + 1
        with pytest.raises(Unavailable, match="injected"):
            put(store, b"new")
        refusal = None
        store.check_mount()
        contents |= {put(store, data): data for data in (DELETED, random_bytes(300_000))}
        assert file_of(tmp_path, [*contents][-1]).exists()
    assert (folder / "format").exists()
    with closing(open_disk(tmp_path)) as store:
        assert {name: read(store, name) for name in contents} == contents
