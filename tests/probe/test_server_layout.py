"""`trilith server` plans its layout from the sizes and kinds of its drives."""

import json
import re
from threading import Event

import pytest

from api.host.admin import reshape
from api.host.folders import folder as host_folder
from api.migration.minio import run_server
from cluster.errors import Unavailable
from cluster.limits import GIB, MIB
from cluster.local import server_drives
from tests.driver import Site, wait
from tests.driver.drives import assert_has, restart_with, schemes
from tests.replicas import replicas_below

pytestmark = [pytest.mark.probe, pytest.mark.simulated]


def new_nas(**gib):
    """A host that is not started, with drives of these sizes. Those whose name starts with `ssd` do not spin."""
    host_folder.is_on_spinning_drive = server_drives.is_on_spinning_drive = lambda path: "/ssd" not in str(path)
    site = Site()
    site.servers = [server := site.new_server(0)]
    site.mode.prepare(server, {}, {})
    server.drives = [sized_drive(site, name, size) for name, size in gib.items()]
    return site


def sized_drive(site, name, gib):
    drive = site.new_drive(name)
    drive.total_bytes = drive.free_bytes = int(gib * GIB)
    return drive


def folders(site):
    return [drive.folder for drive in site.servers[0].drives]


def start(site, *options):
    """Start the server for the first time, and store a large and a small object."""
    server = site.servers[0]
    server.command = ["server", *folders(site), "--address=:9000", "--console-address=:9001", *options]
    site.launch(server)
    server.running.wait_for("creating a new server")
    server.running.wait_for("Trilith is ready")
    site.wait_ok()
    site.run("bucket", "add", "files")
    return {"large": site.put("large", 2 * MIB), "small": site.put("small")}


def add_drives(site, *options, **gib):
    new = [sized_drive(site, name, size) for name, size in gib.items()]
    restart_with(site, site.servers[0].drives + new, *options)
    site.servers[0].running.wait_for("layout of")
    site.wait_ok()


def wait_for_leader_on(site, drive):
    wait(lambda: (leader := site.status().get("leader")) and (drive.folder / leader).is_dir())


def advice(site):
    return [one for one in site.status()["findings"] if one["subject"] == "layout"]


def files_below(paths):
    return {file: file.read_bytes() for path in paths for file in path.rglob("*") if file.is_file()}


def test_an_ssd_beside_hard_drives_serves_the_metadata_and_may_be_lost():
    site = new_nas(a=80, b=80, c=80, d=80, ssd=5)
    planned = site.run("server", *folders(site), "--plan").stdout
    members = json.loads(site.run("server", *folders(site), "--plan", "--json").stdout)["members"]
    assert members == [str(folders(site)[at]) for at in (0, 1, 4)]
    assert not any(file for folder in folders(site) for file in folder.iterdir())
    objects, server = start(site), site.servers[0]
    assert planned.partition("usable")[0] in server.running.said
    assert "about 151.8 GiB in total, with erasure coding 2+2" in planned
    assert re.search(r"in total, with erasure coding 2\+2; about 15\d\.\d GiB are free now", server.running.said)
    assert site.status()["codings"][0]["usable_bytes"] == pytest.approx(151.8 * GIB, abs=0.3 * GIB)
    assert "the loss of 2 drives with metadata needs `trilith recover`" in site.status()["protection"]["summary"][-1]
    assert "but the metadata may need recovery" in site.run("class", "list")
    wait_for_leader_on(site, ssd := server.drives[-1])
    assert (replicas_below(ssd.folder), advice(site)) == ([], [])
    objects["last"] = site.put("last")
    ssd.erase()
    wait(lambda: site.http.s3("PUT", "/files/after", b"x").status == 200)
    assert_has(site, objects)
    server.running.wait_for("is rebuilding the data on")
    site.wait_ok()
    wait_for_leader_on(site, ssd)
    assert [one["weight"] for one in site.status()["chunkds"]] == [100, 100, 100, 100, 0]


@pytest.mark.parametrize("is_added", [False, True])
def test_one_hard_drive_serves_without_its_ssd(is_added):
    objects = start(site := new_nas(a=80) if is_added else new_nas(a=80, ssd=5))
    if is_added:
        add_drives(site, ssd=5)
    wait_for_leader_on(site, site.servers[0].drives[1])
    assert schemes(site, "files") == [1]
    summary = str(site.status()["protection"]["summary"])
    assert [f"loss of the drive of {one}:" in summary for one in folders(site)] == [True, False]
    restart_with(site, site.servers[0].drives[:1])
    wait(lambda: site.http.s3("PUT", "/files/after", b"x").status == 200)
    assert_has(site, objects)


def test_the_status_does_not_count_the_ssd_among_the_drives_that_take_writes():
    start(site := new_nas(a=80, b=80, ssd=5))
    assert "writes stop while a drive with objects is missing" in site.servers[0].running.said
    assert not site.status()["protection"]["survives_drive"]


