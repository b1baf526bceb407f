"""A member's folder that is a mount point: it cannot be renamed, and keeps its contents."""

import os
from pathlib import Path

import pytest

from metaraft.members.folders import create_successor_folder, move_folder_aside, read_folder_incarnation
from tests.metaraft.cluster import cluster_folder

FIRST, SECOND = "1" * 32, "2" * 32


def names(folder: Path) -> set[str]:
    return set(os.listdir(folder))


def test_the_successor_on_a_mount_point_is_created_beside_the_old_contents(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster_folder() as config:
        node = config.member[1]
        disk = config.path(node.directory)
        monkeypatch.setattr(os.path, "ismount", lambda path: Path(path) == disk)
        old = read_folder_incarnation(disk)
        (disk / "lost+found").mkdir()
        for incarnation in (FIRST, SECOND):
            before = read_folder_incarnation(disk)
            aside = move_folder_aside(disk)
            assert aside == disk / f"retired-{before[:12]}"
            assert read_folder_incarnation(aside) == before
            assert move_folder_aside(disk) is None
            (disk / "successor" / "journal").mkdir(parents=True)  # left by an interrupted attempt
            create_successor_folder(config, node, incarnation, listen=node.listen)
            assert read_folder_incarnation(disk) == incarnation
        kept = {f"retired-{old[:12]}", f"retired-{FIRST[:12]}"}
        assert names(disk) == {"lost+found", "journal", "listen", "store", *kept}
