"""`GET /metrics`: what it counts, in which formats, and who may read it."""

import base64
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

from api.operator.metrics.process import ProcessMetrics
from api.operator.metrics.siblings import SiblingMetrics
from api.operator.metrics.token import PREFIX, derive_metrics_tokens
from api.runtime.http.counters import DURATIONS_S, RequestCounters
from cluster.config import MetricsConfig
from cluster.identity import NodeIdentity, make_token_file, write_cluster_keys
from cluster.sealing import ClusterKeys
from tests.api.operator.all_metrics import cluster_families
from tests.api.operator.scraping import samples, scrape, value
from tests.api.protocols.rest.bodies import LARGE, SMALL
from tests.api.users import operator
from tests.api.whole_cluster import WholeCluster, refused, running_cluster
from tests.polling import until


def token_file(cluster: WholeCluster, content: str | None = None, mode: int = 0o600) -> str:
    """Write the file of the scrapers' token, by default with a random one; returns its content."""
    file = Path(cluster.config.base, cluster.config.metrics.token_file)
    make_token_file(file)
    if content is not None:
        file.write_text(content)
        file.chmod(mode)
    return file.read_text().strip()


async def test_requests_are_counted_by_operation_status_and_error() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/objects/a", SMALL)
        await cluster.put("/objects/b", LARGE)
        for _ in range(3):
            await cluster.get("/objects/b")
        await cluster.get("/objects/none")
        await cluster.call("GET", "/default/a", key=None, headers={"host": "s3.localhost"})
        await until(lambda: not cluster.apps.siblings.read().buffers.lent_bytes)  # the third replica may be late
        found = await scrape(cluster)
        process = {"process": "api-1"}
        ended = "trilith_http_requests_total"
        assert value(found, ended, operation="rest:GET object", status="200", error="", **process) == 3
        assert value(found, ended, operation="rest:GET object", status="404", error="NoSuchKey") == 1
        assert value(found, ended, operation="rest:PUT object", status="201") == 2
        assert value(found, ended, operation="GetObject", status="403", error="AccessDenied") == 1
        for histogram in ("trilith_http_request_duration_seconds", "trilith_http_first_byte_seconds"):
            assert value(found, f"{histogram}_bucket", operation="rest:GET object", le="+Inf") == 4
            assert value(found, f"{histogram}_count", operation="rest:GET object") == 4
            assert value(found, f"{histogram}_sum", operation="rest:GET object") > 0
        assert value(found, "trilith_http_received_bytes_total", **process) == len(SMALL) + len(LARGE)
        assert value(found, "trilith_http_sent_bytes_total", **process) >= 3 * len(LARGE)
        assert value(found, "trilith_http_requests_in_progress", port="operator") == 1
        assert value(found, "trilith_http_requests_in_progress_max", port="object") == 512
        assert value(found, "trilith_buffer_bytes", **process) == 0
        again = await scrape(cluster)
        assert value(again, ended, operation="operator:metrics", status="200") == 1
        assert all(again[series] >= count for series, count in found.items() if series[0].endswith("_total"))


async def test_the_cluster_its_objects_and_this_host_are_described() -> None:
    async with running_cluster(members=1, chunkds=3) as cluster:
        await cluster.put("/objects/b", LARGE)
        found = await scrape(cluster)
        assert value(found, "trilith_cluster_state", state="ok") == 1
        assert value(found, "trilith_cluster_state", state="degraded") == 0
        assert value(found, "trilith_member_role", member="meta-1", role="leader") == 1
        assert value(found, "trilith_member_applied_index", member="meta-1") > 0
        assert value(found, "trilith_leader_term") >= 1
        assert value(found, "trilith_disk_state", disk="chunk-2", state="ok") == 1
        assert (
            0
            < value(found, "trilith_disk_free_bytes", disk="chunk-2")
            < value(found, "trilith_disk_size_bytes", disk="chunk-2")
        )
        assert value(found, "trilith_objects") == 1
        assert value(found, "trilith_object_bytes") == len(LARGE)
        assert value(found, "trilith_buckets") == 1
        assert value(found, "trilith_process_resident_memory_bytes", process="api-1") > 1 << 20
        assert value(found, "trilith_process_cpu_seconds_total", process="api-1") > 0
        assert 0 < value(found, "trilith_process_open_fds") < value(found, "trilith_process_max_fds")
        assert value(found, "trilith_build_info", process="api-1") == 1
        await cluster.stop("chunk-2")
        with trio.fail_after(30):
            while value(found, "trilith_disk_up", disk="chunk-2"):
                found = await scrape(cluster)
        assert value(found, "trilith_disk_state", disk="chunk-2", state="down") == 1
        assert value(found, "trilith_cluster_state", state="degraded") == 1


async def test_each_metric_has_a_value_once_there_is_something_to_measure() -> None:
    empty = {name.removeprefix("trilith_") for name, family in (await cluster_families()).items() if not family.samples}
    unseen = {"http_refused_total", "disk_scrubbed_timestamp_seconds", "worker_error_timestamp_seconds", "failed"}
    unseen |= {"host_round_trip_seconds", "growth_bytes_per_day", "full_in_seconds"}
    assert empty == unseen | {"standby_lag_seconds", "standby_lag_bytes", "standby_received_bytes_total"}


