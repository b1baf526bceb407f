"""The cost of erasure coding: PUT and GET in a bucket with three replicas, and in one that is coded 4+2.

The buckets take turns on one cluster of six disks, so that their ratios stay valid when the machine's speed changes.
For degraded reads two daemons are paused, which is what a host of three has.
"""

import signal
from collections.abc import Callable
from pathlib import Path
from statistics import median

import msgspec
import trio

from chaos.bench.servers import Servers
from chaos.bench.throughput import Figure, Target, getter, putter, send, timed
from chaos.harness.local_cluster import LocalCluster
from chunkd.protocol.failure_detector import DOWN_S
from cluster.local.create import default_apis

SCHEMES: dict[str, dict[str, object]] = {"3 copies": {"copies": 3}, "4+2": {"coded": "4+2"}}
PAUSED = ("chunk-5", "chunk-6")
CLIENTS = 4


class Cost(msgspec.Struct):
    """The medians over all rounds. `ratio` is the rate over that of three replicas on healthy disks, and `cpu_ms` is
    the CPU time of all servers per request."""

    workload: str
    scheme: str
    mb_s: float
    ratio: float
    cpu_ms: float


async def run(folder: Path, *, size: int, rounds: int, seconds: float, done: Callable[[Cost], None]) -> None:
    """Measure a new cluster in `folder` with objects of `size` bytes, and call `done` with each result."""
    cluster = LocalCluster(folder / "cluster", "--apis", str(default_apis()), "--chunkds", "6")
    async with cluster.running():
        await cluster.wait_all_up()
        targets = {scheme: await _bucket(cluster, number, scheme) for number, scheme in enumerate(SCHEMES)}
        stored: dict[str, list[str]] = {scheme: [] for scheme in SCHEMES}
        servers = Servers.of(cluster)

        async def turn(method: str, scheme: str) -> Figure:
            target, keys = targets[scheme], stored[scheme]
            make = putter(target, method, size, keys) if method == "PUT" else getter(target, keys, size)
            figure = await timed(method, CLIENTS, size, seconds, make, servers)
            target.close()
            del keys[:-CLIENTS]  # reads come from the page cache, where decoding costs most
            return figure

        async def compare(method: str) -> list[Figure]:
            """Report both schemes, and return the figures of the replicas."""
            figures: dict[str, list[Figure]] = {scheme: [] for scheme in SCHEMES}
            for number in range(rounds):
                for scheme in [*SCHEMES][:: -1 if number % 2 else 1]:
                    figures[scheme].append(await turn(method, scheme))
            for scheme, own in figures.items():
                done(_cost(method, scheme, own, figures["3 copies"]))
            return figures["3 copies"]

        await compare("PUT")
        for scheme in SCHEMES:  # a first read makes the daemons verify their files, in the other bucket's turn
            await turn("GET", scheme)
        await trio.sleep(seconds)
        healthy = await compare("GET")
        try:
            for name in PAUSED:
                cluster.signal(name, signal.SIGSTOP)
            await trio.sleep(DOWN_S)
            done(_cost("degraded GET", "4+2", [await turn("GET", "4+2") for _ in range(rounds)], healthy))
        finally:
            for name in PAUSED:
                cluster.signal(name, signal.SIGCONT)


async def _bucket(cluster: LocalCluster, number: int, scheme: str) -> Target:
    rest, name = Target(cluster.access()), f"scheme-{number}"
    await send(rest.connection(), "PUT", f"/buckets/{name}", msgspec.json.encode(SCHEMES[scheme]))
    rest.close()
    return Target(cluster.access(), name, s3=True)


def _cost(workload: str, scheme: str, figures: list[Figure], replicas: list[Figure]) -> Cost:
    ratio = median(own.mb_s / other.mb_s for own, other in zip(figures, replicas, strict=True))
    rate, cpu_ms = median(one.mb_s for one in figures), median(one.cpu_ms or 0 for one in figures)
    return Cost(workload, scheme, rate, round(ratio, 3), cpu_ms)
