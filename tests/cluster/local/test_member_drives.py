"""The members of a new single-machine cluster share no drive if there are enough drives."""

import pytest

from cluster.local import create, member_drives
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.volumes import Volume


@pytest.mark.parametrize(
    ("disks", "options", "folders"),
    [
        ("hdd1/d hdd2/d ssd/d", {}, "meta-1 ssd/d/meta-2 hdd1/d/meta-3"),
        ("system/d hdd1/a hdd1/b share/d hdd2/d", {}, "meta-1 hdd1/a/meta-2 hdd2/d/meta-3"),
        ("system/d hdd1/a hdd1/b", {}, "meta-1 meta-2 meta-3"),
        ("hdd1/d hdd2/d", {"members": 1}, "meta-1"),
        ("hdd1/d hdd2/d", {"address": "127.0.0.2", "transport": "tcp"}, "meta-1 meta-2 meta-3"),
    ],
)
def test_each_member_gets_its_own_drive(tmp_path, monkeypatch, disks, options, folders):
    def drive(folder):
        return folder.relative_to(tmp_path).parts[0]

    for disk in disks.split():
        (tmp_path / disk).parent.mkdir(exist_ok=True)
    monkeypatch.setattr(member_drives, "volume_of_folder", lambda folder: Volume(drive=drive(folder)))
    monkeypatch.setattr(member_drives, "is_on_spinning_drive", lambda folder: drive(folder).startswith("hdd"))
    monkeypatch.setattr(member_drives, "is_on_local_file_system", lambda folder: drive(folder) != "share")
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    paths = tuple(str(tmp_path / disk) for disk in disks.split())

    config = initialize_cluster(tmp_path / "system/cluster", ClusterOptions(disks=paths, chunkds=len(paths), **options))

    assert [one.directory.removeprefix(f"{tmp_path}/") for one in config.member] == folders.split()
