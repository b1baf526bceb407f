"""The remedies for background work that hangs or fails."""

import dataclasses
import shutil
import time

from api.core.data.nodes import Nodes
from api.core.kms import problems
from api.core.kms.vault import CredentialsExpiry
from api.operator.status import bucket_snapshots, jobs, lifecycle, report
from api.runtime.workers import states, worker
from api.steward.lease import StewardLease
from tests.driver import KEY, hang, wait
from tests.remedies.cases import repairs


def start_hanging(site, name, **options):
    """Start a server in which one worker hangs, until its process is restarted."""
    report.STALLED_S = lifecycle.STALLED_S = jobs.STALLED_S = bucket_snapshots.LATE_S = 8
    repeat = worker._run_worker_loop
    worker._run_worker_loop = lambda one, *rest: repeat(
        dataclasses.replace(one, step=hang) if one.name == name else one, *rest
    )
    site.start(**options)
    wait(lambda: [one["name"] for one in site.status()["workers"]], lambda names: name in names)
    worker._run_worker_loop = repeat
    site.put("k")


@repairs("workers", "hangs", "process restart")
def test_a_worker_hangs(site):
    start_hanging(site, "down_disks")
    usual, states.STUCK_S = states.STUCK_S, 10
    site.follow()
    states.STUCK_S = usual


def start_without_lease(site):
    report.STALLED_S, usual, StewardLease.hold = 8, StewardLease.hold, hang
    site.start()
    StewardLease.hold = usual


@repairs("workers", "no steward holds the lease", "process restart")
def test_the_steward_does_not_take_the_lease(site):
    start_without_lease(site)
    site.follow()


@repairs("slices", "no steward works on", "process restart")
def test_the_steward_takes_no_slices(site):
    start_without_lease(site)
    site.follow()


@repairs("lifecycle", "no scan has advanced", "process restart")
def test_lifecycle_hangs(site):
    start_hanging(site, "lifecycle")
    site.run("lifecycle", "set", "files", "--expire-days", "1")
    site.follow()


@repairs("bucket_snapshots", "a scheduled snapshot", "process restart")
def test_a_scheduled_snapshot_is_late(site):
    start_hanging(site, "past")
    site.run("bucket", "set", "files", "--snapshot-every", "1h", "--keep", "2")
    site.follow()


def begin_restore(site):
    site.run("bucket", "snapshot", "files", "good")
    site.http.s3("DELETE", "/files/k")
    site.run("bucket", "restore", "files", "--to", "good", "--yes", "--no-wait")


@repairs("jobs", "it is making no progress", "process restart")
def test_a_job_hangs(site):
    start_hanging(site, "bucket_jobs")
    begin_restore(site)
    site.follow()
    wait(lambda: site.http.s3("GET", "/files/k").status == 200)


@repairs("jobs", "it is blocked", "job show")
def test_a_job_waits_for_a_disk(site):
    start_hanging(site, "bucket_jobs")
    begin_restore(site)
    Nodes.has_no_starting_daemons = lambda _nodes: False  # as while daemons keep restarting
    site.run("process", "stop", "chunk-1", "--force")
    site.run("process", "restart", "steward-1")
    assert "are not responding" in site.follow()
    site.run("process", "start", "chunk-1")


@repairs("inventory", "is making no progress", "process restart")
def test_an_inventory_hangs(site):
    start_hanging(site, "inventory")
    site.run("inventory", "add", "files", "files/reports")
    site.follow()


@repairs("inventory", "is blocked", "inventory list")
def test_an_inventory_waits_for_a_disk(site):
    site.start(limits={"inline_bytes": 0})
    site.put("k")
    site.run("process", "stop", "chunk-1", "--force")
    site.run("inventory", "add", "files", "files/reports")
    assert "disk" in site.follow()
    site.run("process", "start", "chunk-1")


@repairs("rewrites", "it is making no progress", "process restart")
def test_a_rewrite_hangs(site):
    start_hanging(site, "rewriting")
    site.run("bucket", "set", "files", "--encrypt", "--existing")
    site.follow()


@repairs("rewrites", "it is blocked", "bucket show")
def test_a_rewrite_waits_for_its_key(site):
    start_hanging(site, "rewriting")
    site.run("kms", "add", "pay")
    site.run("bucket", "set", "files", "--encrypt", "--key", "pay", "--existing")
    site.run("kms", "disable", "pay")
    site.run("process", "restart", "steward-1")
    assert "disabled" in site.follow()
    site.run("kms", "enable", "pay")


