"""Throughput and latency of a local cluster, compared with the machine's own limits.

Each scenario warms up and then runs for a fixed time. All clients are in this process, and measure the latencies.
"""

import itertools
import os
import random
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from urllib.parse import quote

import msgspec
import trio

from chaos.bench.machine_limits import Machine, measure
from chaos.harness.http_client import Connection, Response
from chaos.harness.local_cluster import LocalCluster
from cluster.client.access import Access
from cluster.client.names import Name
from cluster.client.paths import object_path
from cluster.config import Config
from cluster.identity import load_identity
from cluster.limits import MIB
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands import Touch
from metaraft.protocol.queries import GetSpace

SMALL_BYTES = 4096
LARGE_BYTES = 64 * MIB

type Operation = Callable[[], Awaitable[None]]
type MakeClient = Callable[[int], Operation]
"""Prepares the client with this number and returns its operation."""


class Figure(msgspec.Struct, kw_only=True):
    """The result of a scenario: operations per second, MB/s of content (10^6 bytes) and latencies in milliseconds."""

    name: str
    clients: int
    operations: int = 0
    per_s: float = 0
    mb_s: float = 0
    p50_ms: float = 0
    p99_ms: float = 0
    ratio: str = ""


class Report(msgspec.Struct, kw_only=True):
    """All results of a run."""

    machine: Machine
    figures: list[Figure]


