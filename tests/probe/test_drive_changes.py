"""Each change of a server's drives names what it waits for, and can be cancelled."""

import json
import shlex
import time
from pathlib import Path

import pytest

from api.host.admin import reshape
from api.host.folders import unmounted
from api.steward.repair.repair import Repair
from chaos.sim.machine.drives import Drive
from chaos.sim.machine.files import mount
from cluster.errors import Unavailable
from cluster.limits import MIB
from cluster.local.change_waits import ChangeWait
from tests.driver import Site, wait
from tests.driver.drives import assert_has, leave_upload, restart_with, schemes
from tests.driver.site import hang

pytestmark = [pytest.mark.probe, pytest.mark.simulated]


def start(drives):
    (site := Site()).start(drives=drives)
    return site, {"large": site.put("large", 2 * MIB), "small": site.put("small")}


def folders(site):
    return [drive.folder for drive in site.servers[0].drives]


def node_counts(site):
    return [len(site.status()[kind]) for kind in ("members", "chunkds")]


def change(site, text, waits_for=""):
    """Wait until the status reports a change that can be cancelled, and return that finding."""

    def matching(findings):
        changes = (one for one in findings if text in one["text"] and one["cancel_command"])
        return next((one for one in changes if waits_for in " ".join(one["waits_for"])), None)

    return matching(wait(lambda: site.status().get("findings", ()), matching, pause_s=0.5))


def cancel(site, finding, **options):
    return site.run(*shlex.split(finding["cancel_command"])[1:], **options)


def key_files(folder):
    return [one.name for one in folder.iterdir() if one.name.startswith(("cluster.", "credentials.", "recipient."))]


@pytest.mark.parametrize("position", [0, 3])
def test_a_removed_drive_has_no_keys(position):
    site, objects = start(4)
    server = site.servers[0]
    leaving = server.drives[position]
    (leaving.folder / "cluster.key.damaged").write_bytes((leaving.folder / "cluster.key").read_bytes())
    assert "The server's keys are deleted" in site.run("disk", "remove", leaving.folder, "--yes")
    assert not key_files(leaving.folder)
    site.wait_ok()
    server.drives.append(server.drives.pop(position))
    restart_with(site, server.drives)
    site.wait_ok()
    assert not key_files(leaving.folder)
    assert_has(site, objects)


def test_new_mount_points_are_used_only_once_their_drives_are_mounted():
    site, objects = start(1)
    server, parent = site.servers[0], Path("mnt").absolute()
    for name in "bcd":
        (parent / name).mkdir(parents=True)
    with site.stopped():
        server.command[2:2] = points = sorted(parent.iterdir())
    wait(lambda: str(site.status()["reasons"]).count("looks like a mount point without its drive") == 3)
    assert f"disk add {points[0]} --dir {server.folder}`" in site.run("server", server.folder, *points, "--plan")
    time.sleep(20)
    assert not [*parent.glob("*/*")]
    with site.stopped():
        for point in points:
            point.rmdir()
            mount(Drive(point, Path("attic", point.name).absolute(), server.host, 3e-4))
    site.wait_ok()
    assert node_counts(site) == [3, 4]
    assert_has(site, objects)


def test_a_new_server_does_not_start_on_a_mount_point_without_its_drive():
    server = (site := Site()).hosts(1)[0]
    (bare := server.folder.with_name("bare")).mkdir()
    for inner in ("", "data"):
        said = site.run("server", server.folder / inner, bare / inner, code=1)
        assert f"a drive is mounted at {server.folder}, but none at {bare}" in said
        absent = bare.with_name("absent")
        assert f"but none at {absent}" in site.run("server", server.folder / inner, absent / inner, "--plan", code=1)
    assert site.run("server", "--plan", server.folder, bare / "data")
    assert site.run("server", "--plan", server.folder, absent / "data")
    unmounted.FSTAB = site.file("fstab", f"# drives\nLABEL=a {server.folder} ext4\nLABEL=b {bare}\\0402 ext4 nofail\n")
    assert f"lists a drive for {bare} 2, but it is not" in site.run("server", f"{bare} 2/data", code=1)
    assert site.run("server", "--plan", server.folder)
    assert not [*bare.iterdir(), *server.folder.glob("**/cluster.toml")]


def test_a_working_drive_is_not_removed_in_place_of_the_lost_one():
    site, objects = start(4)
    *_, wrong, lost = folders(site)
    restart_with(site, site.servers[0].drives[:3])
    site.problem("none of the given folders", "disk remove")
    assert f"{wrong} works, but {lost} does not" in site.run("disk", "remove", wrong, "--yes", code=1)
    assert "3 drives remain" in site.run("disk", "remove", lost)
    site.wait_ok()
    assert_has(site, objects)


