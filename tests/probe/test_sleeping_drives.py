"""An idle server leaves its drives alone while monitors ask it."""

import json
import os
import signal
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from api.runtime.http.timestamps import iso_time_in_seconds
from chunkd.protocol.failure_detector import DOWN_S
from cluster.idle import AWAKE_AFTER_MIDNIGHT_S, TICK_S
from tests.driver import Running, Site, trilith, wait
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents

pytestmark = pytest.mark.probe


def files_of(folders):
    return {one: one.lstat().st_mtime_ns for folder in folders for one in (folder, *folder.rglob("*"))}


def mount_drive(drives, name, *, is_rotational=True):
    """Mount a new drive. Returns its mount point, and the folder of its device in /sys."""
    number = drives.seen(drive := drives.mount(name, "ext4")).stat().st_dev
    device = Path(f"/sys/dev/block/{number >> 8}:{number & 255}")
    drives.callback((flag := device / "queue/rotational").write_text, flag.read_text())
    flag.write_text(str(int(is_rotational)))
    return drive, device


def accesses(device):
    """The numbers of reads and writes that a device has completed."""
    fields = (device / "stat").read_text().split()
    return int(fields[0]), int(fields[4])


def accessed_since(before, devices):
    """For each device, whether it was read and whether it was written since it had the `accesses` in `before`."""
    return [(now[0] > old[0], now[1] > old[1]) for old, now in zip(before, map(accesses, devices), strict=True)]


def evict_files(folder):
    for path in (one for one in folder.rglob("*") if one.is_file()):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def skip_around_midnight():
    if (time.time() + 600) % 86_400 < 600 + AWAKE_AFTER_MIDNIGHT_S:
        pytest.skip("a server is awake after midnight")


@pytest.mark.simulated
@pytest.mark.parametrize("drives", [1, 4])
def test_an_idle_server_writes_nothing_and_its_first_requests_are_right(drives):
    site = Site()
    site.start(drives=drives, timings={"horizon_s": 310, "renew_s": 60, "scrub_interval_s": 100})
    folders, body = [drive.folder for drive in site.servers[0].drives], site.put("kept", 300_000)
    site.put("deleted")
    site.run("rm", "files/deleted")
    site.run("lifecycle", "add", "files", "--expire-days", "30")
    site.run("backup", "add", site.new_drive("usb").folder, "--every", "1d")
    site.http.s3("PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
    until = iso_time_in_seconds(int(1000 * (time.time() + 900)))
    lock = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": until}
    version = site.http.s3("PUT", "/locked/key", b"", lock | {"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}).headers
    time.sleep(AWAKE_AFTER_MIDNIGHT_S + 60)  # the seed starts at midnight
    before = files_of(folders)
    for _ in range(15):
        assert site.http("GET", "/minio/health/status", key=False).status == 200
        assert site.operator("GET", "/metrics").status == 200
        time.sleep(30)
    assert site.status()["state"] == "ok"
    assert files_of(folders) == before
    assert site.http.s3("DELETE", f"/locked/key?versionId={version['x-amz-version-id']}").status == 204
    assert site.http.s3("GET", "/files/kept").body == body


@pytest.mark.simulated
def test_an_idle_server_writes_nothing_after_a_stall():
    site = Site()
    site.start()
    server, body = site.servers[0], site.put("kept", 300_000)
    time.sleep(AWAKE_AFTER_MIDNIGHT_S + 180)  # the seed starts at midnight
    before = files_of(folders := [server.drives[0].folder])
    for stall_s in (2.5, DOWN_S - 1.5 * TICK_S):  # a daemon that is silent for DOWN_S counts as a fault
        with server.paused(*server.pids()):
            time.sleep(stall_s)
        time.sleep(60)
        assert files_of(folders) == before, stall_s
    assert site.status()["state"] == "ok"
    assert site.http.s3("GET", "/files/kept").body == body


@pytest.mark.simulated
def test_a_steward_that_is_stopped_right_after_a_stall_commits_the_time():
    def commit():
        return site.status()["members"][0]["commit"]

    site = Site()
    site.start()
    server = site.servers[0]
    time.sleep(AWAKE_AFTER_MIDNIGHT_S + 180)
    before = commit()
    with server.paused(*server.pids()):
        time.sleep(4)
    time.sleep(1)
    server.signal("steward-1", signal.SIGTERM)
    time.sleep(0.05)  # too short for its successor to start
    assert commit() == before + 1


@pytest.mark.alone  # on a busy machine, a process may stall long enough to count as a fault
def test_only_a_drive_that_does_not_spin_is_read_at_rest(folder):
    def watch(seconds):
        before = [*map(accesses, devices)]
        for _ in range(seconds // 5):
            for server in servers:
                assert server.http("GET", "/minio/health/status", key=False).status == 200
                assert server.compactions() == 0
            time.sleep(5)
        for drive in (hdd, ssd):
            trilith("status", drive, enter=drives.enter)
        return accessed_since(before, devices)

    skip_around_midnight()
    with Drives(folder) as drives, ExitStack() as stack:
        mounted = mount_drive(drives, "hdd"), mount_drive(drives, "ssd", is_rotational=False)
        (hdd, ssd), devices = zip(*mounted, strict=True)
        servers = [stack.enter_context(Server(drive, enter=drives.enter, new=True)) for drive in (hdd, ssd)]
        objects = contents(2)
        for server in servers:
            server.put(objects)
        assert any(not any(has_written for _, has_written in watch(70)) for _ in range(5))
        Path("/proc/sys/vm/drop_caches").write_text("3")
        assert watch(70) == [(False, False), (True, False)]
        assert not any(server.lacks(objects) for server in servers)


@pytest.mark.long
def test_an_idle_primary_and_its_standby_neither_read_nor_write_their_drives(folder):
    def run(drive, *words):
        return trilith(*words, "--dir", drive, enter=drives.enter).stdout

    def is_current(drive):
        return json.loads(run(drive, "standby", "list", "--json"))["standbys"][0]["state"] == "current"

    def watch(seconds):
        before = [*map(accesses, devices)]
        time.sleep(seconds)
        return accessed_since(before, devices)

    skip_around_midnight()
    with Drives(folder) as drives:
        (first, second), devices = zip(*(mount_drive(drives, name) for name in "ab"), strict=True)
        with Server(first, enter=drives.enter, new=True) as server:
            options = "--address=127.0.0.1:0", f"--standby={run(first, 'standby', 'add', 'second').strip()}"
            with Running("server", second, *options, enter=drives.enter) as standby:
                standby.wait_for("is a standby")
                server.put(contents(2))
                wait(lambda: is_current(second), pause_s=5)
                assert any(not any(has_written for _, has_written in watch(70)) for _ in range(5))
                for drive in (first, second):
                    evict_files(drives.seen(drive))
                assert not any(has_read for has_read, _ in watch(70))  # the eviction itself writes access times
                assert is_current(first)
                assert is_current(second)