def test_the_named_metadata_drive_gets_a_member_at_a_later_start():
    objects = start(site := new_nas(a=80, b=80, c=80, d=80))
    assert "is not one of the server's folders" in site.run("server", *folders(site), "--metadata-drive=x", code=1)
    restart_with(site, drives := site.servers[0].drives, f"--metadata-drive={drives[3].folder}")
    wait_for_leader_on(site, drives[3])
    site.wait_ok()
    assert len(site.status()["members"]) == 3
    assert_has(site, objects)


def test_three_new_ssds_take_over_all_members():
    objects = start(site := new_nas(a=80, b=80, c=80))
    add_drives(site, ssd1=5, ssd2=5, ssd3=5)
    assert [len([*one.glob("meta-?")]) for one in folders(site)] == [0, 0, 0, 1, 1, 1]
    assert not advice(site)
    assert_has(site, objects)


def test_a_growth_with_automatic_coding_protects_the_existing_bucket():
    objects = start(site := new_nas(a=8))
    site.run("settings", "set", "coded=auto")
    add_drives(site, b=8, c=8, d=8)
    assert schemes(site, "files") == ["2+2"]
    with site.stopped():
        site.servers[0].drives[0].erase()
    site.wait_ok()
    assert_has(site, objects)


def test_a_server_with_a_chosen_coding_below_its_storage_class_starts_after_growing():
    run_server.requested_parity = lambda _: 3
    objects = start(site := new_nas(a=80, b=80, c=80, d=80))
    site.run("settings", "set", "coded=2+2")
    add_drives(site, e=80, f=80)
    restart_with(site, site.servers[0].drives)
    site.servers[0].running.wait_for("the storage class EC:3 is not met")
    assert_has(site, objects)


@pytest.mark.parametrize("step", ["ensure_target", "_adjust_member_count"])
def test_the_plan_of_an_interrupted_growth_is_the_layout_that_the_server_gets(step):
    start(site := new_nas(a=80))
    works, fails = getattr(reshape, step), Event()

    def fail(*_):
        fails.set()
        raise Unavailable("NotStarted", "interrupted")

    setattr(reshape, step, fail)
    restart_with(site, site.servers[0].drives + [sized_drive(site, name, 80) for name in "bcd"])
    wait(fails.is_set)
    with site.stopped():
        planned = json.loads(site.run("server", *folders(site), "--plan", "--json").stdout)
        setattr(reshape, step, works)
    site.wait_ok()
    assert [planned["default"]] == schemes(site, "files") == ["2+2"]
    assert len(planned["members"]) == len(site.status()["members"]) == 3


def test_a_removal_is_refused_if_the_small_drives_lack_space_for_their_copies():
    start(site := new_nas(a=8))
    add_drives(site, b=0.41, c=0.41, d=8)
    for number in range(12):
        site.put(f"{number}", 8 * MIB)
    for options in (["--plan"], ["--yes"]):
        assert "more space; add a drive first" in site.run("disk", "remove", folders(site)[3], *options, code=1)
    site.put("after", 2 * MIB)
    assert site.status()["state"] == "ok"


def test_the_owner_is_told_to_keep_a_removed_drive_until_the_status_is_ok():
    start(site := new_nas(a=80, b=80, c=80))
    assert re.search("Keep its files until .* reports ok", site.run("disk", "remove", folders(site)[2], "--yes").stdout)


def test_a_drive_that_would_lower_the_space_is_used_only_at_the_owners_request():
    objects, reason = start(site := new_nas(a=80)), "because a second copy would lower the usable space"
    small = sized_drive(site, "b", 20)
    assert reason in site.run("server", site.folder, small.folder, "--plan")
    with site.stopped():
        before = files_below([site.folder, small.folder])
        assert reason in site.run("server", site.folder, small.folder, "--plan")
        assert files_below([site.folder, small.folder]) == before
    restart_with(site, [*site.servers[0].drives, small])
    site.servers[0].running.wait_for(reason)
    site.wait_ok()
    assert (schemes(site, "files"), reason in wait(lambda: advice(site))[0]["text"]) == ([1], True)
    site.run("settings", "set", "copies=2")
    site.run("disk", "layout", "--improve")
    wait(lambda: schemes(site, "files") == [2] and len(replicas_below(small.folder)) == len(objects))
    site.wait_ok()


def start_like_earlier_release():
    """Four hard drives and a small SSD, with one stripe across all five and no metadata on the SSD."""
    site = new_nas(a=80, b=80, c=80, d=80, ssd=80)
    server_drives.is_on_spinning_drive = lambda _: True
    objects, ssd = start(site), site.servers[0].drives[-1]
    with site.stopped():
        ssd.total_bytes, ssd.free_bytes = 5 * GIB, ssd.free_bytes - 75 * GIB
        for folder in folders(site):
            (folder / "layout.json").write_text(json.dumps({"drives": 5, "automatic": ["3+2"]}))
    site.servers[0].running.wait_for("Trilith is ready")
    site.wait_ok()
    return site, objects, ssd