def test_two_lost_drives_are_removed_together():
    site, objects = start(5)
    lost = folders(site)[3:]
    leave_upload(site)
    restart_with(site, site.servers[0].drives[:3])
    site.problem("none of the given folders", "disk remove")
    first = site.servers[0].begin("disk", "remove", lost[0])
    first.wait_for("does not work either(.|\n)*the server is taking out")
    site.run("disk", "remove", lost[1])
    first.finish()
    site.run(
        "uploads",
        "remove",
        "files",
        "film",
        json.loads(site.run("uploads", "list", "files", "--json"))["uploads"][0]["upload_id"],
    )
    site.wait_ok()
    assert (node_counts(site), schemes(site, "files")) == ([3, 3], [3])
    assert_has(site, objects)


@pytest.mark.parametrize(("drives", "scheme"), [(4, "2+2"), (3, 3)])
def test_a_cancelled_removal_restores_the_members_and_the_schemes(drives, scheme):
    site, objects = start(drives)
    usual, Repair._run_tasks = Repair._run_tasks, hang
    leave_upload(site)
    folder = folders(site)[1]
    assert "is not being removed" in site.run("disk", "remove", folder, "--cancel", code=1)
    removal = site.servers[0].begin("disk", "remove", folder, "--yes")
    wait(lambda: schemes(site, "files") == [drives - 1], retried=AssertionError)
    finding = change(site, "is taking out")
    Repair._run_tasks = usual
    assert "stays in the server" in cancel(site, finding)
    assert "the removal was cancelled" in removal.finish(1)
    site.run("process", "restart", "steward-1")
    site.wait_ok()
    site.run("bucket", "add", "later")
    assert (node_counts(site), schemes(site, "files", "later")) == ([3, drives], [scheme, scheme])
    assert not (folder / "meta-2").exists()
    with site.stopped():
        site.servers[0].drives[0].erase()
    site.wait_ok()
    assert_has(site, objects)


def test_another_drive_is_removed_while_the_server_returns_from_a_cancelled_removal():
    site, objects = start(4)
    usual, reshape._advance_conversion_and_drain = reshape._advance_conversion_and_drain, lambda *_: ChangeWait("test")
    wrong = site.servers[0].begin("disk", "remove", folders(site)[2])
    cancel(site, change(site, "is taking out", "test"))
    wrong.finish(1)
    right = site.servers[0].begin("disk", "remove", folders(site)[3])
    change(site, f"is taking out {folders(site)[3]}")
    reshape._advance_conversion_and_drain = usual
    right.finish()
    site.wait_ok()
    assert (node_counts(site), schemes(site, "files")) == ([3, 3], [3])
    assert_has(site, objects)


@pytest.mark.parametrize("kind", ["add", "remove", "replace"])
def test_the_operator_api_cancels_only_the_change_that_it_names(kind):
    def request(name, **more):
        return site.operator("POST", "/disks/cancel", {"change": name, **more})

    site, objects = start(4)
    usual, reshape._advance_conversion_and_drain = reshape._advance_conversion_and_drain, lambda *_: ChangeWait("test")
    if kind == "add":
        restart_with(site, [*site.servers[0].drives, site.new_drive("e")])
    elif kind == "remove":
        site.servers[0].begin("disk", "remove", folders(site)[3])
    else:
        Repair._run_tasks = hang
        with site.stopped():
            site.servers[0].drives[3].erase()
    name = change(site, "", "the data to be rebuilt" if kind == "replace" else "test")["change"]
    for other in ("", "layout", f"remove {folders(site)[2]}"):
        assert ((refusal := request(other)).status, refusal.json["code"]) == (409, "CannotCancel")
    assert " would " in request(name, plan=True).json["lines"][-1]
    assert request(name).json == {"change": name}
    reshape._advance_conversion_and_drain = usual
    if kind == "replace":
        wait(lambda: "was cancelled" in str(site.status()["reasons"]))
    else:
        site.wait_ok()
        assert (node_counts(site), schemes(site, "files")) == ([3, 4], ["2+2"])
    assert_has(site, objects)


def test_a_removal_names_the_full_drive_that_it_waits_for():
    site, objects = start(5)
    usual, reshape._adjust_member_count = reshape._adjust_member_count, lambda *given: time.sleep(10) or usual(*given)
    removal = site.servers[0].begin("disk", "remove", folders(site)[4])
    change(site, "is taking out")
    (drive := site.servers[0].drives[3]).free_bytes = 0
    removal.wait_for(f"waiting for the disk {drive.folder}.*, which is full")
    drive.free_bytes = drive.total_bytes // 2
    removal.finish()
    assert_has(site, objects)


