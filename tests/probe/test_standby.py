"""A standby site from its token to its promotion and back, in the simulator."""

import errno
import json
import re
import shutil
import time
from base64 import b64encode
from hashlib import md5

import pytest

from api.client.s3 import S3Client
from api.operator.standby import replica
from api.operator.standby.content import StandbyContent
from api.operator.standby.primary import StandbyCalls
from api.operator.standby.promotion import RunningStandby
from api.operator.standby.protocol import CREDENTIAL, Fence, Hello, parse_standby_token
from chaos.sim.machine.programs import boot
from cluster.errors import Corrupt, Refused
from metaraft.protocol.messages import encode
from metaraft.server import unwritable
from metaraft.server.member import Member
from tests.driver import Http, hang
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
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.simulated

QUICK_GARBAGE = {"horizon_s": 4.0, "renew_s": 1.0, "trash_s": 0.0}
SHORT_LOG = {"journal_segment_bytes": 65_536, "journal_tail_bytes": 16_384, "log_bytes_max": 400_000}


def store_objects(site):
    return {f"k{size}": site.put(f"k{size}", size) for size in (100, 20_000, 3_000_000)}


def replicas_of(server):
    return [one for drive in server.drives for one in replicas_below(drive.folder)]


def bytes_of_other_programs(server):
    """The least space that the layout leaves to other programs' files on a drive."""
    return min(other for _, other in json.loads((server.folder / "layout.json").read_bytes())["sizes"].values())


def promote_without_primary(first, second):
    first.running.stop()
    return second.run("standby", "promote", "--force", "--yes")


@pytest.mark.parametrize(("drives", "standby_drives"), [(1, 4), (4, 1)])
def test_a_planned_promotion_and_the_way_back_lose_nothing_and_send_only_the_difference(site, drives, standby_drives):
    first, second = start_pair(site, drives=drives, standby_drives=standby_drives)
    second.wait_ok(), first.wait_ok()
    bodies = store_objects(site)
    assert "will take over with all its changes" in second.run("standby", "promote", "--plan")
    assert "has all its changes" in second.run("standby", "promote", "--yes")
    assert "the primary already" in second.run("standby", "promote", "--yes")
    repeated = second.run("standby", "promote", "--json")
    assert json.loads(repeated.stdout) == {"is_done": True, "is_fence_pending": False}
    assert_objects(second.http, bodies)
    assert second.http.s3("PUT", "/files/copy", headers={"x-amz-copy-source": "/files/k3000000"}).status == 200
    assert [first.http.s3(method, "/files/k100").status for method in ("GET", "PUT")] == [503, 503]
    assert (first.status()["role"], first.status()["state"]) == ("replaced", "unavailable")
    assert re.search(r"second +promoted", first.run("standby", "list"))
    bodies |= {"new": random_bytes(500_000), "copy": bodies["k3000000"]}
    assert second.http.s3("PUT", "/files/new", bodies["new"]).status == 200
    second.run("resume", "--yes")
    time.sleep(30)
    assert len(second.wait_ok(timeout_s=300)["members"]) == min(3, standby_drives)
    second.run("check", "--read")

    first.running.stop()
    others = bytes_of_other_programs(first)
    add_standby(site, second, first, name="first")
    assert 500_000 < wait_until_caught_up(first)["received_bytes"] < 1_500_000
    assert bytes_of_other_programs(first) == others > 0
    first.run("standby", "promote", "--yes")
    assert "has replaced this one" in second.run("standby", "promote", "--yes", code=1)
    assert_objects(first.http, bodies)
    first.run("resume", "--yes")
    first.wait_ok(timeout_s=300)
    first.run("check", "--read")
    first.running.stop()
    assert "the server is not running" in first.run("standby", "promote", "--yes", code=5)