async def test_the_accept_header_chooses_the_format() -> None:
    async with running_cluster() as cluster:
        plain = await operator(cluster, "GET", "/metrics")
        assert plain.headers["content-type"].startswith("text/plain; version=0.0.4")
        accept = {"accept": "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5"}
        modern = await operator(cluster, "GET", "/metrics", **accept)
        assert modern.headers["content-type"].startswith("application/openmetrics-text; version=1.0.0")
        names = {family.name for family in parse_openmetrics(modern.body.decode())}
        assert names == {family.name for family in parse_text(plain.body.decode())} | {"trilith_http_requests"}


async def test_only_buckets_named_in_the_configuration_are_reported() -> None:
    async with running_cluster(metrics=MetricsConfig(buckets=("default", "missing"))) as cluster:
        await cluster.put("/objects/a", SMALL)
        await cluster.call("PUT", "/buckets/other")
        found = await scrape(cluster)
        assert value(found, "trilith_bucket_object_bytes") == len(SMALL)
        assert value(found, "trilith_bucket_objects", bucket="default") == 1
        assert "other" not in str(found)


async def test_the_token_reads_the_metrics_and_nothing_else() -> None:
    async with running_cluster() as cluster:
        token = token_file(cluster)
        bearer = {"authorization": f"Bearer {token}"}
        basic = {"authorization": "Basic " + base64.b64encode(f"prometheus:{token}".encode()).decode()}
        for key in (bearer, basic):
            samples(await operator(cluster, "GET", "/metrics", key=key))
            refused(await operator(cluster, "GET", "/status", key=key), 401, "InvalidCredentials")
            refused(await operator(cluster, "GET", "/users", key=key), 401, "InvalidCredentials")
            refused(await cluster.call("GET", "/buckets", key=key), 401, "InvalidCredentials")
        token_file(cluster)  # the old one is void at once
        refused(await operator(cluster, "GET", "/metrics", key=bearer), 401, "InvalidCredentials")


async def test_the_token_of_a_cluster_key_needs_no_file_and_is_valid_until_that_key_is_removed() -> None:
    async with running_cluster() as cluster:
        file = cluster.config.path(cluster.config.identity.cluster_key)

        async def status(token: str, path: str = "/metrics") -> int:
            return (await operator(cluster, "GET", path, key={"authorization": f"Bearer {token}"})).status

        assert await status(PREFIX) == 401  # without a key
        both = ClusterKeys(b"o" * 32, next=b"n" * 32)
        write_cluster_keys(file, both)
        old, new = derive_metrics_tokens(cluster.config)
        assert [await status(old), await status(new), await status(old, "/status")] == [200, 200, 401]
        write_cluster_keys(file, both.with_next_key_activated(datetime.now(UTC)))
        own = token_file(cluster)
        assert [await status(old), await status(new), await status(own)] == [200, 200, 200]
        write_cluster_keys(file, ClusterKeys(b"n" * 32))
        assert [await status(old), await status(new), await status(own)] == [401, 200, 200]


@pytest.mark.parametrize(("content", "mode"), [("", 0o600), ("short", 0o600), ("x" * 40, 0o604), ("é" * 40, 0o600)])
async def test_an_unsafe_token_permits_nothing(content: str, mode: int) -> None:
    async with running_cluster(ready=False) as cluster:
        token_file(cluster, content, mode)
        for text in (content, f":{content}"):
            given = {"authorization": "Basic " + base64.b64encode(text.encode()).decode()}
            answer = await operator(cluster, "GET", "/metrics", key=given)
            assert answer.status in (401, 503), answer.body


async def test_processes_that_share_the_port_report_each_other() -> None:
    async with running_cluster(apis=2) as cluster:
        await cluster.get("/objects/none")
        before = await scrape(cluster)
        assert value(before, "trilith_api_up", process="api-1") == 1
        assert value(before, "trilith_api_up", process="api-2") == 0
        own = cluster.apps.siblings

        def read() -> ProcessMetrics:
            found = own.read()
            found.name = "api-2"
            return found

        other = SiblingMetrics(cluster.config, NodeIdentity(cluster.config.cluster_id, "api-2"), read)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other.run)
            with trio.fail_after(30):
                while not value(found := await scrape(cluster), "trilith_api_up", process="api-2"):
                    pass
            for process in ("api-1", "api-2"):
                labels = {"process": process, "operation": "rest:GET object", "error": "NoSuchKey"}
                assert value(found, "trilith_http_requests_total", **labels) == 1
            nursery.cancel_scope.cancel()


def test_a_duration_is_counted_in_the_bucket_of_its_upper_bound() -> None:
    counters = RequestCounters()
    for seconds in (0.001, 0.0011, 1000.0):
        counters.record_request("", 0, "", None, seconds)
    histogram = counters.durations["unknown"]
    assert (histogram.counts[0], histogram.counts[1], histogram.counts[-1]) == (1, 1, 1)
    assert len(histogram.counts) == len(DURATIONS_S) + 1
    assert counters.requests == {("unknown", 599, ""): 3}
    assert sum(counters.first_bytes["unknown"].counts) == 0
