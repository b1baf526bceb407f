"""The problems of backups, and the faults from which a schedule finds its own way out."""

import errno
import shutil
import time
from functools import partial

import pytest

from api.host.backup import locks
from api.host.backup.stores import FolderStore
from api.operator.status import backups
from api.steward import backups as steward
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.sim.machine.programs import boot
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError, Unavailable
from cluster.host_files import BACKUP_FOLDER
from cluster.limits import MIB
from tests.api.chunk_daemons import replace_put
from tests.api.host.backup.site import flip
from tests.driver import Site, wait
from tests.remedies.cases import repairs
from tests.replicas import replicas_below


def back_up(site, *options, server=None):
    folder = site.new_drive("saved", server).folder / "b"
    site.run("backup", "add", folder, *options, server=server)
    return folder


def lose_all_chunks(site):
    with site.stopped():
        for replica in replicas_below(site.folder):
            replica.unlink()
    wait(lambda: site.status().get("state") in ("ok", "degraded"))
    wait(lambda: site.status()["chunkds"][0]["state"] == "ok")
    return site.run("check", code=8)


def block_removals(site, folder):
    """Another machine reads the backup while a run ends. Returns its lock."""
    locks.ACQUIRE_TIMEOUT_S = 1
    FolderStore(folder / BACKUP_FOLDER).write(name := "locks/shared-0-1-1-0", [b"held"])
    site.run("backup", "add", folder, "--keep=1", code=8)
    return folder / BACKUP_FOLDER / name


@repairs("backups", "has failed", "backup add")
def test_the_backup_on_another_host_is_damaged(site):
    site.start(hosts=3)
    site.put("k")
    folder = back_up(site, server=(last := site.servers[2]))
    flip(next(folder.glob("*/packs/*/*")))
    for _ in range(2):
        site.run("backup", "verify", folder, "--read", code=8, server=last)
    assert site.problem()["host"] == last.host.address
    assert "2 times" not in str(site.status()["reasons"])  # each additional failure would postpone a scheduled run
    assert "repaired 1 damaged file" in site.follow()
    site.run("backup", "verify", folder, "--read", server=last)


@repairs("backups", "has failed", "backup add")
def test_verify_finds_the_backup_gone(site):
    site.start()
    for file in (folder := back_up(site)).glob("*/runs/*"):
        file.unlink()
    site.run("backup", "verify", folder, code=3)
    site.problem()
    site.follow()


@repairs("backups", "the scheduled backup to", "backup add")
def test_no_host_starts_a_scheduled_backup(site):
    backups.LATE_S, steward.POLL_S = 1, 3600
    site.start()
    back_up(site, "--every=30s")
    site.follow()


@repairs("backups", "its date is in the future", "backup add")
def test_no_host_replaces_a_backup_that_a_wrong_clock_has_dated(site):
    steward.POLL_S = 3600
    site.start()
    site.servers[0].host.offset_s = 86_400
    back_up(site, "--every=1d")
    site.servers[0].host.offset_s = 0
    site.problem()
    assert site.status()["backups"][0]["age_s"] is None
    site.follow()


@repairs("backups", "lacks its key", "backup password")
def test_a_schedule_has_no_password(site):
    site.start()
    folder = back_up(site, "--every=30s", "--keep=1")
    site.run("key", "rotate-root")
    site.problem()
    runs = {*folder.glob("*/runs/*")}
    wait(lambda: {*folder.glob("*/runs/*")} - runs)
    site.follow("--password-file", site.file("password", *BACKUP_PASSWORD_ENV.values()))
    site.run("backup", "verify", folder, env=BACKUP_PASSWORD_ENV)


@repairs("backups", "did not finish", "backup add")
def test_old_runs_were_not_removed(site):
    site.start()
    block_removals(site, folder := back_up(site, "--every=1d", "--keep=1")).unlink()
    site.follow()
    assert len([*folder.glob("*/runs/*")]) == 1


@repairs("backups", "that could not be read from any disk", "backup add")
def test_a_disk_was_down_during_a_backup(site):
    site.start()
    folder = back_up(site, "--every=1d")
    site.put("k")
    site.run("process", "stop", "chunk-1", "--force")
    site.run("backup", "add", folder, code=8)
    site.run("process", "start", "chunk-1")
    site.follow()


@repairs("replicas", "The backup in", "backup check")
def test_a_lost_object_is_in_a_backup(site):
    site.start()
    body, folder = site.put("k", MIB), back_up(site)
    assert f"the backup in {folder} has 1 of 1 lost chunk" in lose_all_chunks(site)
    site.follow()
    assert site.http.s3("GET", "/files/k").body == body