def test_a_replaced_primary_serves_nothing_after_its_start_and_names_the_writes_that_only_it_has(site):
    first, second = start_pair(site)
    bodies = store_objects(site)
    wait_until_caught_up(second)
    second.set_link(is_up=False)
    site.put("only-here")
    first.run("user", "add", "late")
    first.running.stop()
    second.set_link(is_up=True)
    assert "cannot be reached" in second.run("standby", "promote", "--yes", code=5)
    assert "has all changes up to 20" in second.run("standby", "promote", "--force", "--yes")
    assert any("is not fenced" in one for one in second.status()["reasons"])
    repeated = second.run("standby", "promote", "--json")
    assert json.loads(repeated.stdout) == {"is_done": True, "is_fence_pending": True}

    site.launch(first)
    assert wait(lambda: first.http.s3("GET", "/files/k100"), retried=OSError, pause_s=0.01).status == 503
    assert first.http("GET", "/minio/health/ready", key=False).status == 503
    first.running.wait_for("does not serve")
    first.running.wait_for("has replaced this site")
    first.run("backup", "add", site.new_drive("usb").folder / "saved")
    first.running.stop()
    add_standby(site, second, first, name="first")
    first.running.wait_for("only this site has 2 changes:\n  PutObject files/only-here\n  AddUser late\n")
    assert first.running.process.wait() != 0
    first.command.append("--discard-newer")
    site.launch(first)
    wait_until_caught_up(first)
    promote_without_primary(second, first)
    assert_objects(first.http, bodies)
    assert first.http.s3("GET", "/files/only-here").status == 404


def test_a_standby_serves_no_client_and_claims_nothing_about_its_own_empty_cluster(site):
    _, second = start_pair(site)
    assert [second.http.s3(method, "/files").status for method in ("GET", "PUT")] == [503, 503]
    assert "not the primary" in second.run("user", "add", "someone", code=5)
    for words in (("check",), ("backup", "add", site.mode.root / "saved")):
        refused = second.run(*words, code=None)
        assert refused.returncode
        assert "this server is a standby" in refused
    for server in (site, second):
        assert re.search(r"standby second.*: current, lag ", server.run("status"))
        assert b'trilith_standby_lag_bytes{standby="second"} 0' in server.operator("GET", "/metrics").body


def test_a_token_works_once_and_a_credential_only_for_following_until_it_is_revoked(site):
    first, second = start_pair(site)

    def call(credential, message):
        return first.http("POST", "/_standby", encode(message), key=False, **{CREDENTIAL: credential}).status

    record = json.loads((second.folder / "standby.secret").read_text())
    third = site.new_server()
    refused = third.run("server", third.folder, env={"TRILITH_STANDBY": record["token"]}, code=None)
    assert refused.returncode
    assert "used already" in refused
    assert not [*third.folder.iterdir()]
    unused = parse_standby_token(first.run("standby", "add", "third").stdout).credential
    own = f"second:{record['secret']}"
    assert [call(unused, Hello()), call(unused, Fence()), call(own, Hello()), call("second:x", Fence())] == [
        200,
        403,
        403,
        403,
    ]
    assert first.http("GET", "/files", key=False, **{CREDENTIAL: own}).status == 403
    assert first.http("GET", "/buckets", key=False, authorization=f"Bearer {own}").status == 401

    first.run("standby", "remove", "second")
    assert call(own, Fence()) == 403
    assert "was removed" in wait_for_state(second, "failing")["problem"]
    logs = [file.read_text() for one in (first, second) for file in one.folder.glob("run/*.log")]
    assert logs
    assert not any(secret in text for text in logs for secret in (record["secret"], record["token"]))
    second.running.stop()
    add_standby(site, first, second)
    assert wait_until_caught_up(second)["received_bytes"] < 30_000


def test_an_unrelated_cluster_never_becomes_a_standby(site):
    site.start()
    other, body = site.servers[0], site.put("k")
    other.running.stop()
    command = other.command
    site.start()
    add_standby(site, site.servers[0], other, more=["--discard-newer"])
    other.running.wait_for("has not replaced")
    other.command = command
    site.launch(other)
    other.wait_ok()
    assert_objects(other.http, {"k": body})


def test_a_drill_disturbs_no_site_and_fails_for_a_missing_chunk(site):
    first, second = start_pair(site, drives=4)
    bodies = store_objects(site)
    wait_until_caught_up(second)
    report = json.loads(second.run("standby", "drill", "--json").stdout)
    assert [report[name] for name in ("chunks", "reads", "writes", "refused", "failures")] == [2, 3, 1, 0, []]
    for _ in range(6):
        assert (first.status()["reasons"], second.status()["reasons"]) == ([], [])
        time.sleep(5)
    first.running.stop()
    for one in replicas_of(second):
        one.zero()
    assert "files/k3000000 cannot be read" in second.run("standby", "drill", code=8)
    site.launch(first)
    time.sleep(60)
    wait_until_caught_up(second)
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)
    assert b"drill" not in second.http.s3("GET", "/files").body


