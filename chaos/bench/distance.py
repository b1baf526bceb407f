"""Measures single downloads from a bucket with 4+2 erasure coding, on three hosts with network latency between them."""

from pathlib import Path

import trio

from chaos.bench.hosts import CLIENT_HOST, HOSTS, running_three_hosts
from chaos.bench.throughput import TargetBucket, make_get_clients, make_put_clients, measure_duration_s, send_json
from chaos.harness.delay import added_network_delay
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, in_host_namespace


def run(folder: Path, *, source: Path | None, size: int, round_trip_s: float, rounds: int) -> list[float]:
    """Return the MB/s of each download from a new cluster in `folder`.

    The cluster runs the code in the checkout `source`, or the current code if `source` is None.
    """
    with (
        connected_hosts(len(HOSTS)),
        added_network_delay(HOSTS, round_trip_s),
        running_three_hosts(folder, disks=2, source=source) as hosts,
        in_host_namespace(CLIENT_HOST),
    ):
        return trio.run(_measure_downloads, hosts[CLIENT_HOST], size, rounds)


async def _measure_downloads(cluster: LocalCluster, size: int, rounds: int) -> list[float]:
    await cluster.wait_until_all_nodes_up()
    await send_json(cluster.access(), "PUT", "/buckets/coded", {"coded": "4+2"})
    target = TargetBucket(cluster.access(), "coded", s3=True)
    keys: list[str] = []
    try:
        await make_put_clients(target, "object", size, keys)(0)()
        download = make_get_clients(target, keys, size)(0)
        return [size / 1e6 / await measure_duration_s(download()) for _ in range(rounds)]
    finally:
        target.close()
