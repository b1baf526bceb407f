"""The cost of encryption: PUT and GET in a plain bucket, and in buckets that encrypt.

The buckets take turns on one cluster, so that their ratios stay valid when the machine's speed changes.
"""

from collections.abc import Callable
from pathlib import Path
from statistics import median

import msgspec

from chaos.bench.servers import Servers
from chaos.bench.throughput import SMALL_BYTES, Figure, Target, getter, putter, send, timed
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import CHUNK_BYTES

MODES = (None, "SSE-S3", "SSE-KMS")

WORKLOADS = (("4 KiB", SMALL_BYTES, 16), ("8 MiB", CHUNK_BYTES, 4))
"""Name, size of the objects, and number of clients."""


class Cost(msgspec.Struct):
    """The medians over all rounds. `ratio` is the rate over that of the plain bucket in the same round, and `cpu_ms` is
    the CPU time of all servers per request."""

    workload: str
    mode: str
    per_s: float
    ratio: float
    cpu_ms: float


async def run(folder: Path, *, rounds: int, seconds: float, done: Callable[[Cost], None]) -> None:
    """Measure a new cluster in `folder`, and call `done` with each result."""
    cluster = LocalCluster.for_machine(folder / "cluster")
    async with cluster.running():
        targets = [await _bucket(cluster, mode) for mode in MODES]
        servers = Servers.of(cluster)
        for name, size, clients in WORKLOADS:
            stored: list[list[str]] = [[] for _ in MODES]
            for method in ("PUT", "GET"):
                figures: list[list[Figure]] = [[] for _ in MODES]
                for number in range(rounds):
                    for turn in range(len(MODES)):
                        index = (number + turn) % len(MODES)
                        target, keys = targets[index], stored[index]
                        make = putter(target, method, size, keys) if method == "PUT" else getter(target, keys, size)
                        figures[index].append(await timed(name, clients, size, seconds, make, servers))
                        target.close()
                        del keys[4 * clients :]  # reads come from the page cache, where decryption costs most
                for mode, own in zip(MODES, figures, strict=True):
                    done(_cost(f"{method} {name}", mode, own, figures[0]))


async def _bucket(cluster: LocalCluster, mode: str | None) -> Target:
    rest, name = Target(cluster.access()), (mode or "plain").lower()
    await send(rest.connection(), "PUT", f"/buckets/{name}")
    await send(rest.connection(), "PUT", f"/buckets/{name}/encryption", msgspec.json.encode({"mode": mode}))
    rest.close()
    return Target(cluster.access(), name, s3=True)


def _cost(workload: str, mode: str | None, figures: list[Figure], plain: list[Figure]) -> Cost:
    ratio = median(own.per_s / other.per_s for own, other in zip(figures, plain, strict=True))
    rate, cpu_ms = median(one.per_s for one in figures), median(one.cpu_ms or 0 for one in figures)
    return Cost(workload, mode or "plain", rate, round(ratio, 3), cpu_ms)
