"""The shared parts of the throughput and latency benchmarks: the timing loop, the clients and the object content.

Each scenario warms up and then runs for a fixed time. All clients run in this process and measure their own latencies.
"""

import itertools
import math
import os
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Self

import msgspec
import trio

from chaos.bench.servers import ServerProcesses
from chaos.harness.http_client import Connection, Response
from cluster.config import Config
from cluster.identity import load_identity
from cluster.limits import MIB
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.chunks import GetSpace
from trilith._client.names import Name
from trilith._client.paths import object_path
from trilith._client.settings import ConnectionSettings

SMALL_BYTES = 4096

_UPLOAD = re.compile(rb"<UploadId>([^<]+)</UploadId>")

type Operation = Callable[[], Awaitable[None]]
type MakeClient = Callable[[int], Operation]
"""A function that takes a client number, prepares that client, and returns the operation that the client repeats."""


class WorkloadExhausted(Exception):
    """Raised by a benchmark operation that has no objects left to work on. Its client then stops."""


class Measurement(msgspec.Struct, kw_only=True):
    """The result of a benchmark scenario: operations per second, MB/s of content (10^6 bytes) and latencies in
    milliseconds.

    `cpu_ms` is the CPU time of all server processes per operation, or None if it was not measured.
    """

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
    def from_latencies(
        cls, name: str, clients: int, size: int, latencies: Sequence[float], took_s: float, cpu_s: float | None = None
    ) -> Self:
        """Compute the result of a scenario from the latencies of its operations, in seconds. `latencies` must not be
        empty."""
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


async def measure_throughput(
    name: str, clients: int, size: int, seconds: float, make: MakeClient, servers: ServerProcesses | None = None
) -> Measurement:
    """Measure `clients` concurrent clients for `seconds`, after a warm-up. Each client has one request in flight at a
    time.

    The warm-up and the measurement are each extended to a multiple of `clients` operations, because slow operations
    tend to finish together. The measurement stops early if all clients raise WorkloadExhausted. If that happens during
    the warm-up, the warm-up is reported instead.
    """
    latencies: list[float] = []
    operations = [make(client) for client in range(clients)]
    running = clients

    def read_wall_and_cpu_time() -> tuple[float, float]:
        return trio.current_time(), 0.0 if servers is None else servers.cpu_s()

    async def client_loop(operation: Operation) -> None:
        nonlocal running
        with suppress(WorkloadExhausted):
            while True:
                began = trio.current_time()
                await operation()
                latencies.append(trio.current_time() - began)
        running -= 1
        if not running:
            nursery.cancel_scope.cancel()

    async def wait_for_full_rounds(duration_s: float) -> None:
        before = len(latencies)
        await trio.sleep(duration_s)
        rounds = max(1, math.ceil((len(latencies) - before) / clients))
        # Polls, because signalling a `trio.Event` would add overhead to every operation.
        while len(latencies) < before + rounds * clients:  # noqa: ASYNC110
            await trio.sleep(0.002)

    first = warm = read_wall_and_cpu_time()
    warm_up = 0  # number of operations completed during the warm-up
    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(client_loop, operation)
        await wait_for_full_rounds(seconds / 4)
        warm, warm_up = read_wall_and_cpu_time(), len(latencies)
        await wait_for_full_rounds(seconds)
        nursery.cancel_scope.cancel()
    if not latencies:
        raise RuntimeError(f"the workload {name} completed no operation, because it has no objects to work on")
    if len(latencies) == warm_up:
        warm, warm_up = first, 0
    took_s, cpu_s = (now - then for now, then in zip(read_wall_and_cpu_time(), warm, strict=True))
    return Measurement.from_latencies(
        name, clients, size, latencies[warm_up:], took_s, None if servers is None else cpu_s
    )


async def measure_slow_operations(
    name: str,
    size: int,
    seconds: float,
    operations: Sequence[Operation],
    servers: ServerProcesses,
    may_repeat: Callable[[], bool] = lambda: True,
) -> Measurement:
    """Measure slow operations by repeating each in its own client, and letting every started operation finish.

    Unlike `measure_throughput`, this neither discards nor cancels an operation. An operation may take minutes, and
    counting a few operations within a fixed time would yield only multiples of the number of clients.
    """
    latencies: list[float] = []
    began, cpu_s = trio.current_time(), servers.cpu_s()

    async def client_loop(operation: Operation) -> None:
        while not latencies or (trio.current_time() < began + seconds and may_repeat()):
            latencies.append(await measure_duration_s(operation()))

    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(client_loop, operation)
    return Measurement.from_latencies(
        name, len(operations), size, latencies, trio.current_time() - began, servers.cpu_s() - cpu_s
    )


async def measure_duration_s(work: Awaitable[object]) -> float:
    began = trio.current_time()
    await work
    return trio.current_time() - began


@dataclass
class TargetBucket:
    """The bucket that a benchmark uses, through the REST API or the S3 API, together with the open connections to
    it."""

    access: ConnectionSettings
    bucket: str = "default"
    s3: bool = False
    timeout_s: float = 60.0
    _connections: list[Connection] = field(default_factory=list)
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    def new_connection(self) -> Connection:
        """Return a new connection, which stays open until `close` is called."""
        self._connections.append(Connection(self.access, s3=self.s3, timeout_s=self.timeout_s))
        return self._connections[-1]

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections:
            connection.close_nowait()

    def new_key(self, prefix: str) -> str:
        """Return an unused object key that needs no URL encoding."""
        return f"bench/{prefix}/{next(self._numbers):08d}"

    def path(self, key: str) -> str:
        """Return the URL path of an object. The key must not need URL encoding."""
        return f"/{self.bucket}/{key}" if self.s3 else object_path(Name(self.bucket, key))


