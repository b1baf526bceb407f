"""The remedies for disks, replicas and mirrors, and for a restore."""

import errno
import re
import shutil
import signal
import subprocess
import sys
import time

import pytest

from api.host.folders import folder
from api.operator.status import garbage, report
from api.steward.repair.repair import Repair
from chaos.sim.machine import programs
from chaos.sim.machine.drives import TOTAL_BYTES
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chunkd.protocol.client import ChunkClient
from chunkd.store.compaction import Compaction
from chunkd.store.store import Store
from cluster.errors import Unavailable
from cluster.limits import MIB
from metaraft.members.replace import MemberReplacement
from metaraft.mirror.reader import find_mirrors
from tests.api.chunk_daemons import replace_put
from tests.driver import OPEN, Site, wait
from tests.driver.drives import leave_upload
from tests.remedies.cases import repairs
from tests.replicas import replicas_below

NEARLY_FULL = 1200 * MIB
QUICK_GARBAGE = {"horizon_s": 4, "renew_s": 1, "trash_s": 0, "compacted_pack_s": 0}


def start(site, drives=3, **options):
    """One member, and a disk on each drive. Nothing is replaced without a command. Returns the drives."""
    site.start("--members=1", command="up", drives=drives, **options)
    site.put("k", MIB)
    time.sleep(2)
    return site.servers[0].drives


def new_folder(site):
    return site.new_drive("new").folder / "disk"


@repairs("disks", "is down", "process restart")
def test_a_daemon_hangs(site):
    start(site)
    WORLD.send_signal(site.process("chunk-3"), signal.SIGSTOP)
    site.follow()


@repairs("disks", "is down", "process restart")
def test_the_only_daemon_hangs(site):
    site.start()
    WORLD.send_signal(site.process("chunk-1"), signal.SIGSTOP)
    site.follow()


@repairs("disks", "is gone", "disk replace")
def test_a_drive_is_changed(site):
    start(site)[2].erase()
    site.follow()


@repairs("disks", "has failed", "process stop")
def test_a_drive_fails_and_is_changed(site):
    drive = start(site)[2]
    drive.failing_syncs = 1000
    site.put("later", MIB)
    site.follow()
    drive.failing_syncs = 0
    drive.erase()
    site.follow(finding=site.problem("is gone", "disk replace"))


@repairs("disks", "has failed", "process stop")
def test_two_drives_fail_and_are_repaired(site):
    drives = start(site)
    drives[1].failing_syncs = drives[2].failing_syncs = 1000
    site.http.s3("PUT", "/files/later", bytes(MIB))
    time.sleep(3)
    for drive in drives[1:]:
        site.follow()
        drive.failing_syncs = 0
        site.follow(finding=site.problem("is down", "process restart"))


@pytest.mark.simulated
def test_a_drive_of_a_server_fails_and_is_repaired():
    (site := Site()).start(drives=4)
    (drive := site.servers[0].drives[3]).failing_syncs = 10**9
    found = wait(
        lambda: site.put(time.time(), MIB) and [one for one in site.status()["reasons"] if "has failed" in one]
    )
    assert "Stop Trilith on its host, unmount the drive" in found[0]  # the server has a file open in each folder
    with site.stopped():
        drive.failing_syncs = 0
    site.wait_ok()


@repairs("disks", "has a new disk that is not in use", "disk replace")
def test_a_daemon_has_a_disk_that_is_not_in_use(site):
    start(site)[2].erase()
    site.problem("is gone", "disk replace")
    words = "-m", "chunkd", "--config", site.folder / "cluster.toml", "--node", "chunk-3", "--prepare"
    assert subprocess.Popen([sys.executable, *words], host=site.servers[0].host).wait() == 0
    site.follow()


@repairs("disks", "is full", "disk add")
def test_a_disk_is_full(site):
    drive = start(site, limits={"disk_reserve_bytes": 0}, timings={"horizon_full_s": 8})[2]
    for number in range(16):
        site.put(number, MIB)
    drive.free_bytes = 7 * MIB
    site.follow(NEW_FOLDER=new_folder(site))
    [finding] = wait(lambda: [one for one in site.status()["findings"] if "has gained chunk-4" in one["text"]])
    assert not finding["command"]


