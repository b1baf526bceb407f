"""`trilith server` gains drives by its command line, and loses them by one command."""

import shutil

import pytest

from api.host.folders import folder as host_folder
from cluster.limits import MIB
from tests.driver import Site, wait
from tests.driver.drives import assert_has, restart_with, schemes
from tests.long_timeouts import use_long_timeouts
from tests.minio_volumes import volumes as of_minio
from tests.probe.servers import Server
from tests.stored import volumes

pytestmark = pytest.mark.probe


def grow(site, count, *options):
    drives = site.servers[0].drives
    restart_with(site, drives + [site.new_drive(f"new-{number}") for number in range(len(drives), count)], *options)
    site.wait_ok()


def advice(site):
    return " ".join(one["command"] for one in site.status()["findings"] if one["severity"] == "advice")


@pytest.mark.simulated
def test_one_folder_grows_to_four_and_to_six_but_for_the_buckets_whose_owner_has_chosen():
    (site := Site()).start()
    objects = {"large": site.put("large", 2 * MIB), "small": site.put("small")}
    site.run("bucket", "add", "scratch", "--copies", "1")
    grow(site, 4)
    site.run("bucket", "add", "later")
    assert schemes(site, "files", "scratch", "later") == ["2+2", 1, "2+2"]
    assert (len(site.status()["members"]), "disk layout" in advice(site)) == (3, False)
    grow(site, 6)
    site.run("bucket", "add", "last")
    assert schemes(site, "files", "last") == ["2+2", "4+2"]
    assert "disk layout --improve" in advice(site)
    with site.stopped():
        site.servers[0].drives[0].erase()
    site.wait_ok()
    assert_has(site, objects)


@pytest.mark.simulated
def test_copies_on_the_command_line_stay_and_the_members_rise():
    (site := Site()).start("--copies=1")
    grow(site, 3)
    site.run("bucket", "add", "later")
    assert (schemes(site, "files", "later"), len(site.status()["members"])) == ([1, 1], 3)


@pytest.mark.simulated
def test_four_drives_are_taken_out_down_to_one_and_one_returns():
    (site := Site()).start(drives=4)
    objects, drives = {"large": site.put("large", 2 * MIB), "small": site.put("small")}, site.servers[0].drives
    site.run("bucket", "add", "wide", "--coded", "2+2")
    assert "the bucket wide is set to need 4 drives" in site.run("disk", "remove", drives[0].folder, code=1)
    site.run("bucket", "remove", "wide")
    assert "1 bucket changes to 3 copies" in site.run("disk", "remove", drives[0].folder, "--plan")
    for left in (3, 2, 1):
        said = site.run("disk", "remove", drives[3 - left].folder, "--yes", "--dir", drives[3].folder)
        assert f"the server is taking out {drives[3 - left].folder}" in said
        site.wait_ok()
        assert (schemes(site, "files"), len(site.status()["members"])) == ([left], 3 if left == 3 else 1)
        assert_has(site, objects)
        restart_with(site, drives[::-1][: left + (left == 3)])  # the first one stays on the command line for once
        site.wait_ok()
        assert len(site.status()["chunkds"]) == left
    drives[0].erase()
    restart_with(site, [drives[3], drives[0]])
    site.wait_ok()
    assert schemes(site, "files") == [2]
    assert_has(site, objects)


@pytest.mark.simulated
def test_the_command_of_the_status_takes_out_a_drive_that_is_lost():
    (site := Site()).start(drives=4)
    objects = {"large": site.put("large", 2 * MIB), "small": site.put("small")}
    restart_with(site, site.servers[0].drives[1:])
    wait(lambda: site.status()["reasons"], lambda found: len(found) == 1 and "no data is at risk" in found[0])
    site.follow(finding=site.problem("none of the given folders", "disk remove"))
    # The stripe from before the rewrite lacks a fragment until garbage collection has released it and a scan has run.
    wait(lambda: site.status()["reasons"], lambda reasons: not reasons, timeout_s=240)
    assert [len(site.status()[kind]) for kind in ("members", "chunkds")] == [3, 3]
    assert_has(site, objects)


@pytest.mark.simulated
def test_a_folder_with_other_files_is_refused_and_a_mount_point_without_its_drive_is_not_used():
    (site := Site()).start()
    server = site.servers[0]
    (bare := server.folder.with_name("bare")).mkdir()
    with site.stopped():
        (bare / "photo.jpg").touch()
        assert "a new folder must be empty" in site.run("server", server.folder, bare, code=1)
        (bare / "photo.jpg").unlink()
        server.command.insert(2, bare)
    problem = site.problem("looks like a mount point without its drive", "disk add")
    assert not any(bare.iterdir())
    site.follow(finding=problem)
    wait(lambda: schemes(site, "files") == [2])
    site.wait_ok()