@cache
def _cached_random_bytes(size: int) -> bytes:
    return random.randbytes(size)


@dataclass(frozen=True)
class StreamedContent:
    """Object content of any size, generated from one reused buffer. Each MiB begins with random bytes, so that nothing
    is deduplicated."""

    size: int

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[memoryview]:
        buffer = bytearray(_cached_random_bytes(min(self.size, MIB)))
        for at in range(0, self.size, MIB):
            buffer[:16] = os.urandom(16)
            yield memoryview(buffer)[: self.size - at]


def unique_content(size: int) -> bytes | StreamedContent:
    """Return unique object content of `size` bytes.

    Content of up to 1 MiB is returned as bytes, so that the S3 signature covers it. Larger content is streamed.
    """
    return os.urandom(16) + _cached_random_bytes(MIB)[16:size] if size <= MIB else StreamedContent(size)


async def send_expecting_success(
    connection: Connection, method: str, path: str, body: bytes | StreamedContent = b""
) -> Response:
    """Send a request and return the response. Raises RuntimeError if the status is 300 or higher."""
    response = await connection.request(method, path, body=body, size=len(body))
    if response.status >= 300:
        raise RuntimeError(f"{method} {path} returned {response.status}: {response.body[:500]!r}")
    return response


async def send_json(access: ConnectionSettings, method: str, path: str, value: object = None) -> Response:
    """Send a JSON request to the REST API or the operator API on a new connection, and return the response.

    Raises RuntimeError if the status is 300 or higher.
    """
    with closing(TargetBucket(access)) as target:
        return await send_expecting_success(
            target.new_connection(), method, path, b"" if value is None else msgspec.json.encode(value)
        )


async def fetch_and_discard_object(connection: Connection, method: str, path: str, size: int) -> None:
    """GET or HEAD an object, and discard its content. Raises RuntimeError unless the status is 200 and a GET returns
    `size` bytes."""
    response = await connection.request(method, path, count_only=True)
    if response.status != 200 or response.size != (size if method == "GET" else 0):
        raise RuntimeError(f"{method} {path} returned status {response.status} with {response.size} bytes")


async def for_each_concurrently[T](
    target: TargetBucket, items: Iterable[T], action: Callable[[Connection, T], Awaitable[object]]
) -> None:
    """Call `action` for each item, concurrently on 16 connections."""
    left = iter(items)

    async def work(connection: Connection) -> None:
        for item in left:
            await action(connection, item)

    async with trio.open_nursery() as nursery:
        for _ in range(16):
            nursery.start_soon(work, target.new_connection())


def make_put_clients(target: TargetBucket, name: str, size: int, stored: list[str]) -> MakeClient:
    """Return a factory for clients that PUT new objects, and append each acknowledged key to `stored`."""

    def make_client(_client: int) -> Operation:
        connection = target.new_connection()

        async def put() -> None:
            key = target.new_key(name)
            await send_expecting_success(connection, "PUT", target.path(key), unique_content(size))
            stored.append(key)

        return put

    return make_client


def make_get_clients(target: TargetBucket, stored: list[str], size: int, method: str = "GET") -> MakeClient:
    """Return a factory for clients that GET or HEAD random keys from `stored`."""

    def make_client(client: int) -> Operation:
        connection = target.new_connection()
        rng = random.Random(client)

        async def get() -> None:
            await fetch_and_discard_object(connection, method, target.path(rng.choice(stored)), size)

        return get

    return make_client


async def time_commits(
    name: str, client: MetaClient, seconds: float, servers: ServerProcesses | None = None
) -> Measurement:
    """Measure the commits of 200-byte metadata commands, with 64 commands in flight."""
    command = Touch(padding=bytes(160))

    async def commit() -> None:
        await client.commit(command, deadline=trio.current_time() + 30)

    return await measure_throughput(name, 64, 200, seconds, lambda _: commit, servers)


async def measure_metadata_operations(config: Config, seconds: float, servers: ServerProcesses) -> list[Measurement]:
    """Measure commits and linearizable reads that are sent directly to the metadata members."""

    async def read() -> None:
        await client.read(GetSpace(), deadline=trio.current_time() + 30)

    async with connected_to_members(config) as client:
        return [
            await time_commits("commit 200 B", client, seconds, servers),
            await measure_throughput("linear. read", 64, 0, seconds, lambda _: read, servers),
        ]


@asynccontextmanager
async def connected_to_members(config: Config) -> AsyncIterator[MetaClient]:
    """Yield a metadata client that connects to the members with the identity of the first API process."""
    client = MetaClient(config, load_identity(config, config.api[0].name))
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        yield client
        nursery.cancel_scope.cancel()


async def upload_in_parts(connection: Connection, path: str, size: int, part_bytes: int) -> None:
    """Upload an object as an S3 multipart upload, one part at a time. Raises RuntimeError if a request fails."""
    found = _UPLOAD.search((await send_expecting_success(connection, "POST", f"{path}?uploads=")).body)
    assert found is not None, "the store's response to CreateMultipartUpload has no UploadId"
    upload_id, listed = found[1].decode(), ""
    for number, at in enumerate(range(0, size, part_bytes), 1):
        target = f"{path}?partNumber={number}&uploadId={upload_id}"
        response = await send_expecting_success(connection, "PUT", target, unique_content(min(part_bytes, size - at)))
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{response.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    await send_expecting_success(connection, "POST", f"{path}?uploadId={upload_id}", body)