@repairs("folders", "looks like a mount point", "disk replace")
def test_a_folder_of_a_server_is_an_empty_mount_point(site):
    site.start(drives=4)
    site.put("k")
    (server := site.servers[0]).cut_power()
    server.drives[3].erase()
    folder.is_mount_point = lambda path: path != server.drives[3].folder
    folder.depth_in_file_system = lambda path: int(path == server.drives[3].folder)
    boot(server.host)
    site.launch(server)
    site.follow()


@repairs("folders", "is waiting for", "uploads remove")
def test_the_removal_of_a_drive_waits_for_an_unfinished_upload(site):
    site.start(drives=4)
    leave_upload(site, "-film")
    removal = site.servers[0].begin("disk", "remove", site.servers[0].drives[3].folder)
    removal.wait_for("the removal will wait for unfinished multipart uploads.*'files/-film'")
    removal.wait_for("is waiting for unfinished multipart uploads.*trilith uploads remove")
    assert re.search("waits  for unfinished(.|\n)*cancel .*disk remove .* --cancel", site.run("status", code=None))
    site.follow()
    assert "is taken out" in removal.finish()


@repairs("packs", "cannot free the space", "process restart")
def test_a_pack_could_not_be_compacted(site):
    site.start(timings=QUICK_GARBAGE)
    site.fail_in("chunk-1", Compaction, "_begin_job", OSError(errno.EIO, "Input/output error"))
    site.put("k")
    site.http.s3("DELETE", "/files/k")
    site.servers[0].drives[0].free_bytes = NEARLY_FULL
    site.follow()


@pytest.mark.simulated
def test_free_space_ends_the_error_of_a_compaction_while_a_new_daemon_erases_nothing():
    (site := Site()).start(timings=QUICK_GARBAGE | {"trash_s": 3600})
    site.fail_in("chunk-1", Compaction, "_begin_job", OSError(errno.ENOSPC, "No space left on device"))
    site.put("k")
    site.http.s3("DELETE", "/files/k")
    drive = site.servers[0].drives[0]
    usual, drive.free_bytes = drive.free_bytes, NEARLY_FULL
    site.problem("cannot free the space", "process restart")
    drive.free_bytes = 0
    site.problem("chunk-1 is full", "disk add")
    assert [one["command"] for one in site.status()["findings"] if "cannot free" in one["text"]] == [""]
    drive.free_bytes = usual
    wait(lambda: not site.status()["reasons"], timeout_s=20)


@repairs("garbage", "garbage collection is behind", "disk list")
def test_garbage_waits_for_a_disk(site):
    garbage.BEHIND_S = 5
    start(site, timings=QUICK_GARBAGE)[1].free_bytes = NEARLY_FULL
    site.fail_in("chunk-3", Store, "delete", OSError(errno.EIO, "Input/output error"))
    site.http.s3("DELETE", "/files/k")
    assert "is waiting for chunk-3" in site.problem()["text"]
    assert "chunk-3" in site.follow()
    site.run("process", "restart", "chunk-3")


# ---- replicas


def damage(site, drives):
    for drive in drives:
        replicas_below(drive.folder)[-1].zero()
    site.run("check", "--read", code=8)


@pytest.mark.simulated
def test_the_only_replica_returns_after_a_passing_read_error_on_a_full_drive():
    (site := Site()).start()
    body, drive = site.put("k"), site.servers[0].drives[0]
    inode = drive.inode(str(next(drive.folder.rglob("*.pack"))))
    inode.is_unreadable = True
    site.run("check", "--read", code=8)
    usual, drive.free_bytes, inode.is_unreadable = drive.free_bytes, 0, False
    site.problem("Keep it: a repair may succeed", "check")
    assert site.http.s3("GET", "/files/k").body == body
    drive.free_bytes = usual
    site.wait_ok()
    site.run("check", "--read")


@pytest.mark.simulated
def test_an_idle_disk_with_a_trash_is_soon_shown_as_full():
    (site := Site()).start(drives=4, timings={"horizon_s": 4, "renew_s": 1})
    for number in range(4):
        site.put(number, 2 * MIB)
        site.http.s3("DELETE", f"/files/{number}")
    drive = site.servers[0].drives[3]
    wait(lambda: any(one.is_file() for one in drive.folder.glob("*/trash/**/*")))
    time.sleep(70 - WORLD.now % 60)  # soon after a regular upkeep
    drive.free_bytes = 0
    wait(lambda: "chunk-4 is full" in str(site.status()["reasons"]), timeout_s=8)