def test_a_standby_repairs_bit_rot_and_a_replaced_drive_from_the_primary(site):
    first, second = start_pair(site, standby_drives=3, timings={"chunk_scrub_s": 30.0})
    bodies = {f"k{number}": site.put(f"k{number}", 75_000 + number) for number in range(32)}
    wait_until_caught_up(second)
    second.running.stop()
    assert replicas_below(second.drives[2].folder)
    second.drives[2].erase()
    replicas_of(second)[0].flip(-1)
    site.launch(second)
    time.sleep(90)
    second.wait_ok()
    assert "incomplete" not in promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_a_standby_with_a_damaged_database_copies_it_again(site):
    first, second = start_pair(site)
    bodies = store_objects(site)
    wait_until_caught_up(second)
    second.running.stop()
    file = second.folder / "meta-1/standby/current/data.mdb"
    file.write_bytes(file.read_bytes().replace(bodies["k100"], bytes(100)))
    site.launch(second)
    time.sleep(20)
    assert wait_until_caught_up(second)["received_bytes"] < 1_000_000
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_a_chunk_that_the_primary_has_lost_is_reported_and_does_not_stall_the_standby(site):
    first, second = start_pair(site)
    second.running.stop()
    site.put("lost", 500_000)
    replicas_of(first)[0].zero()
    body = site.put("later")
    site.launch(second)
    assert wait_for_state(first, "incomplete")["missing_chunks"] == 1
    assert "it lacks 1 chunk" in second.run("standby", "promote", "--yes", code=None)
    assert first.http.s3("DELETE", "/files/lost").status == 204
    wait_for_state(second, timeout_s=900)
    promote_without_primary(first, second)
    assert_objects(second.http, {"later": body})


def test_garbage_waits_for_an_absent_standby_and_is_then_deleted_at_both_sites(site):
    first, second = start_pair(site, timings=QUICK_GARBAGE)
    site.put("old", 500_000)
    wait_until_caught_up(second)
    second.running.stop()
    site.put("brief", 400_000)
    for key in ("old", "brief"):
        assert first.http.s3("DELETE", f"/files/{key}").status == 204
    wait_for_state(first, "silent")
    assert (first.status()["state"], len(replicas_of(first))) == ("degraded", 2)
    site.launch(second)
    wait(lambda: replicas_of(first) + replicas_of(second), lambda found: not found)


def test_a_primary_drops_its_log_for_an_absent_standby_which_then_reuses_its_chunks(site):
    first, second = start_pair(site, limits=SHORT_LOG)
    first.run("settings", "set", "mirror.enabled=false")
    bodies = store_objects(site)
    wait_until_caught_up(second)
    second.running.stop()
    for _ in range(200):
        bodies["inline"] = site.put("inline", 4000)
        time.sleep(0.1)
    site.launch(second)
    assert wait_until_caught_up(second)["received_bytes"] < 500_000
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_a_limited_standby_falls_behind_and_a_forced_promotion_names_the_waiting_revocation(site):
    first, second = start_pair(site, "--bandwidth=20KiB")
    first.run("user", "add", "leaver")
    alerts = []
    hook = site.webhook(lambda posted: alerts.append(posted.body) or 200)
    second.run("settings", "set", f"alerts.webhook={hook.url}")
    wait_until_caught_up(second)
    site.put("large", 4_000_000)
    first.run("user", "remove", "leaver")
    assert wait_for_state(first, "behind")["lag_bytes"] >= 4_000_000
    wait(lambda: b"is behind" in b"".join(alerts))
    assert "2 later changes:\n  RemoveUser leaver\n  PutObject files/large" in second.run(
        "standby", "promote", "--force", "--plan"
    )
    first.run("standby", "set", "second", "--bandwidth=0")
    wait_for_state(second, timeout_s=10)


