"""`trilith server` on folders that are replaced, missing, moved, copied, or on a NAS."""

import os
import re
import shutil
import stat
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from cluster.disk import write_file
from cluster.limits import MIB
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.work_folder import work_folder_if_running
from tests.driver import trilith
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents, refusal
from tests.seeded import random_bytes
from tests.stored import volumes

pytestmark = pytest.mark.probe

OBJECTS = contents(2)


def filled(*folders, enter=()):
    """Create a server with the objects, and return the key of its user."""
    with Server(*folders, enter=enter, new=True) as server:
        server.put(OBJECTS)
        return server.add_user()


def empty(folder):
    shutil.rmtree(folder)
    folder.mkdir()


def files_of(folder):
    return {one: one.stat().st_mtime_ns for one in folder.rglob("*")}


@pytest.mark.guarantee
def test_four_folders_of_an_earlier_release_lose_nothing_with_the_first(folder):
    folders = volumes.unpack_volume(4, folder)
    use_long_timeouts(folders[0])
    with Server(*reversed(folders)):
        pass
    empty(folders[0])
    with Server(*folders) as server:
        volumes.verify_volume(4, server.url)
        server.wait_ok()
        assert "cluster.key is on a drive with data" in server.findings()
    assert all(any(folders[0].glob(name)) for name in ("cluster.key", "meta-1/journal/*", "chunk-1/format"))


def test_all_drives_are_replaced_one_after_another_while_it_runs(folder):
    with Drives(folder) as drives:
        folders = [drives.mount(f"d{n}", "tmpfs") for n in range(1, 5)]
        user = filled(*folders, enter=drives.enter)
        with Server(*folders, enter=drives.enter) as server:
            for one in folders:
                drives.run("umount", "--lazy", one)
                block_until(lambda: "mount point without its drive" in server.findings())
                server.wait_whole(OBJECTS, user)
                assert not any(one.iterdir())
                drives.run("mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", one)
                block_until(lambda: any(drives.seen(one).glob("chunk-*/format")))  # noqa: B023
                server.wait_ok()
        with Server(*folders, enter=drives.enter) as server:
            assert not server.lacks(OBJECTS, user)


@pytest.mark.simulated
def test_a_missing_folder_is_left_alone_and_gets_the_changes_when_it_returns(folder):
    folders = [folder / name for name in "abc"]
    user = filled(*folders)
    folders[0].rename(folder / "away")
    with Server(*folders) as server:
        block_until(lambda: f"{folders[0]} is missing" in server.findings())
        trilith("cluster-key", "rotate", "--dir", folders[0])
        key = (folders[2] / "cluster.key").read_bytes()
        assert key != (folder / "away/cluster.key").read_bytes()
        assert not folders[0].exists()
        (folder / "away").rename(folders[0])
        server.wait_ok()
        assert (folders[0] / "cluster.key").read_bytes() == key
        assert not server.lacks(OBJECTS, user)
    before = files_of(folders[0])
    with Server(*folders[1:]) as server:
        assert not server.lacks(OBJECTS, user)
    assert files_of(folders[0]) == before
    assert "lack the metadata of meta-2, meta-3" in refusal(folders[0])


@pytest.mark.parametrize("kind", ["bindfs", "ext4"])
def test_it_starts_with_a_hanging_drive_and_takes_it_back(folder, kind):
    with Drives(folder) as drives, ExitStack() as running:
        folders = [drives.mount("d1", kind), *(drives.mount(f"d{n}", "tmpfs") for n in (2, 3, 4))]
        user = filled(*folders, enter=drives.enter)
        with drives.frozen(folders[0]):
            server = running.enter_context(Server(*folders, enter=drives.enter))
            server.wait_whole(OBJECTS, user)
            server.put(contents(3))
            assert "hangs" in trilith("status", folders[1], enter=drives.enter, code=None)
        server.wait_ok()


@pytest.mark.parametrize("lost", [0, 1])
@pytest.mark.simulated
def test_the_survivor_of_two_folders_has_everything(folder, lost):
    folders = [folder / "a", folder / "b"]
    user = filled(*folders)
    for node in folders[lost].glob("*-[0-9]"):  # the settings stay
        shutil.rmtree(node)
    with Server(*folders) as server:
        assert not server.lacks(OBJECTS, user)
        server.wait_ok()
        server.put(contents(3))
    empty(folders[lost])
    with Server(*folders) as server:
        server.wait_ok()


@pytest.mark.simulated
def test_after_the_recovery_from_two_lost_folders_any_one_may_fail_again(folder):
    folders = [folder / name for name in "abcd"]
    user = filled(*folders)
    empty(folders[0]), empty(folders[1])
    advice = re.search(r"trilith (recover [^`]*)", refusal(*folders))[1].split()
    trilith(*advice, "--yes")
    with Server(*folders) as server:
        assert not server.lacks(OBJECTS, user)
        server.wait_ok()
    assert sorted(len([*one.glob("meta-?")]) for one in folders) == [0, 1, 1, 1]


