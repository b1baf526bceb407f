"""A server that runs on a copy of its folders leaves the original's targets and backups alone until it is resumed."""

import subprocess

import pytest

from tests.driver import trilith
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server

pytestmark = pytest.mark.probe

PAUSED = "runs on a copy of its folders"


def create(*folders, enter=(), notifies=True):
    with Server(*folders, enter=enter, new=True) as server:
        server.wait_ok()
        if notifies:
            trilith("target", "add", "hook", f"{server.url}/minio/health/live", "--dir", folders[0], enter=enter)
            trilith("notification", "add", "files", "hook", "--dir", folders[0], enter=enter)


def copy(source, target):
    subprocess.run(["cp", "-a", source, target], check=True)


def is_paused(server):
    status = block_until(server.status, lambda found: found["ready"])
    assert status["paused"] == (PAUSED in " ".join(status["reasons"]))
    return status["paused"]


@pytest.mark.parametrize("names", [pytest.param("a", marks=pytest.mark.guarantee), "ab", "abc"])
def test_a_copy_stays_paused_across_restarts_until_it_is_resumed(folder, names):
    old, new = ([folder / parent / name for name in names] for parent in ("old", "new"))
    create(*old)
    copy(folder / "old", folder / "new")
    with Server(*new) as server:
        assert is_paused(server)
    with Server(*reversed(new)) as server:
        assert is_paused(server)
        assert "notifications of files to hook" in trilith("resume", "--yes", "--dir", new[0])
        block_until(lambda: not server.status()["paused"])
    for folders in (new, old):
        with Server(*folders) as server:
            assert not is_paused(server)


def test_a_moved_server_that_sends_nothing_needs_no_command(folder):
    create(folder / "old", notifies=False)
    copy(folder / "old", folder / "new")
    with Server(folder / "new") as server:
        server.wait_ok()
        assert not is_paused(server)


def test_neither_a_rename_nor_one_copied_drive_of_three_pauses(folder):
    create(*(folder / "old" / name for name in "abc"))
    new = (folder / "old").rename(folder / "new")
    copy((new / "b").rename(folder / "b"), new / "b")
    with Server(*(new / name for name in "abc")) as server:
        assert not is_paused(server)


def test_a_btrfs_snapshot_is_paused_and_a_remount_is_not(folder):
    with Drives(folder) as drives:
        drive, enter = drives.mount("drive", "btrfs"), drives.enter
        drives.run("btrfs", "-q", "subvolume", "create", drive / "live")
        create(drive / "live", enter=enter)
        drives.run("btrfs", "-q", "subvolume", "snapshot", drive / "live", drive / "snapshot")
        drives.mount_again(drive)
        for name in ("live", "snapshot"):
            with Server(drive / name, enter=enter) as server:
                assert is_paused(server) == (name == "snapshot")