@pytest.mark.parametrize(
    ("name", "root"),
    [
        (f"volume-{release}-{kind}", root)
        for release in range(5, volumes.NEWEST + 1)
        for kind, root in (("one-folder", volumes.ROOT), ("of-minio", (of_minio.ROOT, of_minio.SECRET)))
    ],
)
def test_a_volume_of_an_earlier_release_grows_and_then_needs_no_first_drive(folder, name, root):
    volumes.unpack(name, folder)
    folders = sorted(folder.glob("*/"))
    folders += [folder / f"new-{number}" for number in range(3)]
    for one in folders[-3:]:
        one.mkdir()
    with Server(*folders, root=root) as server:
        server.wait_ok()
    shutil.rmtree(folders[0])
    with Server(*folders, root=root) as server:
        volumes.verify_contents(name, server.url, root)


@pytest.mark.guarantee
@pytest.mark.parametrize("release", volumes.GROWING)
def test_a_growth_that_an_earlier_release_began_is_finished_and_survives_the_loss_of_the_first_folder(folder, release):
    volumes.unpack(name := f"volume-{release}-growing", folder)
    folders = sorted(folder.glob("d?"))
    use_long_timeouts(folders[0])
    with Server(*folders) as server:
        volumes.verify_contents(name, server.url)
        server.wait_ok()
        assert len(server.status()["members"]) == 3
        for bucket in ("photos", "versions"):
            assert server.http("GET", f"/buckets/{bucket}").json["coded"] == "2+2"
            assert server.http("GET", f"/buckets/{bucket}/copies/plan?coded=2%2B2").json["versions"] == 0
    shutil.rmtree(folders[0])
    with Server(*folders) as server:
        volumes.verify_contents(name, server.url)
        volumes.verify_user_and_setting(server.url)


def readings_until_ok(site):
    """The findings and the lines about the layout of each status with a quorum, until the state is ok."""
    readings = []

    def read():
        if (found := site.status()).get("protection"):
            readings.append((found["findings"], found["protection"]["summary"]))
        return found["state"] == "ok"

    wait(read, pause_s=0.2)
    return readings


@pytest.mark.simulated
def test_a_growth_shows_no_problem_and_promises_no_protection_too_early():
    (site := Site()).start()
    site.put("large", 2 * MIB)
    restart_with(site, site.servers[0].drives + [site.new_drive(name) for name in "bcd"])
    site.servers[0].running.wait_for("Trilith is ready")
    readings = readings_until_ok(site)
    problems = {
        one["text"] for found, _ in readings for one in found if one["severity"] == "degraded" and not one["passing"]
    }
    assert not problems, problems
    early = {
        line
        for found, lines in readings
        if "The loss of a drive cannot be tolerated yet" in str(found)
        for line in lines
    }
    assert {line for line in early if line.startswith("survives")} == {
        "survives the loss of any one of four drives, once the work in progress has finished"
    }


@pytest.mark.simulated
def test_a_refill_advises_nothing_that_the_server_does_itself():
    (site := Site()).start(drives=4)
    site.put("large", 2 * MIB)
    (server := site.servers[0]).drives[1].erase()
    server.running.wait_for("is rebuilding the data on")
    site.wait_ok()
    assert "trilith member" not in server.running.said
    with site.stopped():
        server.drives[2].erase()
    # The disk that was refilled before counts as down until the API process has read its new id from the metadata.
    wait(site.status, lambda facts: facts.get("protection") and "chunk-2 is" not in str(facts["reasons"]), pause_s=0.2)
    readings = [found for found, _ in readings_until_ok(site) if "is rebuilding the data on" in str(found)]
    assert readings
    assert not {one["command"] for found in readings for one in found} - {""}


@pytest.mark.simulated
def test_a_failed_drive_with_an_only_copy_is_kept_and_the_status_says_so():
    (site := Site()).start(drives=4)
    site.run("bucket", "add", "single", "--copies=1")
    bodies = {number: site.put(number, bucket="single") for number in range(12)}
    (drive := site.servers[0].drives[3]).failing_syncs = 10**9
    host_folder.has_file_system_aborted = lambda path: path == drive.folder
    wait(lambda: "Do not replace this drive, because some objects have no other copy" in str(site.status()["reasons"]))
    wait(lambda: {number: site.http.s3("GET", f"/single/{number}").body for number in bodies} == bodies)