@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_copy_of_running_folders_never_reaches_the_original(folder, names):
    old, new = ([folder / parent / name for name in names] for parent in ("old", "long" * 30))
    with Server(*old, new=True) as original:
        original.put(OBJECTS)
        block_until((old[0] / ENDPOINTS_FILE).exists)
        subprocess.run(["cp", "-a", old[0].parent, new[0].parent], check=False)  # files may vanish meanwhile
        assert "AlreadyRunning" in refusal(*reversed(old))
        assert "NotRunning" in trilith("rm", "files/file-0", "--dir", new[0], code=None)
        assert "no cluster runs" in trilith("down", new[0], code=None)
        plan = trilith("recover", new[0], "--plan", "--force", code=None)
        assert all("was at" in line for line in plan.splitlines() if str(old[0].parent) in line)
        if len(names) > 1:
            assert "moved or copied" in trilith("up", new[0], code=None)
        with Server(*new) as copy:
            assert not copy.lacks(OBJECTS)
            trilith("rm", "files/file-0", "--dir", new[-1])
            assert copy.http.s3("GET", "/files/file-0").status == 404
        assert not original.lacks(OBJECTS)
        assert "restarting" not in original.said
    before = files_of(old[0].parent)
    with Server(*new) as copy:
        copy.put(contents(3))
    assert files_of(old[0].parent) == before


@pytest.mark.parametrize("replaced", [0, 1])
def test_a_fork_does_not_win_against_the_other_folder_of_an_original_that_has_crashed(folder, replaced):
    live, fork, crashed = ([folder / parent / name for name in "ab"] for parent in ("live", "fork", "crashed"))
    with Server(*live, new=True) as original:
        original.wait_ok()
        subprocess.run(["cp", "-a", live[0].parent, fork[0].parent], check=False)  # files may vanish meanwhile
        original.put(OBJECTS)
        block_until(lambda: original.status()["members"][0]["mirror"]["behind_s"] == 0)
        subprocess.run(["cp", "-a", live[0].parent, crashed[0].parent], check=False)
    with Server(*fork) as copy:
        copy.put(contents(1))
    crashed[replaced] = fork[replaced]
    assert "no side has the majority" in refusal(*crashed)


def test_modes_owners_and_empty_folders_may_change(folder):
    user = filled(folder)
    changes = [["chmod", "-R", "g+rwX", folder], ["find", folder, "-type", "d", "-empty", "-delete"]]
    for line in (*changes, *[["chown", "-R", "1024", folder]] * (os.getuid() == 0)):
        subprocess.run(line, check=True)
        with Server(folder) as server:
            assert not server.lacks(OBJECTS, user)
            server.put({line[0]: random_bytes(300_000)})
            server.wait_ok()
        assert stat.S_IMODE((folder / "cluster.key").stat().st_mode) == 0o600


def test_no_key_is_changed_while_no_drive_could_keep_it(folder):
    with Drives(folder) as drives:
        drive = drives.mount("d", "tmpfs")
        filled(drive, enter=drives.enter)
        drives.remount("ro", drive)
        with Server(drive, enter=drives.enter) as server:
            refused = trilith("key", "rotate-root", "--revoke", "--dir", drive, enter=drives.enter, code=5)
            assert "was not changed" in refused
            assert not server.lacks(OBJECTS)


SHARES = {
    "smb": "bindfs -f --perms=0755 --chmod-ignore",
    "nfs": "bindfs -f --force-user=1024",
    "pool": "mergerfs -f -o minfreespace=1M,cache.files=partial",
}


def mount_share(drives, folder, line):
    if shutil.which(line.split()[0]) is None:
        pytest.skip(f"{line.split()[0]} is not installed")
    below, share = folder / "below", folder / "share"
    below.mkdir(parents=True), share.mkdir()
    drives.callback(drives.enter_context(subprocess.Popen([*drives.enter, *line.split(), below, share])).kill)
    block_until(lambda: drives.seen(share).stat().st_dev != below.stat().st_dev)
    return share


@pytest.mark.parametrize("kind", SHARES)
def test_it_serves_on_a_share(folder, kind):
    with Drives(folder) as drives:
        share = mount_share(drives, folder, SHARES[kind])
        user = filled(share, enter=drives.enter)
        with Server(share, enter=drives.enter) as server:
            assert not server.lacks(OBJECTS, user)
            trilith("check", share, enter=drives.enter)
            assert "AlreadyRunning" in refusal(share, enter=drives.enter)
            assert ("other users can read" in server.said) == (kind == "smb")
            server.wait_ok()


