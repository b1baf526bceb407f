"""The dashboard and the alert rules, evaluated by Prometheus on the metrics of a cluster and on recorded samples."""

import itertools
import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from api.cli.monitoring.commands import ALERTS
from chaos.harness import clock_offset
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from chaos.harness.processes import ClusterProcesses
from cluster.limits import CHUNK_BYTES
from cluster.process import read_pid
from tests.clients.environments import program
from tests.clients.prometheus import Prometheus, scraping
from tests.driver import Http
from tests.folders import short_folder
from tests.polling import block_until
from tests.replicas import replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

_DAY = 86_400


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Two API processes share both ports."""
    with short_folder() as folder, LocalCluster(folder / "c", "--apis", "2", "--members", "1") as running:
        yield running


@pytest.fixture(scope="module")
def prometheus(cluster: LocalCluster) -> Iterator[Prometheus]:
    """A server that has scraped both processes."""
    with short_folder() as folder, scraping(cluster, folder) as server:
        server.wait_for("sum(trilith_api_up) == 4")  # two processes in each of the two jobs
        yield server


def expressions(cluster: LocalCluster) -> dict[str, str]:
    """The expressions of the dashboard by panel and legend, for this cluster."""
    panels = json.loads(cluster.run_command("metrics", "dashboard").stdout)["panels"]
    return {
        f"{panel['title']}: {target['legendFormat']}": target["expr"]
        .replace("$job", "trilith")
        .replace(" offset 6h", "")  # forecasts wait for hours of samples
        .replace("$__rate_interval", "30s")
        for panel in panels
        for target in panel.get("targets", [])
    }


def test_each_panel_shows_data(cluster: LocalCluster, prometheus: Prometheus, tmp_path: Path) -> None:
    cluster.run_command(
        "backup", "add", str(tmp_path / "backup"), "--dir", str(cluster.folder), env=os.environ | BACKUP_PASSWORD_ENV
    )
    http = Http(cluster.access())
    waiting = expressions(cluster)
    assert len(waiting) > 30
    deadline = time.monotonic() + 150
    while waiting:
        http("PUT", "/objects/a", random_bytes(100_000))
        assert http("GET", "/objects/a").status == 200
        assert http("GET", "/objects/none").status == 404
        assert http.s3("GET", "/default/a").status == 200
        waiting = {name: expression for name, expression in waiting.items() if not prometheus.query(expression)}
        assert time.monotonic() < deadline, f"no data for {waiting}"
        time.sleep(0.5)


def test_the_requests_of_all_processes_are_counted_once(cluster: LocalCluster, prometheus: Prometheus) -> None:
    http, count = Http(cluster.access()), 'sum(trilith_http_requests_total{job="trilith",operation="HeadBucket"})'
    with ThreadPoolExecutor(4) as pool:  # each request has a connection of its own
        replies = list(pool.map(lambda _: http.s3("HEAD", "/default"), range(40)))
    assert {reply.status for reply in replies} == {200}
    prometheus.wait_for(f"{count} == 40")
    scrapes = 'count_over_time(up{job="trilith"}[1h])'
    [(_, scraped)] = prometheus.query(scrapes)
    prometheus.wait_for(f"{scrapes} >= {scraped + 3}")  # they meet either process
    assert prometheus.query(count) == [({}, 40.0)]
    assert len(prometheus.query('trilith_http_requests_total{job="trilith",operation="HeadBucket"} > 0')) == 2
    counters = [
        name for name in prometheus.get("label/__name__/values") if name.endswith(("_total", "_count", "_bucket"))
    ]
    resets = {name: prometheus.query(f"max(resets({name}[10m]))")[0][1] for name in counters}
    assert resets == dict.fromkeys(counters, 0.0)
    assert "trilith_http_sent_bytes_total" in resets


def test_all_rules_can_be_evaluated_and_a_stopped_daemon_raises_an_alert(
    cluster: LocalCluster, prometheus: Prometheus
) -> None:
    pid = read_pid(cluster.folder / "run" / "chunk-2.pid")
    assert pid is not None
    os.kill(pid, signal.SIGSTOP)
    try:
        prometheus.wait_for('ALERTS{alertname="TrilithDiskDown", disk="chunk-2", state="down", alertstate="firing"}')
    finally:
        os.kill(pid, signal.SIGCONT)
    [group] = prometheus.get("rules")["groups"]
    assert [rule["name"] for rule in group["rules"] if rule["health"] != "ok" or rule.get("lastError")] == []
    assert prometheus.query('ALERTS{severity="critical"}') == []  # two disks are enough


def wait_firing(prometheus: Prometheus, *names: str, cause: Callable[[], object] = lambda: None) -> None:
    """Repeat the cause until each of the alerts has fired."""
    waiting = {f"Trilith{name}" for name in names}

    def not_fired() -> set[str]:
        cause()
        time.sleep(1)  # one cause a second
        firing = prometheus.query('ALERTS{alertstate="firing",job="trilith"}')
        waiting.difference_update(labels["alertname"] for labels, _ in firing)
        return waiting

    block_until(not_fired, lambda waiting: not waiting, timeout_s=180)


@contextmanager
def stopped(cluster: LocalCluster, name: str) -> Iterator[None]:
    """Without a node, which then starts with the current configuration."""
    cluster.run_command("process", "stop", name, "--dir", str(cluster.folder))
    try:
        yield
    finally:
        cluster.run_command("process", "start", name, "--dir", str(cluster.folder))


def test_a_certificate_for_one_day_raises_an_alert(cluster: LocalCluster, prometheus: Prometheus) -> None:
    folder = cluster.config.path(cluster.config.identity.tls)
    folder.mkdir(exist_ok=True)
    line = "req -x509 -newkey ed25519 -nodes -days 1 -subj /CN=api-1 -keyout api-1.key -out api-1.pem"
    subprocess.run([program("openssl"), *line.split()], cwd=folder, check=True)
    wait_firing(prometheus, "CertificateExpires")


def test_a_low_limit_of_open_files_raises_an_alert(cluster: LocalCluster, prometheus: Prometheus) -> None:
    pid = cluster.pid("chunk-1")
    assert pid is not None
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)

    def lower() -> None:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{pid}/fd")) + 2, before[1]))

    try:
        wait_firing(prometheus, "OpenFiles", cause=lower)
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, before)


def test_a_disk_at_its_capacity_raises_alerts(cluster: LocalCluster, prometheus: Prometheus) -> None:
    block_until(cluster.are_all_nodes_up, logs=cluster.log_tails)
    assert Http(cluster.access())("PUT", "/objects/large", random_bytes(3 * CHUNK_BYTES)).status == 201
    cluster.set_limits(disk_reserve_bytes=0)  # so that the command accepts a small capacity
    change = ("disk", "set", "chunk-3", "--dir", str(cluster.folder), "--capacity")
    cluster.run_command(*change, str(2 * CHUNK_BYTES))
    try:
        prometheus.wait_for('trilith_disk_free_bytes{disk="chunk-3"} == 0')
        for name in ("TrilithDiskFull", "TrilithSpaceRunsOut"):
            prometheus.wait_for(f'ALERTS{{alertname="{name}", disk="chunk-3", alertstate="firing"}}')
    finally:
        cluster.run_command(*change, "0")
    block_until(lambda: cluster.status()["state"] == "ok", logs=cluster.log_tails)


def test_a_chunk_without_a_good_replica_raises_alerts(cluster: LocalCluster, prometheus: Prometheus) -> None:
    http, data = Http(cluster.access()), random_bytes(300_000)
    block_until(cluster.are_all_nodes_up, logs=cluster.log_tails)
    assert http("PUT", "/objects/corrupt", data).status == 201

    def corrupt_and_read() -> None:
        for replica in replicas_below(cluster.folder):
            with suppress(FileNotFoundError):  # it was put into quarantine
                if replica.read_bytes() == data:
                    replica.zero()
        http("GET", "/objects/corrupt")

    wait_firing(prometheus, "CorruptReplicas", "ChunksLost", "RepairStalls", "Degraded", cause=corrupt_and_read)


def test_a_member_that_hangs_raises_alerts(cluster: LocalCluster, prometheus: Prometheus) -> None:
    http = Http(cluster.access())

    def read() -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda _: http("GET", "/objects/a"), range(16)))

    cluster.send_signal("meta-1", signal.SIGSTOP)
    try:
        wait_firing(prometheus, "MemberDown", "Unavailable", "StatusUnknown", "Errors", "Slow", cause=read)
    finally:
        cluster.send_signal("meta-1", signal.SIGCONT)


def test_a_member_that_lacks_space_and_restarts_raises_alerts(cluster: LocalCluster, prometheus: Prometheus) -> None:
    cluster.set_limits(free_bytes_min=1 << 60)
    [(_, term)] = prometheus.wait_for("max(trilith_leader_term)")
    for _ in range(6):
        cluster.send_signal("meta-1")
        [(_, term)] = prometheus.wait_for(f'trilith_leader_term{{job="trilith"}} > {term}')
    wait_firing(prometheus, "LeaderChanges", "MemberUnhealthy")


def test_a_stopped_api_and_too_many_connections_raise_alerts(cluster: LocalCluster, prometheus: Prometheus) -> None:
    with stopped(cluster, "api-2"):
        prometheus.wait_for('ALERTS{alertname="TrilithApiDown", process="api-2", alertstate="firing"}')
        cluster.set_limits(connections_per_address_max=8)
    where = urlsplit((access := cluster.access()).endpoint)
    key = b64encode(f"{access.access_key}:{access.secret_key}".encode())
    head = b"PUT /objects/slow HTTP/1.1\r\nHost: a\r\nAuthorization: Basic %b\r\nContent-Length: 9\r\n\r\n" % key

    def connect() -> None:  # an idle connection would be closed for the next one, so each begins an upload
        with ExitStack() as stack:
            for _ in range(64):
                client = stack.enter_context(socket.create_connection((where.hostname, where.port)))
                client.sendall(head)
            time.sleep(1)

    wait_firing(prometheus, "Overloaded", cause=connect)


@pytest.fixture
def three_members() -> Iterator[tuple[LocalCluster, Prometheus]]:
    """A cluster with followers, and a server whose trends begin with the test."""
    with short_folder() as folder, LocalCluster(folder / "c") as running, scraping(running, folder) as server:
        yield running, server


def test_a_filling_disk_and_a_late_clock_of_a_member_raise_alerts(
    three_members: tuple[LocalCluster, Prometheus],
) -> None:
    cluster, prometheus = three_members
    free_bytes = shutil.disk_usage(cluster.folder).free
    goals = itertools.count(free_bytes, -free_bytes // 10_000)  # one each second: it would be full in three hours
    with (cluster.folder / "filling").open("wb") as file:

        def fill() -> None:  # this also takes the space that other tests free meanwhile
            if (surplus := shutil.disk_usage(cluster.folder).free - next(goals)) > 0:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, surplus)

        wait_firing(prometheus, "MemberSpaceRunsOut", cause=fill)

    follower = next(node.name for node in cluster.config.member if node.name != cluster.wait_for_leader())
    cluster.run_command("process", "stop", follower, "--dir", str(cluster.folder))
    clock_offset.ClockOffset(cluster.folder / "offset").set(-60)
    roles = ClusterProcesses(cluster.folder)
    try:
        roles.start(follower, wrap=clock_offset.clock_offset_command(cluster.folder / "offset"))
        prometheus.wait_for('ALERTS{alertname="TrilithClocksDiffer", alertstate="firing"}')
        prometheus.wait_for("abs(trilith_member_clock_skew_seconds) > 50")
    finally:
        roles.stop_all()


HEALTHY = {
    'up{job="trilith"}': "1",
    'trilith_api_up{process="api-1"}': "1",
    'trilith_cluster_state{state="unavailable"}': "0",
    'trilith_findings{subject="replication",severity="degraded"}': "0",
    'trilith_findings{subject="quotas",severity="advice"}': "1",
    'trilith_subject_known{subject="replicas"}': "1",
    "trilith_lost_chunks": "0",
    "trilith_crowded_chunks": "0",
    "trilith_wrong_zone_disks": "0",
    'trilith_service_up{service="steward-1",role="steward"}': "1",
    'trilith_member_up{member="meta-1"}': "1",
    'trilith_member_healthy{member="meta-1"}': "1",
    "trilith_leader_term": "3",
    'trilith_member_clock_skew_seconds{member="meta-1"}': "0.01",
    'trilith_disk_state{disk="chunk-1",state="down"}': "0",
    'trilith_disk_free_bytes{disk="chunk-1"}': "500000000000",
    'trilith_disk_size_bytes{disk="chunk-1"}': "1000000000000",
    'trilith_mirror_state{member="meta-1",state="failed"}': "0",
    'trilith_member_free_bytes{member="meta-1"}': "500000000000",
    "trilith_under_replicated_chunks": "0",
    'trilith_disk_corrupt_replicas{disk="chunk-1"}': "0",
    'trilith_http_requests_total{operation="GetObject",status="200",error=""}': "0+600x{minutes}",
    'trilith_http_requests_total{operation="GetObject",status="503",error="NoQuorum"}': "0",
    'trilith_http_requests_total{operation="GetObject",status="503",error="SlowDown"}': "0",
    'trilith_http_first_byte_seconds_bucket{operation="GetObject",le="1.0"}': "0+600x{minutes}",
    'trilith_http_first_byte_seconds_bucket{operation="GetObject",le="5.0"}': "0+600x{minutes}",
    'trilith_http_first_byte_seconds_bucket{operation="GetObject",le="+Inf"}': "0+600x{minutes}",
    'trilith_process_open_fds{process="api-1"}': "100",
    'trilith_process_max_fds{process="api-1"}': "1000",
    'trilith_certificate_expiry_timestamp_seconds{certificate="api-1"}': str(300 * _DAY),
}
"""Series without a problem."""

CAUSES = {
    "TrilithUnavailable": {'trilith_cluster_state{state="unavailable"}': "1"},
    "TrilithDegraded": {'trilith_findings{subject="replication",severity="degraded"}': "1"},
    "TrilithDriveOrHostFailed": {'trilith_failed{subject="folders",cause="chunk-1"}': "1"},
    "TrilithStatusUnknown": {'trilith_subject_known{subject="replicas"}': "0"},
    "TrilithApiDown": {'trilith_api_up{process="api-1"}': "0"},
    "TrilithServiceDown": {'trilith_service_up{service="steward-1",role="steward"}': "0"},
    "TrilithChunksLost": {"trilith_lost_chunks": "2"},
    "TrilithMemberDown": {'trilith_member_up{member="meta-1"}': "0"},
    "TrilithMemberUnhealthy": {'trilith_member_healthy{member="meta-1"}': "0"},
    "TrilithMirrorNotCurrent": {'trilith_mirror_state{member="meta-1",state="failed"}': "1"},
    "TrilithLeaderChanges": {"trilith_leader_term": "3+1x{minutes}"},
    "TrilithClocksDiffer": {'trilith_member_clock_skew_seconds{member="meta-1"}': "5"},
    "TrilithLifecycleBacklog": {"trilith_lifecycle_stalled_seconds": "3600"},
    "TrilithGarbageBehind": {"trilith_garbage_oldest_due_seconds": str(2 * _DAY)},
    "TrilithScrubBehind": {"trilith_disk_scrub_late_seconds": str(3 * _DAY)},
    "TrilithSnapshotsLate": {"trilith_snapshots_late_seconds": "3600"},
    "TrilithNotificationsLate": {'trilith_notification_lag_seconds{target="hook"}': "3600"},
    "TrilithRewriteStuck": {"trilith_rewrite_failed_versions": "1"},
    "TrilithFeedBacklog": {"trilith_feed_backlog_bytes": "600", "trilith_feed_cap_bytes": "1000"},
    "TrilithReplicationBehind": {'trilith_replication_lag_seconds{bucket="b",target="t"}': "7200"},
    "TrilithNoBackup": {"trilith_backup_exists": "0", "trilith_objects": "1"},
    "TrilithBackupOld": {
        'trilith_backup_age_seconds{destination="/b"}': str(3 * _DAY),
        'trilith_backup_interval_seconds{destination="/b"}': str(_DAY),
    },
    "TrilithPaused": {"trilith_paused": "1"},
    "TrilithClockUnconfirmed": {"trilith_clock_unconfirmed_seconds": "86400"},
    "TrilithQuotaNearlyFull": {
        'trilith_quota_used_bytes{kind="bucket",name="b"}': "95",
        'trilith_quota_bytes{kind="bucket",name="b"}': "100",
    },
    "TrilithDiskDown": {'trilith_disk_state{disk="chunk-1",state="down"}': "1"},
    "TrilithDiskFull": {'trilith_disk_free_bytes{disk="chunk-1"}': "50000000000"},
    "TrilithSpaceRunsOut": {'trilith_disk_free_bytes{disk="chunk-1"}': "500000000000-200000000x{minutes}"},
    "TrilithDatabaseNearlyFull": {
        'trilith_member_database_bytes{member="meta-1"}': "80",
        'trilith_member_map_bytes{member="meta-1"}': "100",
    },
    "TrilithMemberSpaceRunsOut": {'trilith_member_free_bytes{member="meta-1"}': "500000000000-200000000x{minutes}"},
    "TrilithRepairStalls": {"trilith_under_replicated_chunks": "7"},
    "TrilithReplicasCrowded": {"trilith_crowded_chunks": "28"},
    "TrilithCorruptReplicas": {'trilith_disk_corrupt_replicas{disk="chunk-1"}': "1"},
    "TrilithErrors": {
        'trilith_http_requests_total{operation="GetObject",status="503",error="NoQuorum"}': "0+60x{minutes}"
    },
    "TrilithSlow": {'trilith_http_first_byte_seconds_bucket{operation="GetObject",le="1.0"}': "0+500x{minutes}"},
    "TrilithOverloaded": {
        'trilith_http_requests_total{operation="GetObject",status="503",error="SlowDown"}': "0+6x{minutes}"
    },
    "TrilithOpenFiles": {'trilith_process_open_fds{process="api-1"}': "900"},
    "TrilithCertificateExpires": {'trilith_certificate_expiry_timestamp_seconds{certificate="api-1"}': str(10 * _DAY)},
}
"""What raises each alert, and no other one."""

MINUTES = 180

FORECASTS = ("TrilithSpaceRunsOut", "TrilithMemberSpaceRunsOut")
"""These alerts need six hours of samples."""


def rule_test(changed: dict[str, str], firing: list[str], minutes: int = MINUTES) -> dict[str, object]:
    """A test for promtool: the healthy series with some changes, and the alerts that fire after some minutes."""
    series = [
        {"series": name, "values": values.format(minutes=minutes) if "x" in values else f"{values}x{minutes}"}
        for name, values in (HEALTHY | changed).items()
    ]
    expected = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing]
    query = 'count by (alertname) (ALERTS{alertstate="firing"})'
    return {
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [{"expr": query, "eval_time": f"{minutes}m", "exp_samples": expected}],
    }


def test_each_alert_fires_for_its_cause_only(tmp_path: Path) -> None:
    rules = [line.split()[-1] for line in ALERTS.read_text().splitlines() if "- alert:" in line]
    assert rules == list(CAUSES)
    tests = [rule_test(changed, [] if name in FORECASTS else [name]) for name, changed in CAUSES.items()]
    tests += [rule_test({}, []), *(rule_test(CAUSES[name], [name], minutes=370) for name in FORECASTS)]
    tests.append(rule_test({'trilith_member_clock_skew_seconds{member="meta-1"}': "-5"}, ["TrilithClocksDiffer"]))
    by_hand = {
        'trilith_backup_age_seconds{destination="/b"}': str(9 * _DAY),
        'trilith_backup_full{destination="/b"}': "1",
    }
    tests.append(rule_test(by_hand, ["TrilithBackupOld"]))
    paused = (
        "LifecycleBacklog",
        "SnapshotsLate",
        "NotificationsLate",
        "RewriteStuck",
        "ReplicationBehind",
        "BackupOld",
    )
    tests += [rule_test(CAUSES[f"Trilith{name}"] | CAUSES["TrilithPaused"], ["TrilithPaused"]) for name in paused]
    file = tmp_path / "tests.yaml"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": tests}))
    done = subprocess.run([program("promtool"), "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
