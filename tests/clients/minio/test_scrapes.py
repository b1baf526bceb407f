"""The same jobs and rules of a real Prometheus work for MinIO and for `trilith server`, each on four drives."""

import json
import os
import re
import subprocess

import pytest

from tests.clients.environments import program
from tests.clients.prometheus import running
from tests.driver import TRILITH
from tests.folders import DISK, short_folder
from tests.migration.stores import ROOT, VARIABLES, Service

pytestmark = pytest.mark.clients

PATHS = (
    "prometheus/metrics",
    *(f"v2/metrics/{kind}" for kind in ("cluster", "node", "bucket", "resource")),
    *(f"metrics/v3{group}" for group in ("", "/cluster/health", "/system", "/bucket/api/box", "/audit")),
)
WHILE_HEALTHY = (
    f"sum(up) == {len(PATHS)}",
    "minio_cluster_nodes_offline_total == 0 and minio_cluster_nodes_online_total == 1",
    "minio_cluster_drive_offline_total == 0 and minio_cluster_drive_online_total == 4",
    "minio_cluster_health_erasure_set_status == 1",
    "minio_cluster_health_erasure_set_online_drives > minio_cluster_health_erasure_set_write_quorum",
    "0 < minio_cluster_capacity_usable_free_bytes / minio_cluster_capacity_usable_total_bytes < 1",
    "minio_cluster_health_capacity_usable_total_bytes < minio_cluster_health_capacity_raw_total_bytes",
    "0 < minio_node_drive_free_bytes / minio_node_drive_total_bytes < 1",
    "0 < disk_storage_available / disk_storage_total < 1",
    'minio_s3_requests_4xx_errors_total{api="getobject"} == 1',
    'minio_api_requests_ttfb_seconds_distribution{name="PutObject", le="+Inf"} == 1',
)
WITHOUT_A_DRIVE = ("minio_cluster_drive_offline_total == 1", "minio_cluster_health_drives_offline_count == 1")


@pytest.mark.parametrize("name", ["minio", "trilith"])
def test_jobs_are_up_and_rules_notice_a_lost_drive(name):
    command = [program("minio")] if name == "minio" else TRILITH
    with short_folder(DISK) as folder, Service(command, [f"{folder}/d{{1...4}}"], VARIABLES) as service:
        store, address = service.ready(), f"127.0.0.1:{service.port}"
        store.must("PUT", "/box")
        store.must("PUT", "/box/a")
        store.send("GET", "/box/missing")
        environ = {"PATH": os.environ["PATH"], "HOME": str(folder), "MC_HOST_s": f"http://{':'.join(ROOT)}@{address}"}
        printed = subprocess.check_output(
            [program("mc"), "admin", "prometheus", "generate", "s"], env=environ, text=True
        )
        job = {
            "bearer_token": re.search(r"bearer_token: (\S+)", printed)[1],
            "static_configs": [{"targets": [address]}],
        }
        jobs = [job | {"job_name": path, "metrics_path": f"/minio/{path}"} for path in PATHS]
        with running(json.dumps({"global": {"scrape_interval": "5s"}, "scrape_configs": jobs}), folder) as prometheus:
            for expression in WHILE_HEALTHY:
                prometheus.wait_for(expression)
            (folder / "d4").rename(folder / "lost")
            (folder / "d4").touch()
            for expression in WITHOUT_A_DRIVE:
                prometheus.wait_for(expression)
