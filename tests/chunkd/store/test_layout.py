"""Preparing a disk's folder, and recognising it."""

from pathlib import Path

import pytest

from chunkd.store import layout as folder
from cluster.disk import Disk
from cluster.errors import Refused
from tests.chunkd.daemon import CLUSTER, open_disk

DISK = "0" * 32


def test_a_prepared_disk_has_256_folders_per_space_and_is_private(tmp_path: Path) -> None:
    folder.format_disk(tmp_path / "disk", CLUSTER, DISK)
    folder.check_disk_identity(tmp_path / "disk", CLUSTER, DISK)
    prefixes = sorted(path.name for path in (tmp_path / "disk" / "space-1").iterdir())
    assert prefixes == [f"{number:02x}" for number in range(256)]
    assert (tmp_path / "disk").stat().st_mode & 0o077 == 0


def test_a_second_prepare_is_refused(tmp_path: Path) -> None:
    folder.format_disk(tmp_path / "disk", CLUSTER, DISK)
    with pytest.raises(Refused) as raised:
        folder.format_disk(tmp_path / "disk", CLUSTER, DISK)
    assert raised.value.code == "DiskNotEmpty"


def test_a_folder_with_other_files_is_not_prepared(tmp_path: Path) -> None:
    (tmp_path / "photo.jpg").write_bytes(b"x")
    with pytest.raises(Refused, match=r"photo\.jpg"):
        folder.format_disk(tmp_path, CLUSTER, DISK)


def test_a_new_ext4_file_system_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    folder.format_disk(tmp_path, CLUSTER, DISK)
    open_disk(tmp_path.parent, name=tmp_path.name).close()


def test_an_interrupted_prepare_is_completed(tmp_path: Path) -> None:
    (tmp_path / "temp" / "space-1" / "00").mkdir(parents=True)
    (tmp_path / "temp" / "format").write_bytes(b"half")
    folder.format_disk(tmp_path, CLUSTER, DISK)
    folder.check_disk_identity(tmp_path, CLUSTER, DISK)
    open_disk(tmp_path.parent, name=tmp_path.name).close()


@pytest.mark.parametrize(
    ("cluster_id", "disk_id", "text", "code"),
    [
        (CLUSTER, "1" * 32, None, "WrongDisk"),
        ("another", DISK, None, "WrongDisk"),
        (CLUSTER, DISK, b'{"format":4,"cluster_id":"c","disk_id":"d"}\n', "BadFormat"),
        (CLUSTER, DISK, b"not json", "BadFormat"),
        (CLUSTER, DISK, b"", "BadFormat"),
    ],
)
def test_another_disk_is_not_used(tmp_path: Path, cluster_id: str, disk_id: str, text: bytes | None, code: str) -> None:
    folder.format_disk(tmp_path / "disk", CLUSTER, DISK)
    if text is not None:
        (tmp_path / "disk" / "format").write_bytes(text)
        (tmp_path / "disk" / "format.copy").write_bytes(text)
    with pytest.raises(Refused) as raised:
        folder.check_disk_identity(tmp_path / "disk", cluster_id, disk_id)
    assert raised.value.code == code


@pytest.mark.parametrize("there", [True, False])
def test_an_unmounted_disk_is_not_an_empty_one(tmp_path: Path, *, there: bool) -> None:
    if there:
        (tmp_path / "disk").mkdir()
    with pytest.raises(Refused, match="mounted") as raised:
        folder.check_disk_identity(tmp_path / "disk", CLUSTER, DISK)
    assert raised.value.code == "NoDisk"


def test_a_disk_is_used_by_one_daemon_at_a_time(tmp_path: Path) -> None:
    first = open_disk(tmp_path)
    with pytest.raises(Refused) as raised:
        open_disk(tmp_path)
    assert raised.value.code == "DiskInUse"
    first.close()
    open_disk(tmp_path).close()


@pytest.mark.parametrize("space", [-1, 4096, 2**32 - 1])
def test_spaces_are_bounded(tmp_path: Path, space: int) -> None:
    with pytest.raises(Refused) as raised:
        folder.Layout(tmp_path).space_path(space)
    assert raised.value.code == "BadSpace"


def test_foreign_files_are_not_listed_as_chunks(tmp_path: Path) -> None:
    open_disk(tmp_path).close()
    folder_of_prefix = tmp_path / "disk" / "space-1" / "ab"
    for name in ("x", "ab" * 31, "AB" * 32, "cd" * 32, "ab" * 32):
        (folder_of_prefix / name).write_bytes(b"x")
    found = list(folder.chunk_names(Disk(), folder.Layout(tmp_path / "disk")))
    assert found == [(1, b"\xab" * 32)]
