"""Measures the throughput, latency and CPU time of a new local cluster, and compares them with the machine's hardware
limits.

The S3 workloads come from `chaos.bench.comparison`. Additional workloads use the REST API, or call the metadata members
directly.
"""

from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from chaos.bench import comparison
from chaos.bench.machine_limits import MachineLimits, measure_machine_limits
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    SMALL_BYTES,
    Measurement,
    TargetBucket,
    make_get_clients,
    make_put_clients,
    measure_metadata_operations,
    measure_throughput,
)
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import MIB

LARGE_BYTES = 64 * MIB
"""The size of the objects in the large-object workloads of the REST API."""

_READ_SCENARIO_WORDS = frozenset({"GET", "HEAD", "list", "read"})
"""The words that identify a read-only scenario when they occur in its name."""


class Report(msgspec.Struct, kw_only=True):
    """The results of a benchmark run: the machine's limits, and the measurements of each scenario."""

    machine: MachineLimits
    figures: list[Measurement]


async def run(folder: Path, *, seconds: float, say: Callable[[str], None]) -> Report:
    """Measure the machine's limits, then benchmark a new cluster in `folder`. Raises RuntimeError if a request
    fails."""
    report = Report(machine=await trio.to_thread.run_sync(measure_machine_limits, folder), figures=[])
    say(_format_machine_limits(report.machine))

    def report_figure(figure: Measurement, size: int) -> None:
        figure.ratio = describe_ratio_to_limit(figure, size, report.machine)
        report.figures.append(figure)
        say(_format_measurement_row(figure))

    cluster = LocalCluster.with_default_api_count(folder / "cluster")
    async with cluster.running():
        servers = ServerProcesses.from_cluster(cluster)
        say("S3 API")
        store = comparison.Store(cluster.access(), s3=True)
        await comparison.store_keys_to_list(store)
        for name, clients, size, workload in comparison.WORKLOADS:
            report_figure(
                await measure_throughput(f"S3 {name}", clients, size, seconds, workload(store, size), servers), size
            )
            store.close()
        say("REST API")
        rest = TargetBucket(cluster.access())
        small: list[str] = []
        large: list[str] = []
        for name, clients, size, length, make in (
            ("PUT 4 KiB", 1, SMALL_BYTES, 1, make_put_clients(rest, "one", SMALL_BYTES, [])),
            ("PUT 4 KiB", 16, SMALL_BYTES, 1, make_put_clients(rest, "small", SMALL_BYTES, small)),
            ("GET 4 KiB", 16, SMALL_BYTES, 1, make_get_clients(rest, small, SMALL_BYTES)),
            ("PUT 64 MiB", 4, LARGE_BYTES, 3, make_put_clients(rest, "large", LARGE_BYTES, large)),
            ("GET 64 MiB", 4, LARGE_BYTES, 2, make_get_clients(rest, large, LARGE_BYTES)),
        ):
            report_figure(await measure_throughput(name, clients, size, length * seconds, make, servers), size)
            rest.close()
        say("metadata")
        for figure in await measure_metadata_operations(cluster.config, seconds, servers):
            report_figure(figure, 0)
    return report


def describe_ratio_to_limit(figure: Measurement, size: int, machine: MachineLimits) -> str:
    """Return a text that compares a scenario's result with the relevant limit of the machine. `size` is the object
    size."""
    if _READ_SCENARIO_WORDS.intersection(figure.name.split()):
        if size >= MIB:
            return f"{figure.mb_s / machine.loopback_mb_s:.0%} of a loopback transfer"
        return f"{figure.per_s / machine.loopback_round_trips_per_s:.2%} of loopback round trips"
    if size >= MIB:
        return f"{figure.mb_s / machine.three_synced_writers_mb_s:.0%} of three synced writers"
    if not machine.fdatasync_4k_p50_ms:
        return "fdatasync is too fast to measure on this machine"
    if figure.clients == 1:
        return f"p50 latency is {figure.p50_ms / machine.fdatasync_4k_p50_ms:.1f} times that of an fdatasync"
    return f"{figure.per_s * machine.fdatasync_4k_p50_ms / 1e3:.2f} per fdatasync time"


def _format_machine_limits(machine: MachineLimits) -> str:
    return (
        f"machine: {machine.cores} cores; fdatasync of 4 KiB p50 {machine.fdatasync_4k_p50_ms} ms,"
        f" p99 {machine.fdatasync_4k_p99_ms} ms; memory copy {machine.memory_copy_mb_s} MB/s,"
        f" MD5 {machine.md5_mb_s}, SHA-256 {machine.sha256_mb_s}, BLAKE3 {machine.blake3_mb_s};"
        f" three synced writers {machine.three_synced_writers_mb_s} MB/s of content;"
        f" loopback TCP {machine.loopback_mb_s} MB/s, {machine.loopback_round_trips_per_s:.0f} round trips/s of 4 KiB"
    )


def _format_measurement_row(figure: Measurement) -> str:
    return (
        f"{figure.name:<23} {figure.clients:>3} clients  {figure.per_s:>9.1f}/s  {figure.mb_s:>7.1f} MB/s"
        f"  p50 {figure.p50_ms:>8.2f} ms  p99 {figure.p99_ms:>8.2f} ms  CPU {figure.cpu_ms:>7.2f} ms  {figure.ratio}"
    )
