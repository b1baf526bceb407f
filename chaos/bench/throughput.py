"""What all benchmarks of throughput and latency share: the timed loop, its clients, and their content.

Each scenario warms up and then runs for a fixed time. All clients are in this process, and measure the latencies.
"""

import itertools
import math
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Self

import msgspec
import trio

from api.client.endpoint import Access
from api.client.names import Name
from api.client.paths import object_path
from chaos.bench.servers import Servers
from chaos.harness.http_client import Connection, Response
from cluster.config import Config
from cluster.identity import load_identity
from cluster.limits import MIB
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.chunks import GetSpace

SMALL_BYTES = 4096

type Operation = Callable[[], Awaitable[None]]
type MakeClient = Callable[[int], Operation]
"""Prepares the client with this number and returns its operation."""


class UsedUp(Exception):
    """An operation has nothing left to work on. Its client ends."""


class Figure(msgspec.Struct, kw_only=True):
    """The result of a scenario: operations per second, MB/s of content (10^6 bytes) and latencies in milliseconds.
    `cpu_ms`: CPU time of all servers per operation; None if it was not measured."""

    name: str
    clients: int
    operations: int = 0
    per_s: float = 0
    mb_s: float = 0
    p50_ms: float = 0
    p99_ms: float = 0
    ratio: str = ""
    cpu_ms: float | None = None

    @classmethod
    def of(
        cls, name: str, clients: int, size: int, latencies: Sequence[float], took_s: float, cpu_s: float | None = None
    ) -> Self:
        """The figure of at least one operation, from their latencies in seconds."""
        count, ordered = len(latencies), sorted(latencies)
        return cls(
            name=name,
            clients=clients,
            operations=count,
            per_s=round(count / took_s, 1),
            mb_s=round(count * size / took_s / 1e6, 1),
            p50_ms=round(ordered[count // 2] * 1e3, 2),
            p99_ms=round(ordered[count * 99 // 100] * 1e3, 2),
            cpu_ms=None if cpu_s is None else round(cpu_s / count * 1e3, 3),
        )


async def timed(
    name: str, clients: int, size: int, seconds: float, make: MakeClient, servers: Servers | None = None
) -> Figure:
    """Run the operations of `clients` clients in a loop, each with one request at a time.

    The warm-up and the measurement last for whole rounds of one operation for each client, because slow operations tend
    to end together. It ends early when all clients have raised UsedUp; if they do so during the warm-up, that is
    measured instead.
    """
    latencies: list[float] = []
    operations = [make(client) for client in range(clients)]
    running = clients

    def clocks() -> tuple[float, float]:
        return trio.current_time(), 0.0 if servers is None else servers.cpu_s()

    async def client_loop(operation: Operation) -> None:
        nonlocal running
        with suppress(UsedUp):
            while True:
                began = trio.current_time()
                await operation()
                latencies.append(trio.current_time() - began)
        running -= 1
        if not running:
            nursery.cancel_scope.cancel()

    async def rounds_for(duration_s: float) -> None:
        before = len(latencies)
        await trio.sleep(duration_s)
        rounds = max(1, math.ceil((len(latencies) - before) / clients))
        while len(latencies) < before + rounds * clients:  # noqa: ASYNC110 - an event would cost each operation
            await trio.sleep(0.002)

    first = warm = clocks()
    warm_up = 0  # operations
    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(client_loop, operation)
        await rounds_for(seconds / 4)
        warm, warm_up = clocks(), len(latencies)
        await rounds_for(seconds)
        nursery.cancel_scope.cancel()
    if not latencies:
        raise RuntimeError(f"{name} has nothing to work on")
    if len(latencies) == warm_up:
        warm, warm_up = first, 0
    took_s, cpu_s = (now - then for now, then in zip(clocks(), warm, strict=True))
    return Figure.of(name, clients, size, latencies[warm_up:], took_s, None if servers is None else cpu_s)


async def timed_whole(
    name: str,
    size: int,
    seconds: float,
    operations: Sequence[Operation],
    servers: Servers,
    may_repeat: Callable[[], bool] = lambda: True,
) -> Figure:
    """Repeat each operation in a client of its own. Unlike `timed`, this neither discards nor cancels an operation: one
    may take minutes, and counting a few within a fixed time would give only multiples of the number of clients."""
    latencies: list[float] = []
    began, cpu_s = trio.current_time(), servers.cpu_s()

    async def client_loop(operation: Operation) -> None:
        while not latencies or (trio.current_time() < began + seconds and may_repeat()):
            latencies.append(await duration_s(operation()))

    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(client_loop, operation)
    return Figure.of(name, len(operations), size, latencies, trio.current_time() - began, servers.cpu_s() - cpu_s)


async def duration_s(work: Awaitable[object]) -> float:
    began = trio.current_time()
    await work
    return trio.current_time() - began


@dataclass
class Target:
    """The bucket in which scenarios store their objects, by the REST API or by S3, and all connections to it."""

    access: Access
    bucket: str = "default"
    s3: bool = False
    timeout_s: float = 60.0
    _connections: list[Connection] = field(default_factory=list)
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    def connection(self) -> Connection:
        """A new connection, until `close`."""
        self._connections.append(Connection(self.access, s3=self.s3, timeout_s=self.timeout_s))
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


@dataclass(frozen=True)
class Streamed:
    """Content of any size in one reused buffer. Each MiB begins with random bytes, so that nothing is deduplicated."""

    size: int

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[memoryview]:
        buffer = bytearray(_pool(min(self.size, MIB)))
        for at in range(0, self.size, MIB):
            buffer[:16] = os.urandom(16)
            yield memoryview(buffer)[: self.size - at]


def content(size: int) -> bytes | Streamed:
    """Content that no other object has. Up to 1 MiB it is in one piece, which an S3 signature covers."""
    return os.urandom(16) + _pool(MIB)[16:size] if size <= MIB else Streamed(size)


async def send(connection: Connection, method: str, path: str, body: bytes | Streamed = b"") -> Response:
    """A request that must succeed. Raises RuntimeError."""
    response = await connection.request(method, path, body=body, size=len(body))
    if response.status >= 300:
        raise RuntimeError(f"{method} {path} returned {response.status}: {response.body[:500]!r}")
    return response


async def send_json(access: Access, method: str, path: str, value: object = None) -> Response:
    """As `send`, to the REST API or the operator API, on a connection of its own."""
    with closing(Target(access)) as target:
        return await send(target.connection(), method, path, b"" if value is None else msgspec.json.encode(value))


async def fetch(connection: Connection, method: str, path: str, size: int) -> None:
    """GET or HEAD an object of this size. The content is counted and dropped. Raises RuntimeError."""
    response = await connection.request(method, path, count_only=True)
    if response.status != 200 or response.size != (size if method == "GET" else 0):
        raise RuntimeError(f"{method} {path} returned {response.status} and {response.size} bytes")


async def for_each[T](target: Target, items: Iterable[T], act: Callable[[Connection, T], Awaitable[object]]) -> None:
    """Call `act` for each item, on 16 connections."""
    left = iter(items)

    async def work(connection: Connection) -> None:
        for item in left:
            await act(connection, item)

    async with trio.open_nursery() as nursery:
        for _ in range(16):
            nursery.start_soon(work, target.connection())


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
    """GET or HEAD keys that a PUT scenario stored, in random order."""

    def make(client: int) -> Operation:
        connection = target.connection()
        rng = random.Random(client)

        async def get() -> None:
            await fetch(connection, method, target.path(rng.choice(stored)), size)

        return get

    return make


async def time_commits(name: str, client: MetaClient, seconds: float, servers: Servers | None = None) -> Figure:
    """Commit commands of 200 bytes, 64 at a time."""
    command = Touch(padding=bytes(160))

    async def commit() -> None:
        await client.commit(command, deadline=trio.current_time() + 30)

    return await timed(name, 64, 200, seconds, lambda _: commit, servers)


async def metadata(config: Config, seconds: float, servers: Servers) -> list[Figure]:
    """Commits and linearizable reads, sent directly to the members."""

    async def read() -> None:
        await client.read(GetSpace(), deadline=trio.current_time() + 30)

    async with connected_to_members(config) as client:
        return [
            await time_commits("commit 200 B", client, seconds, servers),
            await timed("linear. read", 64, 0, seconds, lambda _: read, servers),
        ]


@asynccontextmanager
async def connected_to_members(config: Config) -> AsyncIterator[MetaClient]:
    """A client with the identity of the first API process."""
    client = MetaClient(config, load_identity(config, config.api[0].name))
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        yield client
        nursery.cancel_scope.cancel()
