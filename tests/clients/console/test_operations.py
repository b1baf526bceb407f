"""An operator looks after real servers in Chromium: backups, disks, logs, alerts, and hosts that fail."""

import json
import re

import pytest

from cluster.limits import MIB
from tests.clients.console.steering import console_url, steered_browser, webhook
from tests.driver import NEEDED, Site, wait
from tests.driver.drives import assert_has, leave_upload, restart_with, schemes
from tests.driver.standbys import add_standby

pytestmark = pytest.mark.clients


@pytest.fixture
def site():
    with Site() as made:
        yield made


def words(text):
    """The console shows the command's text with capitals and full stops, and without backticks. The free space of
    the test's drive changes between two plans."""
    return " ".join(re.findall(r"\w+", re.sub(r"[\d.]+ [KMGT]iB", "", text).lower()))


def schedules(site):
    found = site.operator("GET", "/backups/schedules").json["schedules"]
    return {one["destination"]: (one["every_s"], one["keep"]) for one in found}


def add_target(site, name, other, **settings):
    url = f"s3+http://127.0.0.1:{other.servers[0].ports[0]}/files"
    target = {"name": name, "url": url, "user": other.key[0], "secret": other.key[1], **settings}
    assert site.operator("POST", "/targets", target).status == 201


def test_a_backup_deletes_runs_only_when_confirmed_and_restores_only_under_a_valid_name(site, tmp_path):
    def runs():
        return sorted((tmp_path / "trilith-backup/runs").iterdir())

    site.start()
    body = site.put("k")
    for _ in range(2):
        site.run("backup", "add", tmp_path, "--every=1d", "--keep=30")
    before = runs()
    with steered_browser(site) as browser:
        assert "already has a backup" in browser("submit_new_backup", tmp_path, "1", "Folder")
        browser("press", "Cancel")
        plan = site.run("backup", "add", tmp_path, "--keep=1", code=1).stderr.splitlines()[0]
        assert words(plan) in words(browser("lower_kept_runs"))
        assert (runs(), schedules(site)) == (before, {str(tmp_path): (86_400, 30)})

        browser("restore_under_names", tmp_path, "photos/restored", "My Photos", "restored")
        assert [one["name"] for one in site.http("GET", "/buckets").json["buckets"]] == ["files", "restored"]
        assert site.http.s3("GET", "/restored/k").body == body

        browser("remove_backup", tmp_path)
        assert (runs(), site.status()["backups"]) == (before, [])
        assert "would delete 2 of them" in browser("submit_new_backup", tmp_path, "1", "Runs to keep")
        assert runs() == before
        browser("confirm_deletion_of_runs")
        wait(runs, lambda found: len(found) == 1 and found[0] not in before)


def test_a_stopped_first_backup_is_removed_or_continued_and_what_is_in_use_stays(site):
    other = site.enter_context(Site())
    other.start()
    site.start()
    site.put("k", 8 * MIB)
    add_target(site, "far", other, bytes_per_s=65_536)
    with steered_browser(site) as browser, webhook(500) as (refusing, _):
        browser("stop_first_backup", "far/first")
        browser("remove_backup", "target:far/first")
        assert site.status()["backups"] == []
        browser("stop_first_backup", "far")
        assert site.operator("PUT", "/targets/far", {"bytes_per_s": 0}).status == 200
        browser("continue_first_backup")
        assert schedules(site) == {"target:far": (604_800, 7)}

        site.run("kms", "add", "k1")
        site.run("bucket", "set", "files", "--encrypt", "--key=k1")
        for command, name, place, button in (
            ("target", "far", "targets", "Remove far"),
            ("kms", "k1", "encryption?show=k1", "Remove"),
        ):
            refusal = browser("try_removal", place, button)
            assert words(refusal) in words(site.run(command, "remove", name, code=1).stderr)
        assert site.operator("POST", "/targets/far/test").json["ok"]

        site.run("bucket", "set", "files", "--versioning")
        site.run("replication", "add", "files", "far")
        assert site.operator("POST", "/targets", {"name": "hook", "url": refusing}).status == 201
        rule = {"id": "new", "target": "hook", "events": ["s3:ObjectCreated:*"]}
        assert site.operator("POST", "/notifications/files", rule).status == 200
        assert site.operator("PUT", "/targets/far", {"secret": "a-wrong-secret"}).status == 200
        site.put("under-k1")
        wait(lambda: site.http("GET", "/buckets/files/replication").json["links"], lambda links: links[0].get("error"))
        wait(lambda: site.operator("GET", "/targets").json["targets"][1]["buckets"], lambda found: found[0]["failing"])
        browser("read", "buckets", "replication errors", "notification errors")


