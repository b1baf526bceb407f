"""Measures the cost of encryption and compression, by comparing PUT and GET of random bytes in a bucket that has the
feature enabled and in a plain bucket.

The buckets alternate on one cluster, so that the ratios of their request rates stay valid when the machine's speed
changes. An API process caches the encryption keys of the small objects that it has read, so first reads and repeated
reads are measured separately.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    SMALL_BYTES,
    MakeClient,
    Measurement,
    TargetBucket,
    WorkloadExhausted,
    fetch_and_discard_object,
    make_get_clients,
    make_put_clients,
    measure_throughput,
    send_json,
)
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import CHUNK_BYTES, KIB, MIB


class SettingBenchmark(NamedTuple):
    """A bucket setting to benchmark.

    `modes` maps each mode's name to its JSON configuration, starting with the plain mode. Each workload is a tuple of a
    name, the object size and the number of clients.
    """

    setting: str
    modes: dict[str, object]
    workloads: tuple[tuple[str, int, int], ...]


ENCRYPTION = SettingBenchmark(
    "encryption",
    {mode or "plain": {"mode": mode} for mode in (None, "SSE-S3", "SSE-KMS")},
    (("4 KiB", SMALL_BYTES, 16), ("8 MiB", CHUNK_BYTES, 4)),
)
COMPRESSION = SettingBenchmark(
    "compression",
    {"plain": {"compress": False}, "zstd": {"compress": True}},
    (("64 KiB", 64 * KIB, 16), ("1 MiB", MIB, 8), ("8 MiB", CHUNK_BYTES, 4)),
)

_READ_ONCE_TIMEOUT_S = 3600.0

type _MakeRoundClients = Callable[[int, int], MakeClient]
"""A function that takes a bucket index and a round number, and returns the client factory for that round."""


class ModeResult(msgspec.Struct):
    """The medians over all rounds for one workload and mode.

    `ratio` is the request rate divided by the plain bucket's rate in the same round. `cpu_ms` is the CPU time of all
    server processes per request.
    """

    workload: str
    mode: str
    per_s: float
    ratio: float
    cpu_ms: float


async def run(
    folder: Path, subject: SettingBenchmark, *, rounds: int, seconds: float, done: Callable[[ModeResult], None]
) -> None:
    """Benchmark each mode of a bucket setting on a new cluster in `folder`, and call `done` with each result."""
    cluster = LocalCluster.with_default_api_count(folder / "cluster")
    async with cluster.running():
        targets = [await _create_bucket(cluster, subject, mode) for mode in subject.modes]
        servers = ServerProcesses.from_cluster(cluster)

        async def compare_modes(workload: str, size: int, clients: int, turn_s: float, make: _MakeRoundClients) -> None:
            figures: list[list[Measurement]] = [[] for _ in subject.modes]
            for number in range(rounds):
                for turn in range(len(subject.modes)):
                    index = (number + turn) % len(subject.modes)
                    figures[index].append(
                        await measure_throughput(workload, clients, size, turn_s, make(index, number), servers)
                    )
                    targets[index].close()
            for mode, own in zip(subject.modes, figures, strict=True):
                done(_summarize_rounds(workload, mode, own, figures[0]))

        async def measure_workload(name: str, size: int, clients: int) -> None:
            stored: list[list[str]] = [[] for _ in subject.modes]

            def put(index: int, _round: int) -> MakeClient:
                return make_put_clients(targets[index], "PUT", size, stored[index])

            def get_once(index: int, number: int) -> MakeClient:
                return _make_read_once_clients(
                    targets[index], stored[index][number : min(map(len, stored)) : rounds], size
                )

            def get_repeatedly(index: int, _round: int) -> MakeClient:
                """Return clients that repeatedly read a few objects. These objects stay in the page cache, where
                decryption has the largest relative cost."""
                return make_get_clients(targets[index], stored[index][: 4 * clients], size)

            await compare_modes(f"PUT {name}", size, clients, seconds, put)
            if size == SMALL_BYTES:
                await compare_modes(f"first GET {name}", size, clients, _READ_ONCE_TIMEOUT_S, get_once)
            await compare_modes(f"repeated GET {name}", size, clients, seconds, get_repeatedly)

        for workload in subject.workloads:
            await measure_workload(*workload)


def _make_read_once_clients(target: TargetBucket, keys: list[str], size: int) -> MakeClient:
    """Return a factory for clients that together GET each key exactly once."""

    async def get(connection: Connection) -> None:
        if not keys:
            raise WorkloadExhausted
        await fetch_and_discard_object(connection, "GET", target.path(keys.pop()), size)

    return lambda _client: partial(get, target.new_connection())


async def _create_bucket(cluster: LocalCluster, subject: SettingBenchmark, mode: str) -> TargetBucket:
    name = mode.lower()
    await send_json(cluster.access(), "PUT", f"/buckets/{name}")
    await send_json(cluster.access(), "PUT", f"/buckets/{name}/{subject.setting}", subject.modes[mode])
    return TargetBucket(cluster.access(), name, s3=True)


def _summarize_rounds(workload: str, mode: str, figures: list[Measurement], plain: list[Measurement]) -> ModeResult:
    ratio = median(own.per_s / other.per_s for own, other in zip(figures, plain, strict=True))
    rate, cpu_ms = median(one.per_s for one in figures), median(one.cpu_ms or 0 for one in figures)
    return ModeResult(workload, mode, rate, round(ratio, 3), cpu_ms)
