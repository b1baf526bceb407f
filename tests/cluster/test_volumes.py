"""The file system and the drive of a folder."""

from pathlib import Path

import pytest

from cluster.volumes import Volume, _mount_id, _mount_id_by_path, volume_of_folder, volume_of_mount


def test_folders_have_the_same_volume_only_on_the_same_file_system(tmp_path: Path) -> None:
    (tmp_path / "inner").mkdir()
    assert volume_of_folder(tmp_path) == volume_of_folder(tmp_path / "inner") != Volume()
    assert volume_of_folder(tmp_path).file_system != volume_of_folder(Path("/proc")).file_system
    assert volume_of_folder(tmp_path / "missing") == Volume()


@pytest.mark.parametrize(
    ("number", "source", "volume"),
    [
        ("8:1", "ext4 /dev/root", Volume("8:1", "sdx")),
        ("253:0", "xfs /dev/mapper/of-two-partitions", Volume("253:0", "sdx")),
        ("9:0", "xfs /dev/of-two-drives", Volume("9:0", "md0 on sdx+sdy")),
        ("0:40", "btrfs /dev/sdx2", Volume("0:40", "sdx")),
        ("0:41", "zfs tank/chunks", Volume("zfs:tank", "zfs:tank?")),
        ("0:43", "fuse.mergerfs a:b", Volume("0:43", "0:43?")),
        ("0:44", "btrfs /dev/mapper/unlisted", Volume("0:44", "0:44?")),
        ("0:45", "btrfs /dev/mapper/volume", Volume("0:45", "sdx")),
        ("253:7", "ext4 /dev/hidden", Volume("253:7", "sdx")),
        ("0:42", "tmpfs ", Volume("0:42", "0:42")),
    ],
)
def test_the_drive_is_found_below_partitions_and_logical_volumes(
    tmp_path: Path, number: str, source: str, volume: Volume
) -> None:
    for folder in ("sdx/sdx1", "sdx/sdx2", "sdy", "dm-0/slaves", "md0/slaves", "dev/block", "class/block"):
        (tmp_path / folder).mkdir(parents=True)
    for partition in ("sdx/sdx1", "sdx/sdx2"):
        (tmp_path / partition / "partition").touch()
    (tmp_path / "dm-0/dm").mkdir()
    (tmp_path / "dm-0/dm/name").write_text("volume\n")
    (tmp_path / "dm-0/dev").write_text("253:7\n")
    links = {
        "class/block/dm-0": "dm-0",
        "dev/block/8:1": "sdx/sdx1",
        "dev/block/253:0": "dm-0",
        "dev/block/9:0": "md0",
        "class/block/sdx2": "sdx/sdx2",
        "dm-0/slaves/sdx1": "sdx/sdx1",
        "dm-0/slaves/sdx2": "sdx/sdx2",
        "md0/slaves/sdx1": "sdx/sdx1",
        "md0/slaves/sdy": "sdy",
    }
    for link, target in links.items():
        (tmp_path / link).symlink_to(tmp_path / target)
    assert volume_of_mount(f"36 35 {number} / /srv rw shared:1 - {source} rw", tmp_path) == volume


def test_a_drive_has_a_name_for_people_only_if_it_is_a_device_or_a_pool() -> None:
    drives = ("boot/sda", "boot/zfs:tank?", "boot/md0 on sda+sdb", "boot/0:24?", "")
    assert [Volume("", drive).drive_name for drive in drives] == ["sda", "zfs:tank", "md0", "", ""]


@pytest.mark.parametrize("folder", ["/", "/proc", "/proc/self", "/dev/shm", "/usr/lib"])
def test_the_mount_is_also_found_by_its_path(folder: str) -> None:
    assert _mount_id_by_path(Path(folder)) == _mount_id(Path(folder))