def test_keys_settings_locks_and_classes_work_after_a_promotion_onto_one_drive(site):
    first, second = start_pair(site, drives=4)
    sealed = {"x-amz-server-side-encryption": "AES256"}
    assert first.http.s3("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"}).status == 200
    first.run("class", "add", "STANDARD_IA", "--copies=2")
    first.run("cluster-key", "rotate")
    first.run("settings", "set", "compress=true")
    body = random_bytes(50_000)
    assert first.http.s3("PUT", "/files/sealed", body, sealed).status == 200
    second.run("standby", "promote", "--yes")
    assert_objects(second.http, {"sealed": body})
    assert "compress = true" in (second.folder / "cluster.toml").read_text()
    assert second.http.s3("PUT", "/locked/k", body).status == 200
    assert second.http.s3("PUT", "/files/cold", body, {"x-amz-storage-class": "STANDARD_IA"}).status == 200
    second.running.stop()
    site.launch(second)
    assert wait(second.status, lambda found: found.get("ready"))["role"] == "primary"


def test_a_primary_serves_again_if_its_operator_gives_up_the_promoted_standby(site):
    first, second = start_pair(site)
    second.run("standby", "promote", "--yes")
    second.running.stop()
    assert "--force" in first.run("standby", "remove", "second", code=None)
    first.run("standby", "remove", "second", "--force")
    first.wait_ok()
    site.put("k")


def test_a_primary_that_starts_with_a_read_only_member_serves_reads_and_refuses_writes(site):
    def refuse(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    first, _ = start_pair(site)
    bodies = store_objects(site)
    with site.stopped():
        Member.__init__, unwritable._try_write = refuse, lambda *_: OSError(errno.EROFS, "Read-only file system")
    assert wait(lambda: first.http.s3("PUT", "/files/new"), retried=OSError).status == 503
    assert_objects(first.http, bodies)


def test_two_promotions_at_once_both_succeed(site):
    _, second = start_pair(site)
    for running in [second.begin("standby", "promote", "--yes") for _ in range(2)]:
        assert "this site is the primary" in running.finish()


def test_a_standby_keeps_its_state_if_the_primary_returns_from_an_older_copy(site):
    first, second = start_pair(site)
    with site.stopped():
        shutil.copytree(first.folder, old := site.mode.root / "old", ignore=shutil.ignore_patterns("run"))
    first.wait_ok()
    bodies = store_objects(site)
    wait_until_caught_up(second)
    with site.stopped():
        first.drives[0].swap_contents(old)
    first.running.wait_for("ready")
    for number in range(40):
        site.put(f"other-{number}", 10)
    time.sleep(20)
    assert "gone back" in standby_facts(first)["problem"]
    assert "has all its changes" not in second.run("standby", "promote", "--force", "--yes")
    assert_objects(second.http, bodies)
    first.running.stop()
    add_standby(site, second, first, name="first")
    first.running.wait_for("have run on their own from an older state|is a standby")
    assert "--discard-newer" in first.running.finish(code=1)


def test_an_idle_pair_writes_nothing(site):
    first, second = start_pair(site)
    store_objects(site)
    time.sleep(700)  # a seed begins at midnight, when the drives stay awake for ten minutes

    def files():
        found = (file for one in (first, second) for file in one.folder.rglob("*") if file.is_file())
        return {file: (file.stat().st_mtime_ns, file.stat().st_size) for file in found}

    before = files()
    time.sleep(400)
    changed = files().items() - before.items()
    assert not changed, changed
    assert standby_facts(first)["state"] == "current"


def test_a_standby_that_has_lost_its_metadata_drive_keeps_its_other_chunks_despite_power_cuts(site):
    first, second = start_pair(site, drives=3, standby_drives=3)
    bodies = store_objects(site)
    wait_until_caught_up(second)
    second.running.stop()
    second.drives[0].erase()
    site.launch(second)
    second.running.wait_for("at the primary, and start with the new token")
    second.running.process.wait()
    first.run("standby", "remove", "second")
    add_standby(site, first, second)
    for attempt in range(1, 25):
        time.sleep(0.0015 * attempt)
        assert second.running.process.poll() is None, second.running.said
        second.cut_power()
        boot(second.host)
        site.launch(second)
    assert wait_until_caught_up(second)["received_bytes"] < 500_000
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_a_standby_takes_a_new_drive_and_frees_space_after_its_promotion(site):
    _, second = start_pair(site, standby_drives=2, timings=QUICK_GARBAGE)
    site.put("k", 500_000)
    second.running.stop()
    second.drives.append(second.new_drive("c"))
    second.command.insert(3, second.drives[-1].folder)
    site.launch(second)
    wait(second.status, lambda found: found["state"] == "ok" and len(found["chunkds"]) == 3)
    second.run("standby", "promote", "--yes")
    second.run("resume", "--yes")
    assert len(second.wait_ok()["members"]) == 3
    assert second.http.s3("DELETE", "/files/k").status == 204
    wait(lambda: not replicas_of(second))


def test_a_nearly_full_primary_frees_its_garbage_and_the_standby_skips_to_a_complete_state(site):
    first, second = start_pair(site, timings=QUICK_GARBAGE)
    second.running.stop()
    site.put("brief", 400_000)
    for _ in range(300):  # the standby then gets the deletion in a later batch
        bodies = {"inline": site.put("inline", 4000)}
    assert first.http.s3("DELETE", "/files/brief").status == 204
    first.drives[0].free_bytes = 300 << 20
    wait(lambda: not replicas_of(first))
    site.launch(second)
    wait_until_caught_up(second)
    assert (second.folder / "run/api-1.log").read_text().count("standby_copied") == 2
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)
    assert second.http.s3("GET", "/files/brief").status == 404


