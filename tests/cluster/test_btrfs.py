"""The quota of a btrfs subvolume, from a made-up sysfs. `tests/probe/test_btrfs.py` has the real one."""

from pathlib import Path

import pytest

from cluster import btrfs


@pytest.mark.parametrize(
    ("flags", "referenced", "space"),
    [(0, 100, None), (1, 100, (1000, 870)), (1, 2000, (1000, 0)), (2, 100, (500, 420)), (3, 900, (500, 70))],
)
def test_the_tightest_limit_counts_with_the_data_that_is_not_committed(tmp_path, monkeypatch, flags, referenced, space):
    monkeypatch.setattr(btrfs, "_qgroup_folders", {7: str(tmp_path)})
    values = {"limit_flags": flags, "max_referenced": 1000, "max_exclusive": 500, "referenced": referenced}
    values |= {"exclusive": 50, "rsv_data": 20, "rsv_meta_pertrans": 7, "rsv_meta_prealloc": 3}
    for name, value in values.items():
        (tmp_path / name).write_text(f"{value}\n")
    assert btrfs.read_quota(tmp_path, 7) == space


def test_another_file_system_has_neither_a_quota_nor_devices():
    assert (btrfs.read_quota(Path("/proc"), -1), btrfs.list_devices(Path("/proc"))) == (None, [])
