"""Measures the cost of erasure coding, by comparing PUT and GET in a 4+2 bucket and in a bucket with three replicas.

The buckets alternate on one cluster of six disks, so that the ratio of their throughputs stays valid when the machine's
speed changes. For degraded reads, two chunk daemons are paused, which corresponds to losing one of three hosts.
"""

import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import msgspec
import trio

from chaos.bench.hosts import CLIENT_HOST, HOSTS, running_three_hosts
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    Measurement,
    TargetBucket,
    make_get_clients,
    make_put_clients,
    measure_slow_operations,
    send_json,
)
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, in_host_namespace
from chunkd.protocol.failure_detector import DOWN_S
from cluster.local.api_processes import default_api_process_count

SCHEMES: dict[str, dict[str, object]] = {"3 copies": {"copies": 3}, "4+2": {"coded": "4+2"}}
CLIENTS = 4

_SETTLE_S = 1.0
"""The pause after each round, which lets the last replicas of that round's writes be stored."""


class SchemeResult(msgspec.Struct):
    """The medians over all rounds for one workload and redundancy scheme.

    `ratio` is the throughput divided by the throughput with three replicas on healthy disks. `cpu_ms` is the CPU time
    of all server processes per request.
    """

    workload: str
    scheme: str
    mb_s: float
    ratio: float
    cpu_ms: float


def run(
    folder: Path, *, on_hosts: bool, size: int, rounds: int, seconds: float, done: Callable[[SchemeResult], None]
) -> None:
    """Benchmark a new cluster in `folder` with objects of `size` bytes, and call `done` with each result. Blocks."""
    with ExitStack() as stack:
        if on_hosts:
            stack.enter_context(connected_hosts(len(HOSTS)))
            hosts = stack.enter_context(running_three_hosts(folder, disks=2))
            stack.enter_context(in_host_namespace(CLIENT_HOST))
            parts = [hosts[host] for host in sorted(HOSTS, key=lambda host: host != CLIENT_HOST)]
        else:
            options = "--apis", str(default_api_process_count()), "--chunkds", "6"
            parts = [stack.enter_context(LocalCluster(folder / "cluster", *options))]
        trio.run(partial(_measure_redundancy_schemes, parts, size, rounds, seconds, done))


async def _measure_redundancy_schemes(
    parts: Sequence[LocalCluster], size: int, rounds: int, seconds: float, on_result: Callable[[SchemeResult], None]
) -> None:
    """Run the PUT, GET and degraded GET workloads.

    `parts` are the hosts of the cluster. The clients connect to the first host, and two chunk daemons of the last host
    are paused for the degraded reads.
    """
    await parts[0].wait_until_all_nodes_up()
    targets = {scheme: await _create_bucket(parts[0], number, scheme) for number, scheme in enumerate(SCHEMES)}
    stored: dict[str, list[str]] = {scheme: [] for scheme in SCHEMES}
    servers = ServerProcesses(tuple(pid for part in parts for pid in ServerProcesses.from_cluster(part).pids))

    async def run_round(method: str, scheme: str) -> Measurement:
        target, keys = targets[scheme], stored[scheme]
        make = make_put_clients(target, method, size, keys) if method == "PUT" else make_get_clients(target, keys, size)
        figure = await measure_slow_operations(method, size, seconds, [*map(make, range(CLIENTS))], servers)
        target.close()
        # Keeps only a few keys, so that reads hit the page cache, where erasure decoding has the largest relative cost.
        del keys[:-CLIENTS]
        await trio.sleep(min(_SETTLE_S, seconds))
        return figure

    async def compare_schemes(method: str) -> list[Measurement]:
        """Measure and report both schemes for one HTTP method, and return the results of the rounds with three
        replicas."""
        for scheme in SCHEMES:  # warm-up round that allocates buffers; not included in the results
            await run_round(method, scheme)
        figures: dict[str, list[Measurement]] = {scheme: [] for scheme in SCHEMES}
        for number in range(rounds):
            for scheme in [*SCHEMES][:: -1 if number % 2 else 1]:
                figures[scheme].append(await run_round(method, scheme))
        for scheme, own in figures.items():
            on_result(_summarize_rounds(method, scheme, own, figures["3 copies"]))
        return figures["3 copies"]

    await compare_schemes("PUT")
    healthy = await compare_schemes("GET")
    paused = [node.name for node in parts[-1].config.chunkd][-2:]
    try:
        for name in paused:
            parts[-1].send_signal(name, signal.SIGSTOP)
        await trio.sleep(DOWN_S)
        await run_round("GET", "4+2")  # warm-up round that loads the parity fragments into the page cache
        on_result(
            _summarize_rounds("degraded GET", "4+2", [await run_round("GET", "4+2") for _ in range(rounds)], healthy)
        )
    finally:
        for name in paused:
            parts[-1].send_signal(name, signal.SIGCONT)


async def _create_bucket(cluster: LocalCluster, number: int, scheme: str) -> TargetBucket:
    name = f"scheme-{number}"
    await send_json(cluster.access(), "PUT", f"/buckets/{name}", SCHEMES[scheme])
    return TargetBucket(cluster.access(), name, s3=True)


def _summarize_rounds(
    workload: str, scheme: str, figures: list[Measurement], replicas: list[Measurement]
) -> SchemeResult:
    ratio = median(own.mb_s / other.mb_s for own, other in zip(figures, replicas, strict=True))
    rate, cpu_ms = median(one.mb_s for one in figures), median(one.cpu_ms or 0 for one in figures)
    return SchemeResult(workload, scheme, rate, round(ratio, 3), cpu_ms)