@pytest.mark.parametrize("step", ["add_server_folder", "_register_pending_disks", "_advance_conversion_and_drain"])
def test_a_growth_that_cannot_continue_is_cancelled(step):
    site, objects = start(1)
    usual = getattr(reshape, step)

    def fail_until_cancelled(config, *given):
        if not reshape.read_layout(config).is_reverting:
            raise Unavailable("NotStarted", "the drive is faulty")
        return usual(config, *given)

    setattr(reshape, step, fail_until_cancelled)
    assert "is not adding drives" in site.run("disk", "add", "--cancel", code=1)
    restart_with(site, site.servers[0].drives + [site.new_drive(name) for name in "bcd"])
    finding = change(site, "is growing to 4 drives, but cannot continue yet: the drive is faulty")
    objects["later"] = site.put("later", 2 * MIB)
    assert "the growth is cancelled" in cancel(site, finding)
    for drives in (site.servers[0].drives, site.servers[0].drives[:1]):
        restart_with(site, drives)
        site.wait_ok()
        assert (node_counts(site), schemes(site, "files")) == ([1, 1], [1])
        assert_has(site, objects)


def test_a_growth_is_announced_once():
    site, _ = start(1)
    restart_with(site, site.servers[0].drives + [site.new_drive(name) for name in "bcd"])
    wait(lambda: node_counts(site) == [3, 4])
    site.wait_ok()
    assert site.servers[0].running.said.count("is growing to 4 drives") == 1


def test_a_growth_keeps_its_start_time_and_warns_from_its_first_status():
    site, _ = start(1)
    restart_with(site, site.servers[0].drives + [site.new_drive(name) for name in "bcd"])
    seen = []

    def read():
        found = site.status()
        seen.extend(one for one in found.get("findings", ()) if "is growing" in one["text"])
        return found

    wait(read, lambda found: len(found.get("chunkds", ())) == 3, pause_s=0.2)
    restart_with(site, site.servers[0].drives)
    wait(read, lambda found: found["state"] == "ok", pause_s=0.2)
    assert len({one["since"] for one in seen} | {None}) == 2
    assert all(one["since"] and "The loss of a" in one["text"] for one in seen)
    assert "cannot be tolerated yet" in seen[0]["text"]
    assert "the new metadata member in" in str(seen)


@pytest.mark.parametrize("then", ["another drive", "the old drive", "the same drive"])
def test_a_cancelled_replacement_releases_the_drive(then):
    site, objects = start(4)
    usual, Repair._run_tasks = Repair._run_tasks, hang
    drive = site.servers[0].drives[1]
    assert "is not rebuilding" in site.run("disk", "replace", drive.folder, "--cancel", code=1)
    with site.stopped():
        old = drive.copy_contents()
        drive.erase()
    since = change(site, "is rebuilding the data on")["since"]
    change(site, "is rebuilding the data on", "the data to be rebuilt")
    restart_with(site, site.servers[0].drives)
    assert (finding := change(site, "is rebuilding the data on", "the data to be rebuilt"))["since"] == since
    assert "in its place. The server's keys are deleted" in cancel(site, finding)
    assert not key_files(drive.folder)
    Repair._run_tasks = usual
    restart_with(site, site.servers[0].drives)
    wait(lambda: "was cancelled. Clients are served" in str(site.status()["reasons"]))
    wait(lambda: not {"chunk-2", "meta-2"} & site.servers[0].pids().keys())
    assert_has(site, objects)
    if then == "the same drive":
        (drive.folder / "cancelled").unlink()
    else:
        drive.erase() if then == "another drive" else drive.swap_contents(old)
    site.wait_ok()
    assert node_counts(site) == [3, 4]
    assert_has(site, objects)


@pytest.mark.parametrize(("drives", "copies"), [(3, None), (3, 2), (4, None)])
def test_a_removal_moves_the_versions_of_snapshots_and_shared_parts(drives, copies):
    site, objects = start(drives)
    if copies:  # the removal does not change this bucket, whose parts get a third replica for the other bucket
        site.run("bucket", "set", "files", f"--copies={copies}")
    upload, etag = leave_upload(site)
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    assert site.http.s3("POST", f"/files/film?uploadId={upload}", parts.encode()).status == 200
    site.run("bucket", "add", "copies")
    assert site.http.s3("PUT", "/copies/film", headers={"x-amz-copy-source": "/files/film"}).status == 200
    site.run("bucket", "add", "past")
    site.put("old", 2 * MIB, "past")
    site.run("bucket", "snapshot", "past", "before")
    site.http.s3("DELETE", "/past/old")
    objects["film"] = site.http.s3("GET", "/files/film").body
    wait(lambda: site.run("stat", "--chunks", "files/film", code=(0, 8)).count("intact") > 3)
    site.run("disk", "remove", folders(site)[1], "--yes")
    site.wait_ok()
    assert_has(site, objects)
    assert site.http.s3("GET", "/copies/film").body == objects["film"]
