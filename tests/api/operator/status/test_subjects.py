"""Each subject of the status is broken, and its finding appears in the command, the console's data and the metrics."""

import json
import shutil
import socket
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from api.app import build_api_process
from api.core.data.worker_reports import read_workers
from api.core.kms.registry import reseal_named_keys
from api.operator.status import backups, bucket_snapshots, jobs, lifecycle, notifications, report
from api.operator.status.handler import FINDINGS_MAX, METADATA_SECTIONS, SUBJECTS
from api.protocols.origin import edge_status as edge_facts
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from api.runtime.server import audit_log
from api.runtime.workers import states
from api.steward.host_sync.items import SETTING_PREFIX
from api.steward.lease import StewardLease
from chunkd import pollers
from cluster.config import S3Config, TakeoverConfig
from cluster.errors import Unavailable
from cluster.feature_level import LEVEL_MIN
from cluster.identity import Credentials
from cluster.ldap import LdapConfig
from cluster.limits import Limits
from cluster.local.public import CERTIFICATE
from cluster.local.server_layout import ServerLayout
from cluster.sealing import Sealer
from cluster.waits import ResourcePressure
from cluster.work_folder import FINDINGS_FILE, ServerFolder
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import (
    BackupProgress,
    BackupSchedule,
    RecordBackupCleanupError,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.commands.buckets import DeleteBucket, SetScheme
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.edges import EdgeReport
from metaraft.protocol.commands.lifecycle import SetLifecycle
from metaraft.protocol.model import CODED_BYTES_MIN, ErasureCoded, Replicated
from metaraft.protocol.queries.edges import ListEdges
from metaraft.protocol.queries.replication import ListLinks
from metaraft.protocol.upgrade import SAFETY_FIXES
from tests.api.core.inventory.site import configuration
from tests.api.operator.console.signed_in import Browser
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import disk_id, parse_command, spread, watched, watching
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.steward.host_sync.hosts import settle, three_hosts
from tests.api.steward.replication.sites import document, rule, two_sites
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET, WholeCluster
from tests.driver import hang
from tests.folders import short_folder
from tests.metaraft.mirror.drives import Drives
from tests.polling import TIMEOUT_S, until
from tests.replicas import OPEN_STORES
from tests.steady import skip_idle_time

CASES = []


def breaks(subject, text, command, severity="degraded", *, is_dated=False):
    """Register a scenario, which yields the broken cluster. `is_dated`: the cluster stores when the fault began."""

    def register(scenario):
        expected = (subject, text, command, severity, is_dated)
        CASES.append(pytest.param(*expected, asynccontextmanager(scenario), id=scenario.__name__))

    return register


async def send(w, method, path, body):
    app = w.cluster.apps.object if path.startswith("/buckets") else w.cluster.apps.operator
    response = await w.cluster.call(method, path, msgspec.json.encode(body), app=app)
    assert response.status < 300, response.body


@asynccontextmanager
async def dead_webhook(*, blocks=False, **options):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with watched(stewards=1, **options) as w:
            url = f"http://127.0.0.1:{closed.getsockname()[1]}"
            await send(w, "POST", "/targets", {"name": "hook", "url": url, "blocks": blocks})
            await send(
                w, "POST", "/notifications/default", {"id": "a", "target": "hook", "events": ["s3:ObjectCreated:*"]}
            )
            for number in range(20):
                await w.cluster.put(f"/objects/{number}")
            await w.cluster.start("steward-1")
            yield w


@breaks("hosts", "the host 10.0.0.3 is down", "up --detach")
async def a_host_stops(patch):
    spread(patch, {})
    async with watched() as w:
        await w.facts()
        await w.cluster.stop("chunk-3")
        yield w


@breaks("hosts", "the host 10.0.0.3 is down", "up --detach --dir <FOLDER>")
async def a_host_whose_folder_is_unknown_is_down(patch):
    spread(patch, {})
    known = pollers.PollerReport
    patch.setattr(pollers, "PollerReport", lambda *values, **named: replace(known(*values, **named), folders={}))
    async with watched() as w:
        await w.facts()
        await w.cluster.stop("chunk-3")
        yield w


@breaks("level", "these safety fixes wait for it: a lock holds; a fence holds", "level --raise 8", "advice")
async def a_higher_level_is_available(patch):
    patch.setitem(SAFETY_FIXES, LEVEL_MIN + 1, ("a lock holds", "a fence holds"))
    async with watched(level=LEVEL_MIN) as w:
        yield w


@asynccontextmanager
async def certificate_that_lasts(left):
    key, name, now = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=s3"), datetime.now(UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + left).sign(key, SHA256())
    async with watched() as w:
        folder = w.cluster.config.path(w.cluster.config.identity.tls)
        folder.mkdir(exist_ok=True)
        (folder / CERTIFICATE).write_bytes(made.public_bytes(Encoding.PEM))
        yield w


@breaks("certificates", "has expired", "certificate set", is_dated=True)
async def a_certificate_has_expired(_patch):
    async with certificate_that_lasts(timedelta(0)) as w:
        yield w


@breaks("certificates", "expires at", "certificate set", "advice")
async def a_certificate_expires_soon(_patch):
    async with certificate_that_lasts(timedelta(13)) as w:
        yield w


@breaks("mirrors", "meta-1 has no current mirror of the metadata (chunk-", "disk list")
async def no_drive_takes_the_mirror(patch):
    Drives(patch).faults = {f"chunk-{number}": OSError("read-only") for number in (1, 2, 3)}
    async with watched(members=1) as w:
        yield w


@breaks("members", "meta-1 does not respond", "process restart meta-1")
async def a_member_stops(_patch):
    async with watched() as w:
        await w.cluster.stop("meta-1")
        yield w


@breaks("disks", "chunk-2 is down", "process restart chunk-2")
async def a_disk_stops(_patch):
    async with watched() as w:
        await w.facts()
        await w.cluster.stop("chunk-2")
        yield w
        assert (await w.facts())["findings"][0]["folder"] == f"{w.cluster.config.base}/chunk-2"


@breaks("services", "steward-1 is down", "process restart steward-1")
async def a_steward_does_not_start(patch):
    patch.setattr(pollers, "DOWN_S", 0.0)
    async with watched(stewards=1) as w:
        yield w


@breaks("workers", "the worker audit_file of api-1 has failed", "logs api-1", is_dated=True)
async def the_audit_log_cannot_be_written(patch):
    patch.setattr(audit_log, "BATCH_S", 0.0)
    async with watched() as w:
        shutil.rmtree(folder := w.cluster.config.path("audit"))
        folder.touch()
        await w.cluster.put("/objects/a")
        yield w


@breaks("workers", "the worker lifecycle of steward-1 has failed", "logs steward-1", is_dated=True)
async def a_worker_of_the_steward_always_fails(_patch):
    async with watched(stewards=1) as w:
        await w.commit(SetLifecycle("default", b"\xc1"))
        await w.cluster.start("steward-1")
        yield w
        found, worker = await scrape(w.cluster), {"service": "steward-1", "worker": "lifecycle"}
        assert value(found, "trilith_worker_failing", **worker) == 1
        assert value(found, "trilith_worker_error_timestamp_seconds", **worker) > 0


@breaks("slices", "no steward works on 64 of 64 partitions", "process restart steward-1")
async def the_only_steward_takes_no_slices(patch):
    patch.setattr(StewardLease, "hold", hang)
    async with watched(stewards=1) as w:
        await w.cluster.start("steward-1")
        yield w
        assert value(await scrape(w.cluster), "trilith_steward_slices", service="steward-1") == 0


@breaks("replicas", "1 chunk has too few replicas", "check --repair")
async def a_replica_rots(_patch):
    async with watched(1) as w:
        file = w.files()[0]
        file.zero()
        node = w.cluster.apps.nodes.node(disk_id(int(file.disk.name[-1])))
        await node.report_corrupt_replica(bytes.fromhex(file.name), deadline=trio.current_time() + TIMEOUT_S)
        yield w


@breaks("packs", "chunk-1 cannot free the space of deleted chunks", "process restart chunk-1")
async def a_pack_cannot_be_opened_for_compaction(_patch):
    async with watched(1) as w:
        replica = w.files()[0]
        pack = replica.locate().path
        replica.unlink()
        pack.symlink_to(pack.rename(replica.disk / "moved"))
        await trio.to_thread.run_sync(OPEN_STORES[replica.disk].compact)
        yield w


@breaks("protection", "chunk-4 is on the host of chunk-2", "disk set chunk-4 --zone z2")
async def a_disk_is_in_a_wrong_zone(patch):
    spread(patch, {4: 2})
    async with watched(chunkds=4) as w:
        yield w


@breaks("codings", "too few disks for 1 bucket with erasure coding", "disk add NEW_FOLDER")
async def a_coding_lacks_a_disk(_patch):
    async with watched() as w:
        await w.commit(SetScheme("default", ErasureCoded(2, 1)))
        await w.commit(ChangeDisk(disk_id(1), weight=0))
        yield w


@breaks("classes", "too few disks for the class GLACIER", "class set GLACIER --disks NAMES")
async def a_class_lacks_a_disk(_patch):
    async with watched() as w:
        await send(w, "POST", "/classes", {"name": "GLACIER", "coded": "2+1"})
        await w.commit(ChangeDisk(disk_id(1), weight=0))
        yield w


@breaks("encryption", "the key pay cannot be used", "kms list")
async def a_key_is_sealed_by_another_cluster_key(_patch):
    async with watched() as w:
        await send(w, "POST", "/kms", {"name": "pay"})
        await reseal_named_keys(
            MetaCalls(w.cluster.apps.meta, w.cluster.config.timings), Sealer(b"n" * 32, CLUSTER_KEY)
        )
        yield w


@breaks("replication", "replication of data to far: 1 version", "target test far", is_dated=True)
async def a_replication_never_copies_a_byte(patch):
    patch.setattr(report, "FAILING_S", TIMEOUT_S)
    async with two_sites() as (near, far), watching(near.cluster) as w:
        far.wire.is_truncated = True
        await near.put("k", b"12345")
        await near.replicate()
        await until(near.link, lambda link: link["error"])
        await w.shows("ok", 0, "advice:\n", "replication of data to far")  # the first retries are no problem
        patch.setattr(report, "FAILING_S", 0.0)
        yield w
        [(_, since_ms)] = (await w.cluster.apps.meta.read(ListLinks(), deadline=trio.current_time() + TIMEOUT_S)).links
        assert (await w.facts())["findings"][0]["since"] == iso_time(since_ms)
        far.wire.is_truncated = False
        await near.caught_up()
        await until(w.status, lambda shown: "replication of" not in shown[1])
        assert "replication of" not in await w.shows("ok", 0)
        assert "facts:\n  replication of data to far: up to date\n" in (await w.status("--all"))[1]


@breaks("replication", "replication of data to far: 1 version", "replication list data", is_dated=True)
async def a_target_responds_but_takes_no_version(_patch):
    async def is_put(line):
        return line.startswith("PUT /data/k")

    async with two_sites() as (near, far), watching(near.cluster) as w:
        far.wire.drops = is_put
        await near.put("k", b"12345")
        await near.replicate()
        yield w


@breaks("replication", "searching for existing versions; it is making no progress", None)
async def a_replication_stands_still_without_an_error(patch):
    patch.setattr(report, "STALLED_S", 0.0)
    async with two_sites() as (near, _), watching(near.cluster) as w:
        await near.ok("PUT", "/data?replication", document(rule()))
        yield w


@breaks("notifications", "the target hook is 20 changes", "target list", is_dated=True)
async def a_webhook_is_down(_patch):
    async with dead_webhook() as w:
        yield w


async def test_notifications_that_wait_are_not_up_to_date(monkeypatch):
    usual = notifications._sum_deliveries
    monkeypatch.setattr(notifications, "_sum_deliveries", lambda *given: replace(usual(*given), failing=0, lag_s=0))
    async with dead_webhook() as w:
        await until(w.facts, lambda facts: "notifications: 1 target, 20 changes waiting" in str(facts["notes"]))


@breaks("feeds", "the bucket default rejects writes", "target list")
async def a_feed_is_full(_patch):
    async with dead_webhook(blocks=True, limits=Limits(disk_reserve_bytes=0, feed_bytes_max=1000)) as w:
        yield w


@breaks("lifecycle", "1 due, but no scan has advanced", "process restart steward-1", is_dated=True)
async def no_steward_scans(patch):
    patch.setattr(lifecycle, "STALLED_S", 0)
    async with watched(stewards=1) as w:
        await w.commit(SetLifecycle("default", b"\x90"))
        yield w


@breaks("bucket_snapshots", "a scheduled snapshot of default is", "process restart steward-1", is_dated=True)
async def no_steward_takes_a_snapshot(patch):
    patch.setattr(bucket_snapshots, "LATE_S", 0)
    async with watched(stewards=1) as w:
        await send(w, "PUT", "/buckets/default/schedules", {"schedules": [{"every_s": 3600, "keep": 2}]})
        yield w


@breaks("jobs", "0 keys done; it is making no progress", "process restart steward-1", is_dated=True)
async def no_steward_restores(patch):
    patch.setattr(jobs, "STALLED_S", 0)
    async with watched(stewards=1) as w:
        await send(w, "POST", "/buckets/default/snapshots", {"label": "good"})
        await send(w, "POST", "/buckets/default/jobs", {"kind": "restore", "to": "good"})
        yield w


@breaks(
    "inventory", "1 inventory report: 0 objects listed; the work is making no progress", "process restart steward-1"
)
async def no_steward_makes_a_report(patch):
    patch.setattr(report, "STALLED_S", 0.0)
    async with watched(stewards=1) as w:
        await send(w, "PUT", "/buckets/default/inventories/one", configuration({"Bucket": "arn:aws:s3:::default"}))
        yield w


@breaks("inventory", "one of the bucket default has failed", "inventory list default", "advice", is_dated=True)
async def the_destination_of_an_inventory_is_gone(_patch):
    async with watched(stewards=1) as w:
        await w.cluster.put("/buckets/reports")
        await send(w, "PUT", "/buckets/default/inventories/one", configuration())
        assert (await root_of(w.cluster)("DELETE", "/reports")).status == 204
        await w.cluster.start("steward-1")
        yield w


@breaks("rewrites", "1 version left; it is blocked", "bucket show default")
async def the_steward_lacks_the_key_for_a_rewrite(_patch):
    async with watched(1, stewards=1) as w, watching(w.cluster, operator=False) as objects:
        assert (await objects.run("bucket", "set", "default", "--encrypt", "--existing"))[0] == 0
        await w.cluster.start("steward-1")
        yield w


@breaks("quotas", "the quota of bucket default is 100 % full", "bucket set default --quota-objects LIMIT", "advice")
async def a_quota_is_reached(_patch):
    async with watched(1) as w:
        await send(w, "PUT", "/buckets/default/quota", {"objects_max": 1})
        yield w


@breaks("grants", "cover more than a folder: 'default/docs/team' of the user ann", None, "advice")
async def permissions_have_a_partial_name(_patch):
    async with watched(1) as w:
        await w.facts()
        user = {"name": "ann", "buckets": ["default/docs/team", "default/a/"], "rights": ["read"], "partial_name": True}
        await send(w, "POST", "/users", user)
        yield w


@breaks("grants", "a bucket that does not exist: 'box' of the user ann", None, "advice")
async def permissions_have_outlived_their_bucket(_patch):
    async with watched(1) as w:
        await w.cluster.put("/buckets/box")
        await send(w, "POST", "/users", {"name": "ann", "buckets": ["box"], "rights": ["read"]})
        await w.commit(DeleteBucket("box"))
        yield w


@breaks("grants", "everybody may list the files of a website: default", None, "advice")
async def a_website_can_be_listed(_patch):
    async with watched(1) as w:
        await send(w, "PUT", "/buckets/default/website", {"index": "index.html"})
        await send(w, "PUT", "/buckets/default/access", {"access": "public-read"})
        yield w


@breaks("host_sync", "api-3 cannot apply the setting s3.of_a_later", "settings list")
async def a_host_cannot_apply_a_setting(_patch):
    with short_folder() as folder:
        async with three_hosts(folder) as (first, second, third):
            await settle(first, second, third)
            await first.share({SETTING_PREFIX + "s3.of_a_later_release": b"1"})
            await third.follow()
            apps = build_api_process(first.config, first.name, first.me, Credentials(ACCESS, SECRET), CLUSTER_KEY)
            for part in (apps.meta, apps.nodes):
                await first.nursery.start(part.run)
            async with watching(WholeCluster(first.config, apps, first.nursery)) as w:
                yield w


@breaks("edges", "the edge near has stopped reporting", "edge remove near", is_dated=True)
async def an_edge_falls_silent(patch):
    async with watched() as w:
        await send(w, "POST", "/edges", {"name": "near"})
        await w.shows("ok", 0, "the edge near has never reported")
        await w.cluster.apps.edges.store_edge_report("near", EdgeReport(), trio.current_time() + TIMEOUT_S)
        patch.setattr(edge_facts, "SILENT_AFTER_S", 0)
        yield w


@breaks("standbys", "the standby far has never connected", None)
async def a_standby_never_connects(_patch):
    async with watched() as w:
        await send(w, "POST", "/standbys", {"name": "far"})
        yield w


async def record_backup(w, progress, *, full=True, **end):
    meta = MetaCalls(w.cluster.apps.meta, w.cluster.config.timings)
    started = await meta.commit(StartBackup("/mnt/b", "host", full))
    await meta.commit(ReportBackup("/mnt/b", started.revision, progress, **end))


@breaks("backups", "the backup to /mnt/b has failed 2 times, last on host: NoRoom", "backup add /mnt/b", is_dated=True)
async def a_scheduled_backup_fails(_patch):
    async with watched() as w:
        await w.shows("ok", 0, "backup: no full backup; `trilith backup add FOLDER")
        await record_backup(w, BackupProgress(1, 4))
        await w.shows("ok", 0, "backup: none yet, in /mnt/b; running, 25 % done")
        await record_backup(w, BackupProgress(), ended=True)
        await w.commit(SetBackupSchedule("/mnt/b", BackupSchedule(86400)))
        await w.shows("ok", 0, "backup: full, ", " old, in /mnt/b; every day")
        await record_backup(w, BackupProgress(), ended=True, code="Interrupted")
        await w.shows("ok", 0, "Interrupted")
        await record_backup(w, BackupProgress(), ended=True, code="NoRoom")
        yield w


@breaks("backups", "did not finish: busy", "backup add /mnt/b --keep 3", is_dated=True)
async def old_runs_stay(_patch):
    async with watched() as w:
        await record_backup(w, BackupProgress(repaired_files=2, damaged_runs=1), ended=True)
        await w.commit(SetBackupSchedule("/mnt/b", BackupSchedule(86400, 3)))
        await w.shows("ok", 0, "repaired 2 damaged files", "1 earlier run incomplete")
        await w.commit(RecordBackupCleanupError("/mnt/b", "busy"))
        yield w


@breaks("backups", "the scheduled backup to /mnt/b is", "backup add /mnt/b", is_dated=True)
async def no_host_starts_a_scheduled_backup(patch):
    patch.setattr(backups, "LATE_S", 0)
    async with watched() as w:
        await w.commit(SetBackupSchedule("/mnt/b", BackupSchedule(86400)))
        yield w


@breaks("backups", "lacks 2 chunks", "backup add /mnt/b", is_dated=True)
async def a_backup_lacks_chunks(_patch):
    async with watched() as w:
        await record_backup(w, BackupProgress(lost_chunks=2), ended=True)
        await w.shows("ok", 0, "lacks 2 chunks", "backup: incomplete")
        await w.commit(SetBackupSchedule("/mnt/b", BackupSchedule(86400)))
        yield w


@breaks("backups", "cannot restore the objects rewritten since", "backup add NEW_FOLDER", "advice", is_dated=True)
async def a_rewrite_outdates_a_backup_of_the_metadata(_patch):
    async with watched(stewards=1) as w:
        await w.cluster.put("/objects/large", bytes(CODED_BYTES_MIN))
        await record_backup(w, BackupProgress(), full=False, ended=True)
        await w.commit(SetScheme("default", ErasureCoded(2, 1)))
        await w.cluster.start("steward-1")
        yield w


@breaks("proxies", "forwarded by 127.0.0.1", "settings set s3.trusted_proxies=127.0.0.1", "advice")
async def a_proxy_is_not_configured(_patch):
    async with watched() as w:
        await w.cluster.get("/objects", x_forwarded_for="203.0.113.7")
        yield w


@breaks("settings", "timings.trash_s is ambiguous: it counts as ", None)
async def a_stored_duration_is_ambiguous(_patch):
    async with watched(ambiguous_durations=(("timings.trash_s", "1M"),)) as w:
        yield w


@breaks("public_url", "leads only to 10.0.0.1", "settings set s3.public_url=", "advice")
async def the_public_url_is_one_of_three_hosts(patch):
    spread(patch, {})
    async with watched(members=3, s3=S3Config(public_url="https://10.0.0.1:9000")) as w:
        yield w


@breaks("ldap", "cannot read the file in ldap.bind_password_file", "ldap test")
async def a_host_lacks_the_password_for_the_directory(_patch):
    ldap = LdapConfig(urls=("ldaps://127.0.0.1",), bind_password_file="missing", policies={"cn=a": ("typo",)})
    async with watched(ldap=ldap) as w:
        await w.shows("degraded", 0, "refers to the policy typo, which does not exist")
        yield w


@breaks("folders", "the folder /d1 is empty", "disk replace chunk-1")
async def the_supervisor_finds_an_empty_mount_point(_patch):
    async with watched() as w:
        (run := w.cluster.config.path(w.cluster.config.run)).mkdir(exist_ok=True)
        (run / FINDINGS_FILE).write_text('[["degraded", "the folder /d1 is empty", ["disk", "replace", "chunk-1"]]]')
        yield w


@breaks("layout", "a better layout is available: the objects in weak get 3 copies", "disk layout --improve", "advice")
async def a_bucket_of_a_server_has_one_copy(patch):
    folders = [ServerFolder(f"/d{n}", (f"chunk-{n}", *["meta-1"] * (n == 1)), works=True) for n in (1, 2, 3)]
    for module in ("api.operator.status.layout", "api.operator.admin.disks.server_state"):
        patch.setattr(f"{module}.server_folders", lambda _base: folders)
        patch.setattr(f"{module}.read_layout", lambda _config: ServerLayout(3))
    async with watched() as w:
        await send(w, "PUT", "/buckets/weak", {})
        await w.commit(SetScheme("weak", Replicated(1)))
        yield w


@breaks("takeover", "left out 2 items: photos/a, ...", None, "advice")
async def a_takeover_has_left_objects_out(_patch):
    state = TakeoverConfig(fingerprint="", finished="2026-01-01T00:00:00Z", losses=2, first_losses=("photos/a",))
    async with watched() as w:
        msgspec.structs.force_setattr(w.cluster.config, "takeover", state)
        yield w


@breaks("pause", "none is freed while the cluster is paused", "resume")
async def a_restored_cluster_fills_its_disks(patch):
    patch.setattr("api.core.data.nodes.NodeState.nearly_full", True)
    async with watched(restored=True) as w:
        yield w


@breaks("garbage", "garbage collection is behind: 1 chunk is due", "disk list", "advice")
async def a_daemon_keeps_its_garbage(patch):
    patch.setattr("api.operator.status.garbage.BEHIND_S", -1.0)
    patch.setattr("chunkd.store.seen_revisions.SeenRevisions.upper_bound", lambda *_: 2**62)
    async with watched(objects=1, stewards=1, horizon_s=1.0) as w:
        await w.cluster.call("DELETE", "/objects/k0")
        await w.cluster.start("steward-1")
        yield w


@breaks("pause", "garbage collection are paused", "resume", "advice")
async def a_restored_cluster_has_undelivered_events(patch):
    patch.setattr(backups, "LATE_S", 0)
    async with dead_webhook(restored=True) as w:
        await w.commit(SetBackupSchedule("/mnt/b", BackupSchedule(86400)))
        await until(w.facts, lambda facts: any(one["state"] == "paused" for one in facts["workers"]))
        await until(w.facts, lambda facts: any(one["slices"] for one in facts["services"]))
        await until(lambda: read_workers(w.cluster.apps.nodes), lambda reports: reports.steward)  # it holds the lease
        patch.setattr(report, "STALLED_S", 0.0)
        patch.setattr("api.operator.status.notifications.LATE_S", 0)
        yield w


@breaks("speed", "the processors of this host are busy: an API process waits for a CPU 60 %", None, "advice")
async def the_processors_are_busy(_patch):
    async with watched() as w:
        w.cluster.apps.nodes.workers.pressure = ResourcePressure(running=0.2, waiting=0.6)
        yield w


def test_each_subject_is_broken_by_some_case():
    assert {case.values[0] for case in CASES} == {*SUBJECTS}


@pytest.mark.sample(*{case.values[0]: case.id for case in CASES}.values())  # one for each subject
@pytest.mark.parametrize(("subject", "text", "command", "severity", "is_dated", "scenario"), CASES)
async def test_a_fault_shows_everywhere(subject, text, command, severity, is_dated, scenario, monkeypatch):
    def matching(facts):
        found = [one for one in facts["findings"] if (one["subject"], one["severity"]) == (subject, severity)]
        return [one for one in found if text in one["text"]]

    monkeypatch.setattr(report, "FAILING_S", 0.0)
    monkeypatch.setattr(states, "FAILING_S", 0.0)
    skip_idle_time()
    began_s = time.time()
    async with scenario(monkeypatch) as w:
        await until(w.facts, matching)
        browser = Browser(w.cluster)
        await browser.sign_in()
        facts = (await browser.call("GET", "/operator/status")).json
        [finding] = matching(facts)
        if command is not None:
            assert f"trilith {command}" in finding["command"]
            parse_command(finding["command"])
        assert (finding["since"] is not None) == is_dated
        assert began_s - 1 <= parse_iso_ms(finding["since"] or finding["seen"]) / 1000 <= time.time() + 1
        assert any(text in line for line in facts["notes" if severity == "advice" else "reasons"])

        code, output = await w.status("--strict")
        assert (code, output.splitlines()[1]) == ((0, "advice:") if severity == "advice" else (8, "problems:")), output
        assert text in output
        assert command is None or f"    run    {finding['command']}\n" in output

        health = await w.cluster.call("GET", "/minio/health/status", key=None)
        assert health.status == (200 if severity == "advice" else 503)

        found = await scrape(w.cluster)
        assert value(found, "trilith_findings", subject=subject, severity=severity) >= 1
        assert value(found, "trilith_cluster_state", state="ok") == (severity == "advice")


async def test_without_a_quorum_nothing_counts_as_zero():
    async with watched() as w:
        known = await w.facts()
        await w.cluster.stop("meta-1")
        skip_idle_time()
        await w.shows("unavailable", 8, f"not known: {', '.join(METADATA_SECTIONS)} (the metadata has no quorum)")
        facts, found = json.loads((await w.status("--json"))[1]), await scrape(w.cluster)
    assert (known["unknown"], facts["unknown"]) == ([], [*METADATA_SECTIONS])
    assert facts["under_replicated"] == {"chunks": None, "lost": None, "unreachable": None, "at_least": True}
    for field in ("crowded", "wrong_zones", "notifications", "edges", "replication", "jobs", "clock_unconfirmed_s"):
        assert (known[field] in (0, []), facts.get(field)) == (True, None)
    assert {value(found, "trilith_subject_known", subject=name) for name in METADATA_SECTIONS} == {0}
    missing = ("lost_chunks", "under_replicated_chunks", "crowded_chunks", "clock_unconfirmed_seconds", "feature_level")
    assert not {name for name, _ in found} & {f"trilith_{name}" for name in missing}
    assert not {dict(labels)["subject"] for name, labels in found if name == "trilith_findings"} & {*METADATA_SECTIONS}
    assert value(found, "trilith_cluster_state", state="unavailable") == 1
    assert value(found, "trilith_member_up", member="meta-1") == 0
    assert not {name for name, _ in found} & {"trilith_objects", "trilith_member_term", "trilith_leader_term"}


@pytest.mark.parametrize("hangs", [False, True])
async def test_one_unreadable_subject_degrades_the_state_and_hides_no_other(hangs, monkeypatch):
    async with watched(metadata_deadline_s=3.0) as w:
        read = w.cluster.apps.meta.read

        async def without_edges(query, **options):
            if not isinstance(query, ListEdges):
                return await read(query, **options)
            if hangs:
                await trio.sleep_forever()
            raise Unavailable("NoQuorum", "the leader has changed")

        monkeypatch.setattr(w.cluster.apps.meta, "read", without_edges)
        skip_idle_time()
        facts = await w.facts()
    assert (facts["state"], facts["unknown"], facts["jobs"], "edges" in facts) == ("degraded", ["edges"], [], False)


async def test_the_errors_of_an_outage_that_has_ended_are_no_problem(monkeypatch):
    async def severities():
        return [one["severity"] for one in (await w.facts())["findings"] if one["subject"] == "workers"]

    monkeypatch.setattr(states, "FAILING_S", 0.0)
    async with watched() as w:
        worker = w.cluster.apps.nodes.workers.add("sweep")
        skip_idle_time()
        await w.cluster.stop("meta-1")
        worker.record_error("NoQuorum")
        assert await severities() == []
        await w.cluster.start("meta-1")
        assert await until(severities) == ["advice"]

        async def after_another_error():
            worker.record_error("NoSpace")
            return await severities()

        await until(after_another_error, lambda found: found == ["degraded"])


async def test_many_findings_are_counted_and_keep_the_time_when_they_were_first_seen():
    async with watched() as w:
        for number in range(FINDINGS_MAX + 2):
            await send(w, "POST", "/edges", {"name": f"edge-{number}", "origins": [w.endpoint]})
        findings = (await w.facts())["findings"]
        assert (len(findings), findings[-1]["text"]) == (FINDINGS_MAX + 1, "edges: 2 more findings")
        assert (
            value(await scrape(w.cluster), "trilith_findings", subject="edges", severity="advice") == FINDINGS_MAX + 2
        )
        assert (await w.facts())["findings"] == findings


async def test_a_port_that_waits_for_https_is_not_called_a_failed_worker():
    async with watched() as w:
        w.cluster.apps.nodes.workers.add("object_https").record_error("port 9000 serves plain HTTP")
        await until(w.status, lambda shown: "api-1: port 9000 serves plain HTTP" in shown[1])