def test_a_planned_promotion_lets_the_primary_serve_until_a_large_upload_has_arrived(site):
    first, second = start_pair(site, "--bandwidth=50KiB")
    bodies = {"large": site.put("large", 3_000_000)}
    promoting = second.begin("standby", "promote", "--yes")
    promoting.wait_for("catching up")
    bodies["later"] = site.put("later")
    assert "has all its changes" in promoting.finish()
    assert_objects(second.http, bodies)
    assert first.http.s3("GET", "/files/later").status == 503


def test_no_standby_is_ok_while_its_primary_is_fenced(site):
    first, second = start_pair(site)
    add_standby(site, first, third := site.new_server(), name="third")
    bodies = store_objects(site)
    wait_until_caught_up(third), wait_until_caught_up(second)
    drain, RunningStandby._drain = RunningStandby._drain, hang
    promoting = second.begin("standby", "promote", "--yes")
    wait(lambda: first.http.s3("GET", "/files/k100").status == 503, pause_s=0.1)
    promoting.process.kill()
    assert "`trilith standby promote` finishes" in wait_for_state(second, "failing")["problem"]
    assert "second has replaced its primary" in wait_for_state(third, "failing")["problem"]
    assert "second has replaced" in third.run("standby", "promote", "--yes", code=None)
    assert "second has replaced" in third.run("standby", "promote", "--force", "--plan")
    RunningStandby._drain = drain
    second.signal("api-1")
    wait_for_state(third), wait_until_caught_up(second)
    assert "has all its changes" in second.run("standby", "promote", "--yes")

    third.running.stop()
    add_standby(site, second, third, name="third", more=["--discard-newer"])
    assert wait_until_caught_up(third)["received_bytes"] < 500_000
    promote_without_primary(second, third)
    assert_objects(third.http, bodies)


def test_a_standby_that_gets_the_address_of_the_primary_does_not_take_itself_for_it(site):
    first, second = start_pair(site)
    first.running.stop()
    address = first.address
    first.readdress("192.0.2.99")
    second.readdress(address)
    wait(lambda: "leads to the standby itself" in standby_facts(second).get("problem", ""))
    assert "the old primary is not fenced" in second.run("standby", "promote", "--force", "--yes")
    time.sleep(10)

    def is_calling():
        return any("is not fenced" in one for one in second.status()["reasons"])

    assert is_calling()
    second.run("standby", "add", "second")
    second.run("standby", "remove", "second")
    assert json.loads(second.run("standby", "list", "--json").stdout)["standbys"] == []
    assert is_calling()
    second.run("standby", "remove", "second")
    wait(lambda: not is_calling())


