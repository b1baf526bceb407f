"""What a standby has and reports on a bad day: wrong clocks, replaced keys, full drives and lost changes."""

import json
import re
import shutil
import time

import pytest
import trio

from api.operator.standby import follower
from api.operator.standby.content import StandbyContent
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import replace_attributes
from cluster.errors import Unavailable
from cluster.limits import MIB, Limits
from tests.driver.commands import wait
from tests.driver.standbys import (
    add_standby,
    assert_objects,
    standby_facts,
    start_pair,
    wait_for_state,
    wait_until_caught_up,
)
from tests.replicas import replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated

HOUR_S = 3600
SEALED = {"x-amz-server-side-encryption": "AES256"}
SHORT_LOG = {"journal_segment_bytes": 65_536, "journal_tail_bytes": 16_384, "log_bytes_max": 400_000}
QUICK_GARBAGE = {"horizon_s": 40.0, "renew_s": 10.0}
LOST = "a forced promotion has lost changes"


def promote_without_primary(first, second):
    first.running.stop()
    return second.run("standby", "promote", "--force", "--yes")


def restart_after_power_cut(site, server):
    server.cut_power()
    boot(server.host)
    site.launch(server)


def rotate_cluster_key(server):
    server.run("cluster-key", "rotate")
    server.run("cluster-key", "remove", "--end-sessions")


def overflow_log(site):
    """Write until a primary with `SHORT_LOG` has compacted the entries that an absent standby needs."""
    for _ in range(200):
        site.put("inline", 4000)
        time.sleep(0.1)


def leave_space(server, size):
    """Fill the drive of a server with other files, so that `size` bytes of full chunks still fit."""
    drive = server.drives[0]
    drive.total_bytes, drive.free_bytes, drive.returns_space = 2 << 30, Limits().disk_reserve_bytes + size, True


def delete(server, *keys):
    assert {server.http.s3("DELETE", f"/files/{key}").status for key in keys} == {204}


def lost_changes(server):
    return json.loads(server.run("standby", "lost", "--plan", "--json").stdout)["changes"]


def lost_problem(server):
    return "".join(one for one in server.status()["reasons"] if LOST in one)


# ---- lag


def test_a_standby_is_behind_although_its_last_entry_has_a_date_in_the_future(site):
    first, second = start_pair(site, "--bandwidth=10KiB")
    first.host.offset_s = 8 * HOUR_S
    time.sleep(15)
    second.running.stop()
    first.host.offset_s = 0
    site.put("large", 1_500_000)
    site.launch(second)
    assert wait(lambda: standby_facts(second), lambda found: found.get("lag_bytes"))["state"] == "connecting"
    time.sleep(65)
    for server in (first, second):
        assert (standby_facts(server)["state"], standby_facts(server)["lag_s"]) == ("behind", None)
        assert "behind, lag unknown" in server.run("status", code=None)
        assert b"trilith_standby_lag_seconds{" not in server.operator("GET", "/metrics").body
    assert wait_for_state(first)["complete_until"] < time.strftime("%FT%T", time.gmtime(time.time() + 60))


@pytest.mark.parametrize("wrong", [0, 1], ids=["primary", "standby"])
def test_a_step_of_a_wall_clock_does_not_change_the_lag(site, wrong):
    pair = start_pair(site)
    wait_for_state(pair[0])
    for offset_s in (800, -800):
        pair[wrong].host.offset_s = offset_s
        for _ in range(8):
            assert [standby_facts(one)["lag_s"] < 6 for one in pair] == [True, True]
            time.sleep(0.5)
    pair[1].set_link(is_up=False)
    pair[wrong].host.offset_s = 0
    time.sleep(40)
    assert 40 < standby_facts(pair[0])["lag_s"] < 46


# ---- keys


@pytest.mark.parametrize("has_caught_up", [False, True])
def test_a_standby_that_has_missed_a_cluster_key_never_has_a_state_that_needs_it(site, has_caught_up):
    first, second = start_pair(site)
    bodies = {"sealed": random_bytes(50_000)}
    assert first.http.s3("PUT", "/files/sealed", bodies["sealed"], SEALED).status == 200
    first.run("user", "add", "reader")
    wait_until_caught_up(second)
    second.running.stop()
    rotate_cluster_key(first)
    for _ in range(20):  # the second rotation then arrives with a later poll
        site.put("inline", 4000)
    site.put("large", 1_000_000)
    rotate_cluster_key(first)
    first.run("standby", "set", "second", f"--bandwidth={'0' if has_caught_up else '20KiB'}")
    site.launch(second)
    wait_until_caught_up(second) if has_caught_up else time.sleep(12)
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)
    assert second.http.s3("HEAD", "/files/large").status == (200 if has_caught_up else 404)
    assert ("previous" in second.run("cluster-key", "list")) != has_caught_up