def test_an_existing_server_keeps_its_layout_until_the_owner_applies_the_better_one():
    site, objects, ssd = start_like_earlier_release()
    [finding] = wait(lambda: advice(site))
    assert "151.8 GiB are usable instead of 8.6 GiB" in finding["text"]
    assert "1 bucket changes to erasure coding 2+2" in site.run("disk", "layout")
    assert schemes(site, "files") == ["3+2"]
    site.follow(finding=finding)
    site.servers[0].running.wait_for(r"with erasure coding 2\+2")
    site.wait_ok()
    wait_for_leader_on(site, ssd)
    assert (schemes(site, "files"), advice(site)) == (["2+2"], [])
    assert site.status()["chunkds"][-1]["weight"] == 0
    assert_has(site, objects)


def test_a_cancelled_improvement_returns_to_the_previous_layout():
    site, objects, ssd = start_like_earlier_release()
    assert "no change" in site.run("disk", "layout", "--cancel", code=1)
    site.run("disk", "layout", "--improve")
    wait(lambda: any(ssd.folder.glob("meta-?")))
    site.run("disk", "layout", "--cancel")
    wait(lambda: advice(site))
    site.wait_ok()
    site.run("bucket", "add", "later")
    assert (schemes(site, "files", "later"), [*ssd.folder.glob("meta-?")]) == (["3+2", "3+2"], [])
    assert_has(site, objects)


def test_the_coding_follows_a_replacement_of_another_size():
    objects = start(site := new_nas(a=80, b=80, c=80, d=80, e=80))
    with site.stopped():
        (small := site.servers[0].drives[4]).erase()
        small.total_bytes = small.free_bytes = 10 * GIB
    site.servers[0].running.wait_for(r"with erasure coding 2\+2")
    site.wait_ok()
    assert site.status()["chunkds"][-1]["weight"] < 20
    assert "the objects in files get erasure coding 2+2" in advice(site)[0]["text"]
    assert_has(site, objects)


def test_a_replacement_that_is_too_small_is_refused_before_anything_is_rebuilt():
    objects = start(site := new_nas(a=8, b=8, c=8))
    with site.stopped():
        (new := site.servers[0].drives[2]).erase()
        new.total_bytes = new.free_bytes = GIB
    wait(lambda: "is too small, because the objects need" in str(site.status()["findings"]))
    assert "is too small" in site.run("disk", "replace", "chunk-3", "--plan", code=1)
    assert not [*new.folder.glob("chunk-*/*"), *new.folder.glob("meta-*/*")]
    with site.stopped():
        new.erase()
        new.total_bytes = new.free_bytes = 6 * GIB
    site.wait_ok()
    assert_has(site, objects)


def restore_onto(site, gib):
    """Back up a server of four drives, and restore and resume it on new drives of these sizes."""
    backup = site.new_drive("backup").folder
    site.run("backup", "add", backup)
    key, server = site.file("cluster.key", (site.folder / "cluster.key").read_bytes()), site.servers[0]
    with site.stopped():
        server.drives = [sized_drive(site, name, size) for name, size in gib.items()]
        site.run("backup", "restore", backup, "--server", *folders(site), "--cluster-key-file", key)
        server.command[1:5] = folders(site)
    server.running.wait_for("Trilith is ready")
    site.run("resume", "--yes")


def test_a_healthy_status_has_a_few_lines():
    start(site := new_nas(a=80, b=80, c=80, d=80))
    site.wait_ok()
    titles = re.findall(r"^\w+", site.run("status").stdout, re.MULTILINE)
    assert titles == ["cluster", "advice", "up", "backup", "usable", "layout"]  # the advice is to set a master key


def test_a_restore_keeps_a_chosen_default_that_looks_like_an_automatic_one():
    start(site := new_nas(a=80, b=80, c=80, d=80))
    site.run("settings", "set", "coded=2+2")
    restore_onto(site, dict.fromkeys("uvwxyz", 80))
    site.run("bucket", "add", "later")
    assert schemes(site, "later") == ["2+2"]


@pytest.mark.parametrize(("gib", "scheme"), [({"x": 80, "y": 80, "z": 80, "ssd": 5}, 3), ({"x": 80}, 1)])
def test_a_server_that_is_restored_onto_fewer_drives_accepts_buckets(gib, scheme):
    objects = start(site := new_nas(a=80, b=80, c=80, d=80))
    restore_onto(site, gib)
    site.run("bucket", "add", "later")
    site.put("new", 2 * MIB)
    wait(lambda: site.status()["state"] == "ok", timeout_s=400)  # the old stripes count until a collection
    assert schemes(site, "files", "later") == [scheme, scheme]
    assert_has(site, objects)