async def timed(name: str, clients: int, size: int, seconds: float, make: MakeClient) -> Figure:
    """Run the operations of `clients` clients in a loop, each with one request at a time, until one has ended."""
    latencies: list[float] = []
    counting = False
    operations = [make(client) for client in range(clients)]

    async def client_loop(operation: Operation) -> None:
        while True:
            began = trio.current_time()
            await operation()
            if counting:
                latencies.append(trio.current_time() - began)

    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(client_loop, operation)
        await trio.sleep(seconds / 4)
        counting = True
        began = trio.current_time()
        await trio.sleep(seconds)
        while not latencies:  # noqa: ASYNC110 - an operation may take longer than that
            await trio.sleep(0.01)
        took = trio.current_time() - began
        nursery.cancel_scope.cancel()
    latencies.sort()
    count = len(latencies)
    return Figure(
        name=name,
        clients=clients,
        operations=count,
        per_s=round(count / took, 1),
        mb_s=round(count * size / took / 1e6, 1),
        p50_ms=round(latencies[count // 2] * 1e3, 2),
        p99_ms=round(latencies[min(count - 1, count * 99 // 100)] * 1e3, 2),
    )


@dataclass
class Target:
    """The bucket in which scenarios store their objects, by the REST API or by S3, and all connections to it."""

    access: Access
    bucket: str = "default"
    s3: bool = False
    _connections: list[Connection] = field(default_factory=list)
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    def connection(self) -> Connection:
        """A new connection, until `close`."""
        self._connections.append(Connection(self.access, s3=self.s3))
        return self._connections[-1]

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections:
            connection.close_nowait()

    def new_key(self, prefix: str) -> str:
        """A key that no object has, and that needs no encoding."""
        return f"bench/{prefix}/{next(self._numbers):08d}"

    def path(self, key: str) -> str:
        """The path of such a key."""
        return f"/{self.bucket}/{key}" if self.s3 else object_path(Name(self.bucket, key))


@cache
def _pool(size: int) -> bytes:
    return random.randbytes(size)


def content(size: int) -> bytes | list[bytes]:
    """Content that no other object has, so that nothing is deduplicated: each MiB begins with random bytes."""
    pool = _pool(min(size, MIB))
    if size <= MIB:
        return os.urandom(16) + pool[16:]
    return [os.urandom(16) + pool[16 : min(MIB, size - at)] for at in range(0, size, MIB)]


async def send(connection: Connection, method: str, path: str, body: bytes | list[bytes] = b"") -> Response:
    """A request that must succeed. Raises RuntimeError."""
    size = len(body) if isinstance(body, bytes) else sum(map(len, body))
    response = await connection.request(method, path, body=body, size=size)
    if response.status >= 300:
        raise RuntimeError(f"{method} {path} returned {response.status}: {response.body[:500]!r}")
    return response


def putter(target: Target, name: str, size: int, stored: list[str]) -> MakeClient:
    """PUT new keys; those that were acknowledged are added to `stored`."""

    def make(_client: int) -> Operation:
        connection = target.connection()

        async def put() -> None:
            key = target.new_key(name)
            await send(connection, "PUT", target.path(key), content(size))
            stored.append(key)

        return put

    return make


def getter(target: Target, stored: list[str], size: int, method: str = "GET") -> MakeClient:
    """GET or HEAD keys that a PUT scenario stored, in random order. The content is counted and dropped."""

    def make(client: int) -> Operation:
        connection = target.connection()
        rng = random.Random(client)

        async def get() -> None:
            response = await connection.request(method, target.path(rng.choice(stored)), sink=lambda _: None)
            if response.status != 200 or response.size != (size if method == "GET" else 0):
                raise RuntimeError(f"{method} returned {response.status} and {response.size} bytes")

        return get

    return make


def lister(target: Target, name: str) -> MakeClient:
    """Request pages of 1,000 keys (ListObjectsV2), one after the other, and start again at the end."""

    def make(client: int) -> Operation:
        connection = target.connection()
        prefix = quote(f"bench/{name}/", safe="")
        after = ""

        async def list_page() -> None:
            nonlocal after
            page = f"/{target.bucket}?list-type=2&max-keys=1000&prefix={prefix}&start-after={quote(after, safe='')}"
            response = await send(connection, "GET", page)
            keys = response.body.rpartition(b"</Key>")[0].rpartition(b"<Key>")[2].decode()
            after = keys if b"<IsTruncated>true" in response.body else ""

        return list_page

    return make


async def time_commits(name: str, client: MetaClient, seconds: float) -> Figure:
    """Commit commands of 200 bytes, 64 at a time."""
    command = Touch(padding=bytes(160))

    async def commit() -> None:
        await client.commit(command, deadline=trio.current_time() + 30)

    return await timed(name, 64, 200, seconds, lambda _: commit)


async def metadata(config: Config, seconds: float) -> list[Figure]:
    """Commits and linearizable reads, sent directly to the members."""
    client = MetaClient(config, load_identity(config, config.api[0].name))

    async def read() -> None:
        await client.read(GetSpace(), deadline=trio.current_time() + 30)

    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        figures = [
            await time_commits("commit 200 B", client, seconds),
            await timed("linear. read", 64, 0, seconds, lambda _: read),
        ]
        nursery.cancel_scope.cancel()
    return figures


async def run(folder: Path, *, seconds: float, say: Callable[[str], None]) -> Report:
    """Measure the machine, then a new cluster in `folder`."""
    machine = await trio.to_thread.run_sync(measure, folder)
    say(_machine_text(machine))
    figures: list[Figure] = []

    def done(figure: Figure, ratio: str) -> None:
        figure.ratio = ratio
        figures.append(figure)
        say(_figure_text(figure))

    cluster = LocalCluster.for_machine(folder / "cluster")
    async with cluster.running():
        rest, s3 = Target(cluster.access()), Target(cluster.access(), s3=True)
        put = await timed("PUT 4 KiB", 1, SMALL_BYTES, seconds, putter(rest, "one", SMALL_BYTES, []))
        done(put, f"p50 is {put.p50_ms / machine.fdatasync_4k_p50_ms:.1f} fdatasyncs")
        small: list[str] = []
        put = await timed("PUT 4 KiB", 16, SMALL_BYTES, seconds, putter(rest, "small", SMALL_BYTES, small))
        done(put, f"{put.per_s * machine.fdatasync_4k_p50_ms / 1e3:.2f} PUTs per fdatasync time")
        get = await timed("GET 4 KiB", 16, SMALL_BYTES, seconds, getter(rest, small, SMALL_BYTES))
        done(get, f"{get.per_s / put.per_s:.1f} times PUT")
        signed: list[str] = []
        s3_put = await timed("S3 PUT 4 KiB", 16, SMALL_BYTES, seconds, putter(s3, "s3", SMALL_BYTES, signed))
        done(s3_put, f"{s3_put.per_s / put.per_s:.0%} of the native one")
        s3_get = await timed("S3 GET 4 KiB", 16, SMALL_BYTES, seconds, getter(s3, signed, SMALL_BYTES))
        done(s3_get, f"{s3_get.per_s / get.per_s:.0%} of the native one")
        pages = await timed("S3 LIST 1,000", 4, 0, seconds, lister(s3, "s3"))
        done(pages, "pages of up to 1,000 keys")
        large: list[str] = []
        put = await timed("PUT 64 MiB", 4, LARGE_BYTES, 3 * seconds, putter(rest, "large", LARGE_BYTES, large))
        done(put, f"{put.mb_s / machine.three_synced_writers_mb_s:.0%} of three synced writers")
        get = await timed("GET 64 MiB", 4, LARGE_BYTES, 2 * seconds, getter(rest, large, LARGE_BYTES))
        done(get, f"{get.mb_s / machine.memory_copy_mb_s:.0%} of a memory copy")
        rest.close()
        s3.close()
        for figure in await metadata(cluster.config, seconds):
            done(figure, "64 in flight")
    return Report(machine=machine, figures=figures)


def _machine_text(machine: Machine) -> str:
    return (
        f"machine: {machine.cores} cores; fdatasync of 4 KiB p50 {machine.fdatasync_4k_p50_ms} ms,"
        f" p99 {machine.fdatasync_4k_p99_ms} ms; memory copy {machine.memory_copy_mb_s} MB/s,"
        f" MD5 {machine.md5_mb_s}, SHA-256 {machine.sha256_mb_s}, BLAKE3 {machine.blake3_mb_s};"
        f" three synced writers {machine.three_synced_writers_mb_s} MB/s of content"
    )


def _figure_text(figure: Figure) -> str:
    return (
        f"{figure.name:<14} {figure.clients:>3} clients  {figure.per_s:>9.1f}/s  {figure.mb_s:>7.1f} MB/s"
        f"  p50 {figure.p50_ms:>8.2f} ms  p99 {figure.p99_ms:>8.2f} ms  {figure.ratio}"
    )