@pytest.mark.simulated
def test_a_backup_from_after_the_loss_is_not_the_remedy():
    (site := Site()).start()
    body, _ = site.put("k", MIB), back_up(site)
    lose_all_chunks(site)
    site.run("backup", "add", site.new_drive("later").folder / "b", code=8)
    site.follow(finding=site.problem("The backup in", "backup check"))
    assert site.http.s3("GET", "/files/k").body == body


@pytest.mark.simulated
def test_a_schedule_repeats_a_removal_without_an_additional_run():
    steward.MAINTENANCE_RETRY_S = 10
    (site := Site()).start()
    lock = block_removals(site, folder := back_up(site, "--every=1d", "--keep=1"))
    newest = max(folder.glob("*/runs/*"), key=lambda file: file.stat().st_mtime_ns)
    site.problem("did not finish", "backup add")
    lock.unlink()
    site.wait_ok()
    assert [*folder.glob("*/runs/*")] == [newest]


@pytest.mark.simulated
def test_a_schedule_frees_space_on_a_full_destination():
    def write_if_free_space(store, name, pieces, write=FolderStore.write):
        if name.startswith("states/") and len([*store.files("runs")]) == 2:
            raise OSError(errno.ENOSPC, "No space left on device", str(folder / BACKUP_FOLDER))
        write(store, name, pieces)

    (site := Site()).start()
    folder = back_up(site, "--every=15s", "--keep=2")
    FolderStore.write = write_if_free_space
    site.problem("No space left", "backup add")
    site.wait_ok()


@pytest.mark.simulated
def test_a_backup_grows_older_while_the_metadata_is_read_only():
    (site := Site()).start()
    back_up(site)
    site.servers[0].drives[0].failing_syncs = 10**9
    site.http.s3("PUT", "/files/refused", b"x")
    wait(site.status, lambda found: "only reads work" in str(found))
    time.sleep(100)
    assert wait(site.status, lambda found: found.get("backups"))["backups"][0]["age_s"] >= 100


def lose_server(site, drives, *commands):
    """Only the first run of a schedule and the key are left. Returns an object, the backup and the command."""
    site.start(drives=drives)
    for command in commands:
        site.run(*command)
    body, folder, server = site.put("k", MIB), back_up(site, "--every=1d"), site.servers[0]
    key, volumes = site.file("key", (site.folder / "cluster.key").read_text()), [one.folder for one in server.drives]
    restore = "backup", "restore", folder, "--server", *volumes, "--cluster-key-file", key
    with site.stopped(starts=False):
        for drive in server.drives:
            assert (
                drives == 1
                or drive is server.drives[0]
                or "already contains data of a cluster" in site.run(*restore, code=1)
            )
            drive.erase()
    return body, folder, restore


@repairs("codings", "waiting to be rewritten", "resume")
def test_a_coded_server_is_restored_onto_one_drive(site):
    _, folder, (*_, key) = lose_server(site, 4)
    server = site.servers[0]
    del server.drives[1:], server.command[2:5]
    site.run("backup", "restore", folder, "--server", server.drives[0].folder, "--cluster-key-file", key)
    site.launch(server)
    shown = wait(lambda: str(site.status().get("findings")), lambda found: "waiting to be rewritten" in found)
    assert "disk add" not in shown
    assert "bucket add" not in server.running.said
    site.follow("--yes")


def check_server(site, body, drives):
    site.wait_ok()
    assert site.http.s3("GET", "/files/k").body == body
    nodes = [sorted(one.name for one in drive.folder.glob("[cm]*-?")) for drive in site.servers[0].drives]
    assert nodes == [[f"chunk-{n}", f"meta-{n}"][: 1 + (n <= 3)] for n in range(1, drives + 1)]
    assert all((drive.folder / "cluster.key").exists() for drive in site.servers[0].drives)


@pytest.mark.simulated
@pytest.mark.parametrize("drives", [1, 4])
def test_a_server_starts_on_restored_folders_and_its_schedule_goes_on(drives):
    body, folder, restore = lose_server(site := Site(), drives)
    said = site.run(*restore)
    assert f"trilith server {' '.join(map(str, restore[4:-2]))}\n" in said
    assert not site.servers[0].processes()
    site.launch(site.servers[0])
    check_server(site, body, drives)
    site.run("resume", "--yes")
    wait(lambda: len([*folder.glob("*/runs/*")]) == 2)
    site.wait_ok()