def test_a_drive_of_a_server_with_two_parity_fragments_leaves_with_its_member(site):
    site.start(drives=4)
    objects, [server] = {"large": site.put("large", 2 * MIB)}, site.servers
    drive = next(one for one in server.drives[1:] if any(one.folder.glob("meta-*/")))
    disk = next(drive.folder.glob("chunk-*/")).name
    upload, _ = leave_upload(site)  # the removal waits for it
    with steered_browser(site) as browser:
        browser("read", "buckets", "EC 2+2")
        browser("go", "cluster")
        assert "Remove the disk without draining it" in browser("read_plan", f"Drain {disk}")
        browser("press", "Cancel")
        plan = site.run("disk", "remove", drive.folder, "--plan").stdout
        assert words(plan) in words(browser("read_plan", f"Remove {disk}"))
        browser("change_disk", f"Remove {disk}", "Remove")
        wait(lambda: str([one.get("waits_for") for one in site.status()["findings"]]), lambda waits: "upload" in waits)
        browser("read", "overview", "Waiting for")
        assert "would stay in the server" in browser("read_plan", "Cancel this change")
        browser("finish", "Cancel this change", "Undo the change")
        site.wait_ok()
        assert schemes(site, "files") == ["2+2"]

        site.http.s3("DELETE", f"/files/film?uploadId={upload}")
        browser("go", "cluster")
        browser("read_plan", f"Remove {disk}")
        browser("change_disk", f"Remove {disk}", "Remove")
        wait(site.status, lambda found: found["state"] == "ok" and len(found["chunkds"]) == 3, timeout_s=400)
        drive.erase()
        restart_with(site, [one for one in server.drives if one != drive])
        site.wait_ok()
        browser("read", "overview", "The cluster works")
    assert [one["up"] for one in site.status()["members"]] == [True] * 3
    assert_has(site, objects)


def test_slow_work_shows_its_progress_and_a_reader_gets_no_buttons(site):
    site.start("--members=1", command="up", drives=4, limits={"repair_bytes_per_s": 30_000})
    site.run("bucket", "set", "files", "--copies=3")
    for number in range(300):
        site.put(f"k{number}")
    with steered_browser(site) as browser:
        browser("read_disk", "chunk-1", "Verified", r"not yet|now|ago|scrub is \d+ % done")
        browser("read_plan", "Drain chunk-4")
        browser("change_disk", "Drain chunk-4", "Drain")
        browser("watch_drain", "chunk-4")
        assert "get its share back" in browser("read_plan", "Keep chunk-4")
        browser("change_disk", "Keep chunk-4", "Stop draining")
        assert {one["state"] for one in site.operator("GET", "/disks").json["disks"]} == {"active"}
        site.run("bucket", "add", "films", "--copies=3")
        for number in range(4):
            site.put(f"k{number}", 2 * MIB, "films")
        assert site.http("PUT", "/buckets/films/copies", b'{"coded": "2+1"}').status < 300
        browser("watch_rewrite", "films")

        site.run("backup", "add", site.new_drive("saved").folder, "--every=1d")
        key = json.loads(site.run("user", "add", "ann", "--no-permissions", "--json").stdout)
        site.run("policy", "attach", "ClusterReadOnly", "--user", "ann")
        browser("sign_in", console_url(site.servers[0]), key["access_key"], key["secret_key"])
        for place, text in (("cluster", "Storage classes"), ("backups", "Last good backup")):
            assert [one for one in browser("list_buttons", place, text) if not one.startswith(("Copy", "Show"))] == []


def test_logs_and_alerts_are_real_and_the_pages_say_what_an_outage_hides(site):
    site.start(command="up")
    [server] = site.servers
    with steered_browser(site) as browser, webhook() as (hook, alerts):
        site.run("settings", "set", f"alerts.webhook={hook}")
        site.wait_ok()
        assert site.http("GET", "/files/forbidden", key=False).status == 403
        site.put("403")
        [row] = browser("search_logs", "status=403")
        assert "path=/files/forbidden" in row

        site.run("process", "stop", "meta-3")
        wait(lambda: any("meta-3" in one for one in alerts), timeout_s=400)
        wait(
            lambda: browser("list_alerts"),
            lambda rows: any("problem" in one and "meta-3" in one.lower() for one in rows),
        )

        browser("read_disk", "chunk-1", "Weight", "100")
        with server.paused("meta-2"):
            browser("read_disk", "chunk-1", "Weight", "unknown")
            assert [one for one in browser("list_buttons", "cluster", "Disks") if re.search("chunk|check", one)] == []
            assert len(browser("search_logs", "path=/files/forbidden")) == 1
        browser("read", "backups", "No backups yet")
        with site.stopped(starts=False):
            browser("see", "This may be out of date")
            browser("read", "overview", "The cluster is unavailable", "The charts have stopped")


@NEEDED
def test_each_of_three_hosts_has_the_console_and_it_shows_a_standby_and_a_lost_host(site):
    site.start(hosts=3)
    first, second, third = site.servers
    site.servers.append(standby := site.new_server())
    add_standby(site, first, standby, name="nas2")
    with steered_browser(site) as browser:
        assert "Any one host" in browser("read_hosts", {one.address: "up" for one in (first, second, third)})
        browser("call", "PUT", "rest/buckets/files/objects/note", "from the console")
        assert third.http.s3("GET", "/files/note").body == b"from the console"
        assert {*re.findall(r" on (\S+)", str(browser("search_logs", "note")).replace("\\t", " "))} == {
            first.address,
            third.address,
        }
        browser("read_standby", "nas2", "current")

        third.lose()
        browser("sign_in", console_url(second), *site.key)
        shown = browser("read_hosts", {second.address: "up", third.address: "down"})
        assert f"The host {third.address} is down" in shown
        assert "Less than usual" in shown
        browser("read", "logs", f"Logs are missing from {third.address}")
        browser("call", "PUT", "rest/buckets/files/objects/note", "without the third host")
        assert first.http.s3("GET", "/files/note").body == b"without the third host"

        browser("sign_in", console_url(standby), *site.key)
        browser("read", "overview", "This server is a standby of")
        browser("read", "backups", "A standby makes no backups")
