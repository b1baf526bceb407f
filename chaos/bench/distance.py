"""Measures single downloads from a bucket with 4+2 erasure coding, on three hosts with network latency between them."""

from pathlib import Path

import trio

from chaos.bench.hosts import CLIENT_HOST, HOSTS, three_hosts
from chaos.bench.throughput import Target, duration_s, getter, putter, send_json
from chaos.harness.delay import delayed
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, entered


def run(folder: Path, *, source: Path | None, size: int, round_trip_s: float, rounds: int) -> list[float]:
    """Return the MB/s of each download from a new cluster in `folder`.

    The cluster runs the code in the checkout `source`, or the current code if `source` is None.
    """
    with (
        connected_hosts(len(HOSTS)),
        delayed(HOSTS, round_trip_s),
        three_hosts(folder, disks=2, source=source) as hosts,
        entered(CLIENT_HOST),
    ):
        return trio.run(_measure, hosts[CLIENT_HOST], size, rounds)


async def _measure(cluster: LocalCluster, size: int, rounds: int) -> list[float]:
    await cluster.wait_all_up()
    await send_json(cluster.access(), "PUT", "/buckets/coded", {"coded": "4+2"})
    target = Target(cluster.access(), "coded", s3=True)
    keys: list[str] = []
    try:
        await putter(target, "object", size, keys)(0)()
        download = getter(target, keys, size)(0)
        return [size / 1e6 / await duration_s(download()) for _ in range(rounds)]
    finally:
        target.close()