@pytest.mark.simulated
def test_a_server_on_filled_drives_is_never_ready_and_keeps_the_date_of_that_finding():
    def dates():
        return {one["seen"] for one in site.status()["findings"] if "the member needs" in one["text"]}

    (site := Site()).start(drives=4)
    with site.stopped():
        programs.line_callbacks.append((said := []).append)
        for drive in site.servers[0].drives:
            drive.free_bytes = 1200 * MIB
    while not any(line.startswith("Trilith ") for line in said):
        assert site.status()["state"] in ("silent", "unavailable")
        time.sleep(0.05)
    assert "Trilith is serving requests, but something is missing:" in said
    assert "Trilith is ready." not in said
    before = dates()
    for drive in site.servers[0].drives:
        drive.free_bytes = 600 * MIB
    time.sleep(3)
    assert dates() == before != set()


@pytest.mark.simulated
def test_a_repair_names_the_full_disk_that_prevents_it():
    (site := Site()).start(drives=3)
    site.put("k", MIB)
    time.sleep(2)
    drive = site.servers[0].drives[2]
    usual, drive.free_bytes = drive.free_bytes, 0
    replicas_below(drive.folder)[-1].zero()
    site.run("check", "--read", "files", code=8)
    assert "the repair cannot store replicas on chunk-3: " in site.run("check", "--repair", code=8)
    time.sleep(70)  # until the steward's repair counts as silent
    found = site.status()["findings"]
    assert [one["command"] for one in found if "too few replicas" in one["text"]] == [""]
    assert any("chunk-3 is full" in one["text"] and "disk add" in one["command"] for one in found)
    drive.free_bytes = usual
    site.wait_ok()
    assert "cannot store" not in site.run("check", "--repair")


@repairs("replicas", "no replica", "check")
def test_an_object_is_lost(site):
    site.start()
    body = site.put("k", MIB)
    damage(site, site.servers[0].drives)
    assert "files/k" in site.follow(code=8)
    site.http.s3("PUT", "/files/k", body)


def without_steward(site, cause):
    """The command must make the replicas itself."""
    site.run("process", "stop", "steward-1")
    cause()
    site.follow()
    site.run("check", "--read")
    site.run("process", "start", "steward-1")


@repairs("replicas", "too few", "check --repair")
def test_a_replica_is_corrupt(site):
    drives = start(site)
    without_steward(site, lambda: damage(site, drives[2:]))


@repairs("replicas", "too few", "disk add")
def test_there_are_fewer_disks_than_copies(site):
    start(site)[2].erase()
    site.problem("is gone", "disk replace")
    site.run("disk", "remove", "chunk-3", "--yes")
    site.follow(NEW_FOLDER=new_folder(site))


@repairs("replicas", "has not scanned them yet", "check --repair")
def test_a_replaced_disk_is_empty(site):
    start(site)[2].erase()
    without_steward(site, lambda: site.follow(finding=site.problem("is gone", "disk replace")))


@repairs("repair", "the repair is making no progress", "process restart")
def test_the_repair_hangs(site):
    report.STALLED_S = 10
    drives = start(site)
    site.fail_in("steward-1", Repair, "_run_tasks")
    drives[2].erase()
    site.follow(finding=site.problem("is gone", "disk replace"))
    site.follow()


@repairs("repair", "did not answer in time", "check")
def test_a_daemon_does_not_say_which_chunks_it_has(site):
    start(site)
    for number in range(8):  # a single chunk may move away from that disk
        site.put(f"more-{number}")
    site.fail_in("chunk-3", Store, "has_chunks", Unavailable("Timeout", "the drive is slow"))
    site.run("disk", "add", new_folder(site))
    assert "chunk-3" in site.follow(code=5)
    site.run("process", "restart", "chunk-3")


def lose_fragments(site):
    drives = start(site)
    site.run("bucket", "add", "coded", "--coded", "2+1")
    site.put("k", 3 * MIB, "coded")
    time.sleep(2)
    drives[2].erase()
    site.problem("is gone", "disk replace")
    site.run("disk", "remove", "chunk-3", "--yes")