def test_a_standby_refuses_to_change_its_cluster_key_which_a_promotion_replaces(site):
    _, second = start_pair(site)
    for verb in ("add", "rotate", "remove"):
        assert "from the primary" in second.run("cluster-key", verb, code=1)


def test_a_standby_that_returns_to_a_copy_from_before_its_first_call_gets_the_keys(site):
    site.start()
    add_standby(site, site.servers[0], second := site.new_server())
    wait(lambda: second.process("api-1"), pause_s=0.01)
    second.cut_power()
    older = second.drives[0].copy_contents()
    boot(second.host)
    site.launch(second)
    wait_until_caught_up(second)
    second.running.stop()
    second.drives[0].swap_contents(older)
    site.launch(second)
    wait_until_caught_up(second)


def test_a_secret_that_the_primary_cannot_decrypt_does_not_stall_the_first_copy(site):
    site.start()
    first, bodies = site.servers[0], {"k": site.put("k")}
    first.run("user", "add", "reader")
    follower.needed_key_ids = lambda _rows: {b"gone"}
    add_standby(site, first, second := site.new_server())
    wait_until_caught_up(second)
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


# ---- space


def test_a_full_standby_becomes_current_once_the_primary_has_deleted_the_cause(site):
    first, second = start_pair(site, timings=QUICK_GARBAGE)
    first.run("user", "add", "leaver")
    bodies = {"kept": site.put("kept")}
    wait_until_caught_up(second)
    leave_space(second, 10 * MIB)
    site.put("mistake", 16 * MIB)
    wait(lambda: "its drives are full" in standby_facts(first).get("problem", ""))
    time.sleep(20)
    assert standby_facts(second)["received_bytes"] < 50 * MIB
    assert "incomplete" not in second.run("standby", "promote", "--force", "--plan")
    delete(first, "mistake")
    first.run("user", "remove", "leaver")
    bodies["later"] = site.put("later")
    wait_until_caught_up(second)
    assert "incomplete" not in promote_without_primary(first, second)
    assert_objects(second.http, bodies)
    assert "leaver" not in second.run("user", "list")


@pytest.mark.parametrize("full_s", [0, 5], ids=["between two reports of the disk", "in a report of the disk"])
def test_a_standby_continues_soon_if_space_returns_right_after_a_refusal(site, full_s):
    first, second = start_pair(site)
    wait_until_caught_up(second)
    drive, ensure, refusals = second.drives[0], StandbyContent.ensure, []

    async def refuse_once(content, chunks, **options):
        if refusals or not chunks:
            return await ensure(content, chunks, **options)
        free_bytes, drive.free_bytes = drive.free_bytes, 100 * MIB
        await trio.sleep(full_s)
        drive.free_bytes = free_bytes
        refusals.append(Unavailable("TooFewDisks", "the disk is full", detail={"is_full": True}))
        raise refusals[0]

    replace_attributes(StandbyContent, ensure=refuse_once)
    bodies = {"new": site.put("new", MIB)}
    time.sleep(full_s + 25)
    assert refusals
    assert standby_facts(second)["state"] == "current"
    assert "incomplete" not in promote_without_primary(first, second)
    assert_objects(second.http, bodies)


@pytest.mark.parametrize("is_log_kept", [True, False])
def test_a_standby_with_space_for_one_set_of_files_follows_a_job_that_replaces_them(site, is_log_kept):
    first, second = start_pair(site, limits={} if is_log_kept else SHORT_LOG)
    first.run("settings", "set", "mirror.enabled=false")
    old = {f"old-{number}": site.put(f"old-{number}", 8 * MIB) for number in range(2)}
    wait_until_caught_up(second)
    second.running.stop()
    leave_space(second, 12 * MIB)
    bodies = {"new": site.put("new", 16 * MIB)}
    delete(first, *old)
    if not is_log_kept:
        overflow_log(site)
    site.launch(second)
    wait_until_caught_up(second)
    assert "standby_space_freed" in (second.folder / "run/api-1.log").read_text()
    assert "incomplete" not in promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_a_forced_promotion_lists_the_objects_that_a_full_standby_has_dropped(site):
    first, second = start_pair(site, timings=QUICK_GARBAGE)
    bodies = {"kept": site.put("kept")}
    site.put("old", 3 * MIB)
    wait_until_caught_up(second)
    leave_space(second, 2 * MIB)
    site.put("large", 8 * MIB)
    delete(first, "old")
    wait(lambda: "has dropped content" in standby_facts(first).get("problem", ""))
    time.sleep(5)
    assert "StandbyIncomplete" in second.run("standby", "promote", "--yes", code=None)
    first.running.stop()
    second.running.stop()
    site.launch(second)
    second.running.wait_for("is a standby")
    assert re.search(r"1 object lacks content\n  files/old ", second.run("standby", "promote", "--force", "--yes"))
    assert_objects(second.http, bodies)


