"""A move finds the files whose removal would fail or would free no space."""

import os
import subprocess

import pytest

from api.migration.minio.drives import kept_files
from api.migration.minio.drives.kept_files import does_replacing_files_free_space, find_kept_files
from cluster.limits import MIB
from tests.folders import DISK, short_folder
from tests.probe.mounted_drives import Drives
from tests.seeded import random_bytes


def write_part(drive, key, size=MIB):
    (part := drive / "films" / key / "data/part.1").parent.mkdir(parents=True)
    part.write_bytes(random_bytes(size))
    return part


def find(drive):
    return find_kept_files(drive, ["films"], has_plain_files=False)


def test_a_hard_link_keeps_its_file(tmp_path):
    write_part(tmp_path, "free")
    os.link(linked := write_part(tmp_path, "linked"), tmp_path / "nightly")
    assert [*find(tmp_path).describe()] == [f"1.0 MiB in files that have hard links, such as {linked}"]


def test_a_zfs_snapshot_above_the_drive_keeps_all_files(tmp_path):
    write_part(drive := tmp_path / "minio", "a")
    (snapshots := tmp_path / ".zfs/snapshot").mkdir(parents=True)
    assert not find(drive).bytes_by_reason
    (snapshots / "nightly").mkdir()
    assert find(drive).bytes_by_reason == {"may be in the ZFS snapshot nightly": MIB}


@pytest.fixture
def drives():
    with short_folder(DISK) as top, Drives(top) as made:
        yield made


@pytest.mark.probe
def test_reflinks_and_files_that_cannot_be_deleted_are_kept(drives):
    drive = drives.seen(drives.mount("pool", "btrfs", 256 * MIB))
    write_part(drive, "free")
    subprocess.run(["cp", "--reflink", write_part(drive, "shared"), drive / "nightly"], check=True)
    subprocess.run(["chattr", "+i", write_part(drive, "immutable"), write_part(drive, "inside").parent], check=True)
    found = find(drive)
    assert found.bytes_by_reason == {"a snapshot or a reflink shares": MIB, "this user cannot delete": 2 * MIB}
    assert not found.unverified


def test_a_bucket_on_another_file_system_frees_nothing_on_the_drive():
    with short_folder(DISK) as drive, short_folder("/dev/shm") as other:
        (drive / "films").symlink_to(write_part(other, "a").parents[2])
        assert find(drive).bytes_by_reason == {"are on another file system": MIB}


@pytest.mark.probe
def test_a_snapshot_below_fuse_is_found_by_replacing_files(drives, monkeypatch):
    pool = drives.mount("pool", "btrfs", 256 * MIB)
    drives.remount("commit=1", pool)  # FUSE does not pass on a sync, and Btrfs frees space only at a commit
    drives.run("btrfs", "--quiet", "subvolume", "create", pool / "data")
    drive = drives.seen(drives.mount("share", "bindfs", source=pool / "data"))
    parts = [write_part(drive, key, 16 * MIB) for key in "abc"]
    os.chown(parts[0], 1000, 1000)

    def contents():
        return [(one.read_bytes(), one.stat().st_uid, one.stat().st_mtime_ns) for one in parts]

    before = contents()
    drives.run("sync", "--file-system", pool)
    assert does_replacing_files_free_space(find(drive), drive / "scratch")
    drives.run("btrfs", "--quiet", "subvolume", "snapshot", "-r", pool / "data", pool / "nightly")
    monkeypatch.setattr(kept_files, "_FREE_SPACE_TIMEOUT_S", 1.0)
    for _ in range(2):
        assert not (found := find(drive)).bytes_by_reason
        assert not does_replacing_files_free_space(found, drive / "scratch")
    assert contents() == before
    assert [one.name for one in drive.iterdir()] == ["films"]
