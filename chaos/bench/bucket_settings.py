"""Measures the cost of encryption and compression, by comparing PUT and GET of random bytes with a plain bucket.

The buckets alternate on one cluster, so that their ratios stay valid when the machine's speed changes. An API process
caches the encryption keys of the small objects that it has read, so first reads and repeated reads are measured
separately.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from chaos.bench.servers import Servers
from chaos.bench.throughput import (
    SMALL_BYTES,
    Figure,
    MakeClient,
    Target,
    UsedUp,
    fetch,
    getter,
    putter,
    send_json,
    timed,
)
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import CHUNK_BYTES, KIB, MIB


class Subject(NamedTuple):
    """A bucket setting to benchmark.

    `modes` maps each mode's name to its JSON configuration, starting with the plain mode. Each workload is a tuple of a
    name, the object size and the number of clients.
    """

    setting: str
    modes: dict[str, object]
    workloads: tuple[tuple[str, int, int], ...]


ENCRYPTION = Subject(
    "encryption",
    {mode or "plain": {"mode": mode} for mode in (None, "SSE-S3", "SSE-KMS")},
    (("4 KiB", SMALL_BYTES, 16), ("8 MiB", CHUNK_BYTES, 4)),
)
COMPRESSION = Subject(
    "compression",
    {"plain": {"compress": False}, "zstd": {"compress": True}},
    (("64 KiB", 64 * KIB, 16), ("1 MiB", MIB, 8), ("8 MiB", CHUNK_BYTES, 4)),
)

_UNTIL_USED_UP_S = 3600.0

type _Turn = Callable[[int, int], MakeClient]
"""A function that takes a bucket index and a round number, and returns the client factory for that round."""


class Cost(msgspec.Struct):
    """The medians over all rounds for one workload and mode.

    `ratio` is the request rate divided by the plain bucket's rate in the same round. `cpu_ms` is the CPU time of all
    server processes per request.
    """

    workload: str
    mode: str
    per_s: float
    ratio: float
    cpu_ms: float


async def run(folder: Path, subject: Subject, *, rounds: int, seconds: float, done: Callable[[Cost], None]) -> None:
    """Benchmark each mode of a bucket setting on a new cluster in `folder`, and call `done` with each result."""
    cluster = LocalCluster.for_machine(folder / "cluster")
    async with cluster.running():
        targets = [await _bucket(cluster, subject, mode) for mode in subject.modes]
        servers = Servers.of(cluster)

        async def compare(workload: str, size: int, clients: int, turn_s: float, make: _Turn) -> None:
            figures: list[list[Figure]] = [[] for _ in subject.modes]
            for number in range(rounds):
                for turn in range(len(subject.modes)):
                    index = (number + turn) % len(subject.modes)
                    figures[index].append(await timed(workload, clients, size, turn_s, make(index, number), servers))
                    targets[index].close()
            for mode, own in zip(subject.modes, figures, strict=True):
                done(_cost(workload, mode, own, figures[0]))

        async def measure(name: str, size: int, clients: int) -> None:
            stored: list[list[str]] = [[] for _ in subject.modes]

            def put(index: int, _round: int) -> MakeClient:
                return putter(targets[index], "PUT", size, stored[index])

            def get_once(index: int, number: int) -> MakeClient:
                return _single_getter(targets[index], stored[index][number : min(map(len, stored)) : rounds], size)

            def get_few(index: int, _round: int) -> MakeClient:
                """Return clients that repeatedly read a few objects. These objects stay in the page cache, where
                decryption has the largest relative cost."""
                return getter(targets[index], stored[index][: 4 * clients], size)

            await compare(f"PUT {name}", size, clients, seconds, put)
            if size == SMALL_BYTES:
                await compare(f"first GET {name}", size, clients, _UNTIL_USED_UP_S, get_once)
            await compare(f"repeated GET {name}", size, clients, seconds, get_few)

        for workload in subject.workloads:
            await measure(*workload)


def _single_getter(target: Target, keys: list[str], size: int) -> MakeClient:
    """Return a factory for clients that together GET each key exactly once."""

    async def get(connection: Connection) -> None:
        if not keys:
            raise UsedUp
        await fetch(connection, "GET", target.path(keys.pop()), size)

    return lambda _client: partial(get, target.connection())


async def _bucket(cluster: LocalCluster, subject: Subject, mode: str) -> Target:
    name = mode.lower()
    await send_json(cluster.access(), "PUT", f"/buckets/{name}")
    await send_json(cluster.access(), "PUT", f"/buckets/{name}/{subject.setting}", subject.modes[mode])
    return Target(cluster.access(), name, s3=True)


def _cost(workload: str, mode: str, figures: list[Figure], plain: list[Figure]) -> Cost:
    ratio = median(own.per_s / other.per_s for own, other in zip(figures, plain, strict=True))
    rate, cpu_ms = median(one.per_s for one in figures), median(one.cpu_ms or 0 for one in figures)
    return Cost(workload, mode, rate, round(ratio, 3), cpu_ms)
