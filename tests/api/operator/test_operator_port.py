"""Health checks and logged errors, for monitoring."""

import trio

from cluster.limits import Limits
from tests.api.protocols.rest.bodies import LARGE, SMALL
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import until


async def test_with_full_disks_health_is_503_and_a_write_507() -> None:
    limits = Limits(disk_reserve_bytes=1 << 60, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30)
    async with running_cluster(limits=limits) as cluster:
        await until(lambda: not any(state.status is None for state in cluster.apps.nodes.status()))
        answer = await cluster.call("GET", "/minio/health/cluster", key=None)
        assert answer.status == 503
        assert answer.headers["x-unhealthy"] == "3 disks are up, of them 3 full; a write needs 2 (NoSpace)"
        assert (await cluster.call("GET", "/minio/health/cluster/read", key=None)).status == 200
        refused(await cluster.call("PUT", "/objects/a", LARGE), 507, "NoSpace")
        await cluster.put("/objects/b", SMALL)  # stored inline in the metadata


async def test_a_health_check_whose_client_is_gone_is_no_failure() -> None:
    path = "/minio/health/live"
    scope = {"type": "http", "http_version": "1.1", "method": "GET", "scheme": "http", "query_string": b""}
    scope |= {"path": path, "raw_path": path.encode(), "headers": [(b"host", b"test")], "asgi": {"spec_version": "2.4"}}
    scope |= {"client": ("127.0.0.1", 1), "server": ("127.0.0.1", 2)}
    statuses = []

    async def send(event) -> None:
        statuses.append(event["status"])
        raise BrokenPipeError

    async with running_cluster() as cluster:
        await cluster.apps.operator(scope, trio.sleep_forever, send)
    assert statuses == [200]