def test_a_full_standby_drops_nothing_for_a_primary_that_has_gone_back(site):
    first, second = start_pair(site)
    with site.stopped():
        shutil.copytree(first.folder, old := site.mode.root / "old", ignore=shutil.ignore_patterns("run"))
    first.wait_ok()
    bodies = {"newer": site.put("newer")}
    wait_until_caught_up(second)
    leave_space(second, 2 * MIB)
    site.put("large", 8 * MIB)
    wait_for_state(second, "failing")
    count = len(replicas_below(second.folder))
    with site.stopped():
        first.drives[0].swap_contents(old)
    time.sleep(30)
    assert len(replicas_below(second.folder)) == count
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


# ---- the download of the metadata


@pytest.mark.parametrize("interruption", ["power cut", "outage", "restart of the primary"])
def test_an_interrupted_download_of_the_metadata_continues(site, interruption):
    site.start()
    first, bodies = site.servers[0], {f"k{number}": site.put(f"k{number}", 4000) for number in range(50)}
    add_standby(site, first, second := site.new_server(), "--bandwidth=10KiB")
    size = wait(lambda: standby_facts(second).get("lag_bytes"))
    wait(lambda: standby_facts(second)["lag_bytes"] < size // 4, pause_s=1)
    received = standby_facts(second)["received_bytes"]
    if interruption == "power cut":
        second.cut_power()
        time.sleep(70)
        boot(second.host)
        site.launch(second)
        received = 0
    elif interruption == "outage":
        second.set_link(is_up=False)
        time.sleep(70)
        second.set_link(is_up=True)
    else:
        with site.stopped():
            pass
    is_continued = wait_for_state(second, timeout_s=300)["received_bytes"] - received < size * 3 // 4
    assert is_continued == (interruption != "restart of the primary")
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


# ---- lost changes


def lose_a_revocation(site):
    """Return a stopped primary with twelve uploads and a revocation, and the promoted standby that lacks them."""
    first, second = start_pair(site)
    first.run("user", "add", "leaver")
    wait_until_caught_up(second)
    second.set_link(is_up=False)
    for number in range(12):
        site.put(f"k{number}", 1)
    first.run("user", "remove", "leaver")
    first.run("cluster-key", "rotate")
    first.running.stop()
    second.set_link(is_up=True)
    second.run("standby", "promote", "--force", "--yes")
    assert not lost_problem(second)
    return first, second


def test_an_old_primary_lists_all_its_changes_and_reports_the_revocation_to_the_new_one(site):
    first, second = lose_a_revocation(site)
    add_standby(site, second, first, name="first")
    said = first.running.finish(code=1)
    assert all(f"  PutObject files/k{number}\n" in said for number in range(12))
    assert "  RemoveUser leaver\n" in said
    assert "RemoveUser leaver" in lost_problem(second)
    restart_after_power_cut(site, second)
    wait(second.status, lambda found: found.get("ready"))
    assert lost_changes(second) == ["a replacement of the root key or of the cluster key", "RemoveUser leaver"]
    assert "nothing was changed" in second.run("standby", "lost", code=None)
    assert "RemoveUser leaver" in second.run("standby", "lost", "--yes")
    first.command.append("--discard-newer")
    site.launch(first)
    wait_until_caught_up(first)
    assert (lost_problem(second), lost_changes(second)) == ("", [])


def test_a_new_primary_reads_the_lost_changes_when_it_fences_the_old_one(site):
    first, second = lose_a_revocation(site)
    site.launch(first)
    assert "RemoveUser leaver" in wait(lambda: lost_problem(second))
    assert lost_changes(second) == ["a replacement of the root key or of the cluster key", "RemoveUser leaver"]


def test_a_received_revocation_is_a_problem_after_a_restart_and_a_forced_promotion(site):
    first, second = start_pair(site, "--bandwidth=20KiB")
    first.run("user", "add", "leaver")
    wait_until_caught_up(second)
    site.put("large", 2_000_000)
    time.sleep(3)
    first.run("user", "remove", "leaver")
    policy = {"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::files/x"}]}
    assert first.http.s3("PUT", "/files?policy=", json.dumps(policy).encode()).status == 204
    time.sleep(5)
    first.running.stop()
    restart_after_power_cut(site, second)
    second.running.wait_for("is a standby")
    assert "RemoveUser leaver" in second.run("standby", "promote", "--force", "--yes")
    assert "RemoveUser leaver, SetBucketSetting files policy" in lost_problem(second)


def test_a_planned_promotion_and_the_way_back_report_no_lost_changes(site):
    first, second = start_pair(site)
    first.run("user", "add", "reader")
    first.run("cluster-key", "rotate")
    second.run("standby", "promote", "--yes")
    first.running.stop()
    add_standby(site, second, first, name="first")
    wait_until_caught_up(first)
    assert (lost_problem(second), lost_changes(second)) == ("", [])