@repairs("codings", "too few disks", "disk add")
def test_a_coding_lacks_a_disk(site):
    lose_fragments(site)
    site.follow(NEW_FOLDER=new_folder(site))


@repairs("codings", "would not survive", "disk add")
def test_coded_chunks_are_fragile(site):
    lose_fragments(site)
    site.follow(NEW_FOLDER=new_folder(site))


@repairs("classes", "too few disks for the class", "class set")
def test_a_class_lacks_a_disk(site):
    start(site, drives=7)
    site.run("class", "add", "GLACIER", "--disks", "chunk-4,chunk-5,chunk-6")
    site.run("disk", "set", "chunk-5", "--weight", "0", "--force")
    site.follow(NAMES="chunk-4,chunk-6,chunk-7")


def share_a_drive(site):
    site.run("disk", "add", start(site)[2].folder / "second", "--zone", "other")


@repairs("protection", "chunk-4", "disk set")
def test_a_disk_is_in_a_wrong_zone(site):
    share_a_drive(site)
    site.follow()


@repairs("protection", "on one host or drive", "check")
def test_replicas_share_a_drive(site):
    share_a_drive(site)
    wait(lambda: site.put(time.time()) and site.status()["crowded"])
    assert "disk set chunk-4" in site.follow(code=8)
    site.follow(finding=site.problem("chunk-4", "disk set"))


@repairs("protection", "some buckets have only", "bucket set")
def test_a_bucket_has_one_copy_that_nobody_chose(site):
    site.start(drives=4)
    site.run("bucket", "add", "chosen", "--copies=1")
    site.run("settings", "set", "copies=1", "coded=")
    with site.stopped():
        pass
    assert site.http.s3("PUT", "/forgotten").status == 200
    site.put("large", 2 * MIB, bucket="forgotten")
    site.wait_ok()  # one copy is the default that the owner chose
    site.run("settings", "set", "coded=auto")
    with site.stopped():
        pass
    assert "drives for 3: forgotten. " in site.problem()["text"]
    assert not site.status()["protection"]["survives_drive"]
    wait(lambda: site.run("ls", code=None).returncode == 0)
    site.follow()


# ---- mirrors


@repairs("mirrors", "no current mirror", "disk list")
def test_no_drive_has_free_space_for_the_mirror(site):
    drives = start(site)
    for drive in drives[1:]:
        drive.free_bytes = 0
    # The zeros at the end of the mirror take the first writes.
    assert any(site.http.s3("PUT", f"/files/{number}", bytes(4000)).status != 200 for number in range(100))
    wait(lambda: site.http.s3("PUT", "/files/small", b"x").status == 507)
    assert site.http.s3("DELETE", "/files/k").status == 204
    assert "full" in site.follow()
    for drive in drives:
        drive.free_bytes = TOTAL_BYTES // 2


@pytest.mark.simulated
@pytest.mark.parametrize("layout", [{}, {"drives": 4}, {"hosts": 3, "drives": 2}], ids=["folder", "drives", "hosts"])
def test_all_heals_soon_after_drives_were_full_for_long(layout):
    (site := Site()).start(**layout)
    time.sleep(5)
    drives = site.servers[0].drives
    for drive in drives:
        drive.free_bytes = 0
    for number in range(5):
        site.http.s3("PUT", f"/files/{number}", bytes(4000))
    time.sleep(350)
    assert site.status()["reasons"]
    for drive in drives:
        drive.free_bytes = TOTAL_BYTES // 2
    wait(lambda: site.status()["reasons"], lambda reasons: not reasons, timeout_s=45)


@repairs("mirrors", "is slow or hangs", "disk list")
def test_the_drive_of_the_mirror_hangs(site):
    start(site, drives=2)[1].frozen_until = WORLD.now + 55  # the write continues alone after 30 s
    site.put("small", 10)
    assert "/disk" in site.follow()


