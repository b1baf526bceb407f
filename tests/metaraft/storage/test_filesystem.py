"""Which file systems can write preallocated space on a full disk; and btrfs itself, where it can be mounted."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from metaraft.storage import filesystem
from metaraft.storage.filesystem import describe_full_disk_risk, file_system_type

MOUNTS = """\
22 1 254:0 / / rw,relatime - ext4 /dev/vda rw
30 22 0:30 / /data rw - btrfs /dev/vdb rw
31 30 0:31 /sub /data/my\\040disk rw shared:1 master:2 - zfs pool/x rw
32 22 0:32 / /net rw - nfs4 host:/x rw
33 22 0:33 / /twice rw - tmpfs none rw
34 22 0:34 / /twice rw - xfs /dev/vdc rw
"""


@pytest.mark.parametrize(
    ("folder", "kind", "why"),
    [
        ("/var/x", "ext4", ""),
        ("/database", "ext4", ""),
        ("/data/my disk/meta-1", "zfs", "copy-on-write"),
        ("/net", "nfs4", "does not guarantee"),
        ("/twice/x", "xfs", ""),
    ],
)
def test_the_nearest_mount_point_above_a_folder_decides_its_file_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, kind: str, why: str
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(MOUNTS)
    monkeypatch.setattr(filesystem, "_MOUNTS", mounts)
    assert file_system_type(Path(folder)) == kind
    found = describe_full_disk_risk(Path(folder))
    assert why in found
    assert bool(why) == bool(found)


IN_PLACE = """
import sys
from pathlib import Path
from metaraft.storage.filesystem import describe_full_disk_risk, disable_copy_on_write
folder = Path(sys.argv[1], "meta-1")
folder.mkdir()
assert "copy-on-write" in describe_full_disk_risk(folder)
disable_copy_on_write(folder)
(folder / "store").mkdir()
assert describe_full_disk_risk(folder / "store") == ""
"""


@pytest.mark.probe
def test_on_btrfs_files_are_written_in_place_from_the_first_one(tmp_path: Path) -> None:
    if os.getuid() != 0 or shutil.which("mkfs.btrfs") is None:
        pytest.skip("to mount btrfs needs root and Debian's package btrfs-progs")
    image, place = tmp_path / "image", tmp_path / "place"
    place.mkdir()
    with image.open("wb") as file:
        file.truncate(256 << 20)
    subprocess.run(["mkfs.btrfs", "--quiet", image], check=True, capture_output=True)
    script = 'mount -o loop "$1" "$2" || exit 77; exec "$3" -c "$4" "$2"'
    line = ["unshare", "--mount", "sh", "-c", script, "sh", str(image), str(place), sys.executable, IN_PLACE]
    done = subprocess.run(line, check=False, capture_output=True, text=True)
    if done.returncode == 77:
        pytest.skip(f"btrfs cannot be mounted here: {done.stderr.strip()}")
    assert done.returncode == 0, done.stderr