def encrypt(site):
    site.run("kms", "add", "pay")
    site.run("bucket", "set", "files", "--encrypt", "--key", "pay")
    site.put("sealed")


@repairs("encryption", "rewrapping after a key rotation is making no progress", "process restart")
def test_rewrapping_hangs(site):
    start_hanging(site, "rewrapping")
    encrypt(site)
    site.run("kms", "rotate", "pay", "--no-wait")
    site.follow()


@repairs("encryption", "cannot be used", "kms list")
def test_a_host_has_a_wrong_cluster_key(site):
    site.start("--members=1", command="up")
    encrypt(site)
    right = (file := site.folder / "cluster.key").read_text()
    with site.stopped():
        file.write_text(64 * "a")
    assert "cluster key" in site.follow()
    file.write_text(right)


@repairs("encryption", "expires at", "kms list")
def test_a_token_for_vault_ends_soon(site):
    """The simulator has no Vault, so the test gives the result of the probe."""

    async def find(_problems, _keys):
        return problems.NamedKeyHealth(
            expiries={"pay": CredentialsExpiry(what="token", at_s=time.time() + 60, remedy="renew it")}
        )

    site.start()
    encrypt(site)
    usual, problems.KeyHealthChecker.check_keys = problems.KeyHealthChecker.check_keys, find
    assert "renew it" in site.follow()
    problems.KeyHealthChecker.check_keys = usual


@repairs("pause", "runs on a copy of its folders", "resume")
def test_a_moved_server_sends_its_events_once_it_is_resumed(site):
    site.start()
    hook = notify(site, 503)
    with site.stopped():
        shutil.copytree((member := site.folder / "meta-1").rename(site.folder / "old"), member)
        shutil.rmtree(site.folder / "old")
        posted = []
        hook.respond = lambda one: posted.append(one) or 200
    site.problem()
    time.sleep(120)
    assert not posted
    site.follow("--yes")
    wait(lambda: len(posted) >= 20)


def notify(site, status, *options):
    hook = site.webhook()
    site.run("target", "add", "hook", hook.url, *options)
    site.run("notification", "add", "files", "hook")
    hook.respond = lambda _posted: status
    for number in range(20):
        site.http.s3("PUT", f"/files/{number}")
    return hook


@repairs("notifications", "behind", "target list")
def test_a_target_refuses_events(site):
    site.start()
    hook = notify(site, 503)
    assert "503" in site.follow()
    hook.respond = lambda _posted: 200


@repairs("notifications", "nothing is being delivered", "process restart")
def test_the_delivery_of_events_hangs(site):
    start_hanging(site, "subscriptions")
    notify(site, 200)
    site.follow()


@repairs("feeds", "rejects writes", "target list")
def test_a_target_blocks_a_bucket(site):
    site.start(limits={"feed_bytes_max": 1000})
    hook = notify(site, 503, "--block-writes")
    assert "hook" in site.follow()
    hook.respond = lambda _posted: 200


def replicate(site):
    site.run("bucket", "add", "far")
    for name in ("files", "far"):
        site.run("bucket", "set", name, "--versioning")
    key = "--login", KEY[0], "--password-file", site.file("password", KEY[1])
    site.run("target", "add", "far", f"s3+http://{site.servers[0].host.address}:9000/far", *key)
    site.run("replication", "add", "files", "far")


@repairs("replication", "replication of", "target test")
def test_the_bucket_of_a_target_is_gone(site):
    site.start()
    replicate(site)
    site.run("bucket", "remove", "far")
    site.put("k")
    assert "far" in site.follow(code=5)
    site.run("bucket", "add", "far")
    site.run("bucket", "set", "far", "--versioning")


@repairs("replication", "replication of", "replication list")
def test_a_target_refuses_a_version(site):
    site.start()
    replicate(site)
    site.run("bucket", "set", "far", "--quota", "1000")
    site.put("k")
    assert "Quota" in site.follow()
    site.run("bucket", "set", "far", "--quota", "1G")


@repairs("replication", "it is making no progress", "process restart")
def test_replication_hangs(site):
    start_hanging(site, "replication")
    replicate(site)
    site.follow()
