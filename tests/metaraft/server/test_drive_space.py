"""What the operator reads about a drive without free space."""

import os
from pathlib import Path

import pytest

from chunkd.store.capacity import Capacity
from chunkd.store.layout import Layout
from cluster.disk import Disk
from cluster.limits import GIB, Limits
from metaraft.server.drive_space import DriveSpace


@pytest.mark.parametrize(
    ("total", "snapshot", "needs"),
    [
        (20, 0, "2.0 GiB (limits.free_bytes_min)"),
        (100, 0, "5.0 GiB (limits.free_percent_min)"),
        (20, 9, "9.0 GiB (to download a snapshot)"),
    ],
)
def test_the_folder_and_the_highest_threshold_are_named(total, snapshot, needs):
    text = DriveSpace(Path("/m"), 3 * GIB // 2, total * GIB).describe_shortage(Limits(), snapshot * GIB)
    assert text.startswith(f"the drive of /m has 1.5 GiB free, and the member needs {needs}; delete other files")


@pytest.mark.parametrize(("inodes", "free", "is_low"), [(9000, 7, True), (9000, 8000, False), (0, 0, False)])
def test_members_and_disks_name_a_lack_of_inodes(tmp_path, monkeypatch, inodes, free, is_low):
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((GIB, GIB, 9, 8, 8, inodes, free, free, 0, 255)))
    space = DriveSpace.measure(tmp_path)
    assert space.is_low(Limits()) == is_low
    for text in (
        space.describe_shortage(Limits(), 0),
        Capacity(Disk(), Layout(tmp_path)).describe_why_disk_is_full(0, Limits()),
    ):
        assert (f"{tmp_path} has {free} inodes free" in text) == is_low