@pytest.mark.simulated
@pytest.mark.parametrize("drives", [1, 4])
def test_a_server_goes_back_to_a_backup_of_its_metadata(drives):
    (site := Site()).start(drives=drives)
    body, file = site.put("k", MIB), site.new_drive("saved").folder / "metadata"
    site.run("backup", "add", file, "--metadata-only")
    site.http.s3("DELETE", "/files/k")
    site.put("later")
    restore = "backup", "restore", file, "--server", *(one.folder for one in site.servers[0].drives)
    assert "stop it first" in site.run(*restore, "--yes", code=1)
    assert "no data of a server" in site.run(*restore[:4], site.new_drive("empty").folder, "--yes", code=1)
    with site.stopped(starts=False):
        assert "NotConfirmed" in site.run(*restore, code=1)
        said = site.run(*restore, "--yes")
        assert ("trilith server " in said, "chosen" in said, "--from chooses" in said) == (True, True, False)
        site.run("resume", "--yes")
        site.run("down")
    site.launch(site.servers[0])
    check_server(site, body, drives)
    assert site.http.s3("GET", "/files/later").status == 404


@repairs("replicas", "the restore from a backup has not finished", "backup restore")
def test_a_server_is_started_on_an_unfinished_restore(site):
    async def refuse(*_given, **_named):
        raise Unavailable("DiskFailed", "it has failed")

    body, _, restore = lose_server(site, 4)
    with pytest.MonkeyPatch.context() as patch:
        replace_put(patch, ChunkClient, refuse)
        assert f"--server {restore[4]} " in site.run(*restore, code=5)
    site.launch(site.servers[0])
    site.follow()
    check_server(site, body, 4)


@pytest.mark.simulated
@pytest.mark.parametrize(
    ("drives", "option", "default"),
    [(4, "--server", "erasure coding 2+2"), (2, "--disk", "2 copies"), (4, "--disk", "erasure coding 2+2")],
)
def test_a_server_that_is_restored_onto_more_drives_survives_the_loss_of_one(drives, option, default):
    body, _, restore = lose_server(site := Site(), 1)
    server = site.servers[0]
    server.drives += [site.new_drive(name) for name in "xyz"[: drives - 1]]
    folders = [drive.folder for drive in server.drives]
    if option == "--disk":
        folders = [site.folder, *(f"--disk={folder}/objects" for folder in folders), "--port=9000"]
    said = site.run(*restore[:3], *["--server"] * (option == "--server"), *folders, *restore[5:])
    assert f"the buckets get {default}" in said
    if option == "--server":
        server.command[1:2] = folders
        site.launch(server)
    assert "backup: none since the restore, in " in wait(
        lambda: site.run("status", code=None), lambda text: "backup" in text
    )
    site.run("resume", "--yes")
    site.wait_ok()
    wait(lambda: all(replicas_below(drive.folder) for drive in server.drives))
    site.wait_ok()
    for replica in replicas_below(server.drives[0].folder):
        replica.unlink()
    assert site.http.s3("GET", "/files/k").body == body


@pytest.mark.simulated
@pytest.mark.parametrize("coded", ["default", "bucket"])
def test_the_trial_of_a_coded_backup_gets_the_disks_that_it_needs(coded):
    only_one_bucket = ("settings", "set", "coded=2+1"), ("bucket", "add", "wide", "--coded", "2+2")
    body, saved, restore = lose_server(site := Site(), 4, *only_one_bucket * (coded == "bucket"))
    assert "fewer disks" not in site.run("backup", "restore", saved, site.folder, *restore[-2:], "--port=9000")
    assert len([*site.folder.glob("chunk-?")]) == 4
    assert site.http.s3("GET", "/files/k").body == body


@pytest.mark.simulated
@pytest.mark.parametrize("in_removal", [False, True])
def test_a_power_cut_leaves_no_lock_that_blocks_the_next_command(in_removal):
    (site := Site()).start()
    site.put("k")
    folder, server, require = back_up(site), site.servers[0], locks.Lock.require_still_held
    locks.Lock.require_still_held = lambda lock: time.sleep(1000 * (lock._exclusive == in_removal))
    server.type("backup", "add", folder, "--keep=1", "--dir", site.folder)
    time.sleep(5)
    server.cut_power()
    assert len([*folder.glob("*/locks/*")]) == 1
    locks.Lock.require_still_held = require
    boot(server.host)
    site.launch(server)
    wait(lambda: site.status().get("state") in ("ok", "degraded"))
    site.run("backup", "verify", folder, "--read")
    site.run("backup", "add", folder, "--keep=1")
    assert not [*folder.glob("*/locks/*")]