@repairs("mirrors", "was rolled back", "recover --from")
def test_the_folders_of_the_members_are_set_back(site):
    site.start(command="up", drives=3)
    site.servers[0].running.wait_for("is ready")
    assert {one["mirror"]["state"] for one in site.status()["members"]} == {"current"}
    members = [*site.folder.glob("meta-?"), *site.folder.parent.glob("*/disk/meta-?")]
    images = {one: one.with_name(f"image-{one.name}") for one in members}
    with site.stopped():
        for member, image in images.items():
            shutil.copytree(member, image)
    site.wait_ok()
    site.put("mirrored")
    time.sleep(3)
    first = min(site.folder.parent.glob("*/disk/mirrors/*.1.*/base"))
    [mirror] = [one for one in find_mirrors(first.parents[2]) if one.base_file == first]
    size, body = mirror.locate_log()[1] + mirror.read_last_record()[1].end, site.put("later")
    time.sleep(3)
    with site.stopped():
        first.write_bytes(first.read_bytes()[:size])  # a follower may not learn of the last commit
        for member, image in images.items():
            shutil.rmtree(member)
            image.rename(member)
    finding = site.problem()
    site.run("down")
    site.follow("--yes", finding=finding)
    assert site.http.s3("GET", "/files/later").body == body


@repairs("mirrors", "no space is freed", "disk list")
def test_the_drive_of_the_mirror_is_missing_at_a_start(site):
    drives = start(site)
    drives[0].free_bytes = NEARLY_FULL
    disk = drives[int(site.status()["members"][0]["mirror"]["disk"][-1]) - 1].folder / "disk"
    with site.stopped():
        away = disk.rename(disk.with_name("away"))
    cause = wait(lambda: site.problem("is gone", "disk replace"), lambda one: "no space is freed" in str(one))
    assert "down" in site.follow(finding=cause | {"command": "trilith disk list"})  # a detail has no command
    away.rename(disk)
    wait(lambda: "no space is freed" not in str(site.status()["findings"]))
    drives[0].free_bytes = TOTAL_BYTES // 2


# ---- after a disaster


def recover(site, lost=(), code=0):
    with site.stopped(starts=False):
        shutil.rmtree(site.folder / "meta-1")
        for drive in lost:
            drive.erase()
    site.run("recover", site.folder, "--yes", code=code)


@repairs("disks", "has been missing since the restore", "disk remove")
def test_a_disk_is_missing_after_a_recovery(site):
    drives = start(site, drives=4)
    recover(site, [drives[2 if site.status()["members"][0]["mirror"]["disk"] == "chunk-4" else 3]], code=8)
    site.follow("--yes")


@repairs("pause", "none is freed while the cluster is paused", "resume")
def test_a_recovered_cluster_runs_out_of_space(site):
    drives = start(site)
    recover(site)
    drives[2].free_bytes = NEARLY_FULL
    site.follow("--yes")


@repairs("replicas", "the restore from a backup has not finished", "backup restore")
def test_a_restore_is_interrupted(site):
    site.start()
    body, saved, server = site.put("k", MIB), new_folder(site), site.servers[0]
    site.run("backup", "add", saved)
    key = site.file("key", (site.folder / "cluster.key").read_text())
    with site.stopped(starts=False):
        server.drives[0].erase()
    restore = server.type("backup", "restore", saved, site.folder, "--cluster-key-file", key, *OPEN)
    replace_put(pytest.MonkeyPatch(), ChunkClient, ChunkClient.put)
    site.fail_in("backup", ChunkClient, "put")
    site.problem()
    restore.kill()
    site.follow()
    assert site.http.s3("GET", "/files/k").body == body


@pytest.mark.simulated
def test_no_repair_is_advised_while_the_steward_makes_it():
    replicas_below(start(site := Site())[2].folder)[-1].zero()
    checking, commands = site.servers[0].begin("check", "--read"), set()
    for _ in range(200):
        commands |= {one["command"] for one in site.status()["findings"] if "too few replicas" in one["text"]}
        time.sleep(0.05)
    checking.finish(8)
    assert commands == {""}
    site.wait_ok()


@pytest.mark.simulated
def test_a_server_finds_no_fault_with_a_replacement_that_its_owner_runs():
    (site := Site()).start(drives=4)
    site.wait_ok()
    prepare = MemberReplacement._create_successor_files
    # The server notices the lost folder.
    MemberReplacement._create_successor_files = lambda *given: time.sleep(20) or prepare(*given)
    site.run("member", "replace", "meta-3", "--yes")
    assert "could not rebuild" not in site.run("status", code=None)
    site.wait_ok()
