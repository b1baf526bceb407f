"""Scrapes at MinIO's paths need MinIO's tokens, and show the state of the cluster under MinIO's names."""

import hmac
import json
from base64 import urlsafe_b64encode
from copy import replace

import pytest

from api.operator.minio.admin import scrapes
from api.operator.minio.admin.metrics import MetricsSnapshot, render_metrics
from cluster.config import MetricsConfig, S3Config
from tests.api.operator.minio.admin.client import PASSWORD, Admin
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.polling import until
from tests.steady import skip_idle_time


def token(key=ACCESS, secret=SECRET, alg="HS512", **claims):
    parts = ({"alg": alg}, {"iss": "prometheus", "sub": key, "exp": 5 * 10**9} | claims)
    signed = b".".join(urlsafe_b64encode(json.dumps(one).encode()).rstrip(b"=") for one in parts)
    return (signed + b"." + urlsafe_b64encode(hmac.digest(secret.encode(), signed, "sha512")).rstrip(b"=")).decode()


@pytest.mark.usefixtures("derivations")
@pytest.mark.parametrize("like_minio", [False, True])
async def test_a_scrape_needs_a_valid_token_of_a_key_with_the_right(like_minio):
    async with running_cluster(s3=S3Config(like_minio=like_minio)) as cluster:

        async def status(given):
            headers = {"authorization": f"Bearer {given}"}
            return (await cluster.call("GET", "/minio/v2/metrics/cluster", b"", headers, key=None)).status

        root = Admin(cluster)
        for name in ("Prometheus", "ServerInfo"):
            await root(
                "PUT add-canned-policy", {"Statement": {"Effect": "Allow", "Action": f"admin:{name}"}}, name=name
            )
            await root.user(name, name)
        assert [await status(one) for one in (token(), token("Prometheus", PASSWORD))] == [200, 200]
        await root("PUT set-user-status", accessKey="Prometheus", status="disabled")
        of_users = [token(name, PASSWORD) for name in ("Prometheus", "ServerInfo", "nobody", ACCESS)]
        for bad in (*of_users, token(exp=1), token(iss="other"), token(alg="none"), token(sub=[]), "a.b.c", "x"):
            assert await status(bad) == 403, bad
        assert b"minio_cluster" not in (await cluster.call("GET", "/minio/v2/metrics/cluster", key=None)).body


@pytest.mark.slow
async def test_public_metrics_show_usage_and_lost_drives(monkeypatch):
    monkeypatch.setattr(scrapes, "CACHE_S", 0)
    async with running_cluster(metrics=MetricsConfig(public=True)) as cluster:

        async def values(path, *names, status=200):
            response = await cluster.call("GET", f"/minio/{path}", key=None)
            assert response.status == status
            lines = [line.replace("{", " ").split() for line in response.body.decode().splitlines()]
            return [float(line[-1]) for name in names for line in lines if line[0] == f"minio_{name}"]

        root = Admin(cluster)
        assert [await root.may("PUT"), await root.may("GET", "/default/missing")] == [True, False]
        await root("PUT set-bucket-quota", {"quota": 99}, bucket="default")
        assert await values("v2/metrics/bucket", "bucket_usage_object_total", "bucket_quota_total_bytes") == [1, 99]
        assert await values("metrics/v3/api", "api_requests_4xx_errors_total", "system_drive_count") == [1]
        assert await values("prometheus/metrics", "drives_total", "nodes_online") == [3, 1]
        await values("metrics/v3/bucket/api/default")
        await values("metrics/v3/clust", status=404)
        for lost, health in ((1, 1), (2, 0)):
            await cluster.stop(f"chunk-{lost}")

            async def is_shown(expected=(lost, health)):
                old = await values("v2/metrics/cluster", "cluster_drive_offline_total", "cluster_health_status")
                new = await values("metrics/v3", "cluster_health_drives_offline_count", "cluster_erasure_set_health")
                return old == new == [*expected]

            await until(is_shown)


async def test_the_read_tolerance_is_that_of_the_bucket_with_the_least_redundancy():
    async with running_cluster() as cluster:
        await cluster.apps.nodes.wait_for_first_status()
        await cluster.put("/buckets/two", b'{"copies": 2}')
        status = await until(cluster.apps.status.read, lambda facts: 2 in facts.bucket_copies)
        lines = render_metrics("/minio/metrics/v3", MetricsSnapshot(status, {}, [])).splitlines()
        assert [line.split()[-1] for line in lines if line.startswith("minio_cluster_erasure_set_read_tol")] == ["1.0"]


async def test_without_a_quorum_the_job_stays_up_and_shows_no_health_and_no_usage():
    async with running_cluster() as cluster:
        skip_idle_time()
        await cluster.stop("meta-1")
        response = await cluster.call("GET", "/minio/metrics/v3", b"", {"authorization": f"Bearer {token()}"}, key=None)
        assert b"minio_cluster_erasure_set_overall_health 0.0\n" in response.body
        assert b"_usage_" not in response.body
        status = await cluster.apps.status.read()
        status.hosts.append(replace(status.hosts[0], name="other", state="down"))
        assert "minio_cluster_health_nodes_offline_count 1.0\n" in render_metrics(
            "/minio/metrics/v3", MetricsSnapshot(status, {}, [])
        )