@pytest.mark.simulated
def test_a_backup_from_before_the_write_is_not_the_remedy():
    (site := Site()).start()
    back_up(site)
    site.put("k", MIB)
    lose_all_chunks(site)
    site.problem("Upload it again, or delete it. The backups are older", "check")
    site.http.s3("DELETE", "/files/k")
    body, later = site.put("later", MIB), site.new_drive("later").folder / "b"
    site.put("unsaved", MIB + 9000)
    max(replicas_below(site.folder), key=lambda one: one.locate().length).zero()
    site.run("backup", "add", later, code=8)
    site.http.s3("DELETE", "/files/unsaved")
    lose_all_chunks(site)
    site.follow(finding=site.problem(f"The backup in {later}", "backup check"), code=(0, 8))
    assert site.http.s3("GET", "/files/later").body == body


@pytest.mark.simulated
def test_a_changed_root_password_restores_an_earlier_run_without_another_run():
    (site := Site()).start()
    site.run("bucket", "set", "files", "--encrypt")
    body, folder, server = site.put("k", MIB), back_up(site, "--every=1d"), site.servers[0]
    site.run("cluster-key", "rotate")
    with site.stopped():
        site.key = site.key[0], "changed in the compose file"
    password = {"TRILITH_BACKUP_PASSWORD": site.key[1]}
    wait(lambda: site.run("backup", "verify", folder, env=password, code=(0, 8)).returncode == 0)
    assert len([*folder.glob("*/runs/*")]) == 1
    with site.stopped():
        server.drives[0].erase()
        site.run("backup", "restore", folder, "--server", site.folder, env=site.root_variables("server"))
    wait(lambda: site.http.s3("GET", "/files/k").body == body, retried=(OSError, TrilithError))


@pytest.mark.simulated
def test_a_password_that_is_set_on_one_host_protects_the_backup_of_another():
    (site := Site()).start(hosts=3)
    folder = back_up(site, server=(last := site.servers[2]))
    site.run("backup", "password", env=BACKUP_PASSWORD_ENV, code=(0, 8))
    verify = partial(site.run, "backup", "verify", folder, env=BACKUP_PASSWORD_ENV, server=last, code=(0, 8))
    wait(lambda: verify().returncode == 0)
    site.wait_ok()


@pytest.mark.simulated
def test_an_earlier_image_of_a_server_leaves_the_later_runs_alone():
    (site := Site()).start()
    folder, image = back_up(site, "--every=60s", "--keep=1"), site.new_drive("image").folder / "copy"
    with site.stopped():
        shutil.copytree(site.folder, image, ignore=shutil.ignore_patterns("run"))
    site.wait_ok()
    site.put("newer")
    site.run("backup", "add", folder)
    with site.stopped():
        runs = {*folder.glob("*/runs/*")}
        shutil.copytree(image, site.folder, dirs_exist_ok=True)  # the files keep their inodes, as in a clone
    wait(lambda: "--take-over" in str(site.status().get("reasons")))
    assert {*folder.glob("*/runs/*")} == runs
    site.run("backup", "add", folder, "--take-over", "--keep=1")
    site.wait_ok()
    assert "newer" in site.run("backup", "ls", folder, "files", "--run", max(runs).name)


@pytest.mark.simulated
def test_a_cluster_from_a_run_with_a_replaced_password_gets_the_new_password():
    (site := Site()).start()
    folder = back_up(site, "--password-file", site.file("old", "replaced and forgotten"))
    site.run("backup", "password", env=BACKUP_PASSWORD_ENV)
    with site.stopped():
        site.servers[0].drives[0].erase()
        site.run("backup", "restore", folder, "--server", site.folder, env=BACKUP_PASSWORD_ENV)
    site.wait_ok()
    site.run("backup", "add", later := site.new_drive("later").folder / "b")
    site.run("backup", "verify", later, env=BACKUP_PASSWORD_ENV)


@pytest.mark.simulated
@pytest.mark.parametrize("command", ["server", "up"])
def test_a_given_root_password_opens_a_backup_even_if_it_looks_generated(command):
    (site := Site(key=("owner", "Zq" * 20))).start(command=command)
    site.run("backup", "verify", back_up(site), env={"TRILITH_BACKUP_PASSWORD": site.key[1]})
    site.wait_ok()