@pytest.mark.parametrize("last", ["file", "pack", "setting"])
def test_a_power_cut_below_a_pool_loses_nothing(folder, last):
    if shutil.which("mergerfs") is None:
        pytest.skip("mergerfs is not installed")

    @contextmanager
    def pooled():
        line = [*SHARES["pool"].split(), "-o", "category.create=mfs", ":".join(map(str, below)), pool]
        with subprocess.Popen([*drives.enter, *line]) as process, ExitStack() as stack:
            stack.callback(drives.run, "umount", "-l", pool)
            stack.callback(process.kill)
            block_until(lambda: drives.seen(pool).stat().st_dev != folder.stat().st_dev)
            yield

    with Drives(folder) as drives:
        below, pool = [drives.mount(name, "ext4") for name in "ab"], folder / "pool"
        drives.remount("commit=600", *below)
        pool.mkdir()
        objects = {f"{n}": random_bytes(3 * MIB if last == "file" else 20_000) for n in range(8)}
        with pooled(), Server(pool / "data", enter=drives.enter, new=True) as server:
            server.put(objects)
            if last == "setting":
                write_file(drives.seen(pool / "setting"), b"new")
            drives.cut_power(*below)
            server.process.kill()
        drives.mount_again(*below)
        with pooled(), Server(pool / "data", enter=drives.enter) as server:
            assert not server.lacks(objects)
            assert last != "setting" or drives.seen(pool / "setting").read_bytes() == b"new"


def test_a_mount_without_durable_renames_serves_only_reads(folder):
    with Drives(folder) as drives:
        share = mount_share(drives, folder, "bindfs -f -o subtype=sshfs")
        assert "fuse.sshfs" in refusal(share / "new", enter=drives.enter)
        filled(folder / "below/old")
        with Server(share / "old", enter=drives.enter) as server:
            assert not server.lacks(OBJECTS)
            for size in (10, 300_000):
                assert server.http.s3("PUT", "/files/new", bytes(size)).status == 503
            assert server.http.s3("DELETE", "/files/file-0").status == 503
            block_until(lambda: "fuse.sshfs" in server.findings())
        with Server(folder / "below/old") as server:
            assert not server.lacks(OBJECTS)
            server.put(contents(3))


def test_a_pool_without_shared_mmap_is_refused_with_the_mount_option(folder):
    with Drives(folder) as drives:
        share = mount_share(drives, folder, SHARES["pool"].replace("partial", "off"))
        assert "cache.files=partial" in refusal(share, enter=drives.enter)


@pytest.mark.simulated
def test_a_server_that_has_lost_its_only_drive_ends_with_the_cause(folder):
    with Server(folder, new=True) as server:
        (folder / "meta-1").rename(folder / "gone")
        assert block_until(server.process.poll) == 5
        assert "this server cannot serve" in server.said
        assert "member replace" not in server.said


def test_a_killed_server_leaves_no_keys_behind_after_its_next_stop(folder):
    folders = [folder / "a", folder / "b"]
    with Server(*folders, new=True) as server:
        server.put(OBJECTS)
        work = work_folder_if_running(folders[1])
        server.process.kill()
    assert (work / "cluster.key").exists()
    with Server(*folders) as server:
        assert not server.lacks(OBJECTS)
    assert not work.exists()


def test_a_drive_that_is_mounted_over_a_working_one_takes_its_place(folder):
    with Drives(folder) as drives:
        folders = [drives.mount(f"d{n}", "tmpfs") for n in range(1, 5)]
        user = filled(*folders, enter=drives.enter)
        with Server(*folders, enter=drives.enter) as server:
            server.wait_ok()
            drives.run("mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", folders[1])
            lines = set()

            def is_filled():
                found = server.status()
                lines.update((found.get("protection") or {}).get("summary", ()))
                return found["state"] == "ok" and any(drives.seen(folders[1]).glob("chunk-2/format"))

            block_until(is_filled, logs=server.findings)
            assert any(drives.seen(folders[1]).glob("meta-2/journal/*"))
            assert "five drives" not in str(lines)
            assert not server.lacks(OBJECTS, user)


def test_a_recovery_as_the_command_of_a_container_stops_its_cluster_in_order(folder):
    with Drives(folder) as drives:
        folders = [drives.mount(f"d{n}", "tmpfs") for n in (1, 2)]
        user = filled(*folders, enter=drives.enter)
        container = [*drives.enter, "unshare", "--pid", "--fork", "--mount-proc"]
        said = trilith("recover", folders[0], "--force", "--yes", "--port=0", enter=container)
        assert "Start the container as usual" in said
        assert ":9001" not in said  # the server was never given this port
        assert "stopped" in drives.seen(folders[0] / "run/supervisor.out").read_text().splitlines()
        with Server(*folders, enter=drives.enter) as server:
            server.wait_whole(OBJECTS, user)
            trilith("resume", "--yes", "--dir", folders[0], enter=drives.enter)
            server.wait_ok()