def test_writes_after_a_lifted_fence_are_not_discarded_silently_when_the_log_lacks_the_fence(site):
    first, second = start_pair(site, limits=SHORT_LOG)
    first.run("settings", "set", "mirror.enabled=false")
    second.run("standby", "promote", "--yes")
    wait(lambda: "HandoverUnderWay" not in first.run("standby", "remove", "second", "--force", code=None), pause_s=1)
    first.wait_ok()
    for _ in range(200):
        site.put("inline", 4000)
        time.sleep(0.1)
    first.running.stop()
    add_standby(site, second, first, name="first")
    first.running.wait_for("only this site has at least|is a standby")
    assert "PutObject files/inline" in first.running.said


def test_a_first_copy_continues_after_a_restart(site):
    replica.PAGE_CHUNKS, looked_up, ensure = 2, [], StandbyContent.ensure

    async def record_and_ensure(self, chunks, **options):
        looked_up.extend(one.chunk_id for one in chunks)
        return await ensure(self, chunks, **options)

    StandbyContent.ensure = record_and_ensure
    site.start()
    bodies = {f"k{number}": site.put(f"k{number}", 100_000) for number in range(20)}
    add_standby(site, first := site.servers[0], second := site.new_server(), "--bandwidth=20KiB")
    wait(lambda: len(looked_up) >= 14, timeout_s=200, pause_s=1)
    second.cut_power()
    boot(second.host)
    site.launch(second)
    wait_until_caught_up(second)
    assert [looked_up.count(one) for one in looked_up[:8]] == 8 * [1]
    promote_without_primary(first, second)
    assert_objects(second.http, bodies)


def test_commands_at_the_wrong_site_say_where_they_belong(site):
    first, second = start_pair(site)
    for words in (("add", "other"), ("set", "second", "--bandwidth=1MiB"), ("remove", "second")):
        assert "at the primary" in second.run("standby", *words, code=1)
    for words in (("drill",), ("promote", "--yes")):
        assert "not a standby" in first.run("standby", *words, code=1)
    third, variables = site.new_server(), {"TRILITH_STANDBY": first.run("standby", "add", "third").stdout}
    assert "only `trilith server FOLDER`" in third.run("up", third.folder, "--detach", env=variables, code=None)
    assert not (third.folder / "cluster.toml").exists()
    first.running.stop()
    assert "leave out --standby" in first.run("server", first.folder, env=variables, code=None)


def test_a_promoted_server_keeps_its_command_line_after_a_recovery(site):
    first, second = start_pair(site)
    bodies = store_objects(site)
    wait_until_caught_up(second)
    promote_without_primary(first, second)
    second.run("standby", "remove", "second")
    second.wait_ok()
    second.running.stop()
    shutil.rmtree(second.folder / "meta-1")
    second.run("recover", second.folder, "--yes")
    second.down()
    site.launch(second)
    second.wait_ok()
    assert_objects(second.http, bodies)


def test_damage_at_the_primary_is_not_taken_for_damage_of_the_standby(site):
    first, second = start_pair(site)
    site.fail_in("api-1", StandbyCalls, "_fetch_chunks", Corrupt("RowRot", "a row is damaged"))
    site.put("k")
    assert "the primary has damaged data" in wait_for_state(second, "failing")["problem"]
    assert "incomplete" not in promote_without_primary(first, second)


def test_a_drill_accepts_the_refusals_that_the_primary_has_too_and_no_others(site):
    first, second = start_pair(site)
    key = random_bytes(32)
    customer = {"algorithm": b"AES256", "key": b64encode(key), "key-md5": b64encode(md5(key).digest())}
    headers = {f"x-amz-server-side-encryption-customer-{name}": one.decode() for name, one in customer.items()}
    local = Http(ConnectionSettings("http://127.0.0.1:9000", *site.key), first)
    assert local.s3("PUT", "/files/sealed", b"secret", headers).status == 200
    wait_until_caught_up(second)
    assert "the root key was refused 1 request" in second.run("standby", "drill")

    def refuse(*_given):
        raise Refused("NoSuchBucket", "the bucket does not exist")

    S3Client.send_bytes = refuse
    assert "files accepts no write" in second.run("standby", "drill", code=8)
