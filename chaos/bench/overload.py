"""Throughput with the usual number of clients, and with ten times as many.

More clients than the cluster can serve must not make it slower: it refuses what it cannot serve soon with 503, which
clients retry after the time in the response. The leader must not change.
"""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec
import trio

from api.client.endpoint import Access
from api.client.names import Name
from api.client.paths import object_path
from chaos.bench.throughput import SMALL_BYTES, Operation, timed
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.harness.local_cluster import LocalCluster

CLIENTS = 64
"""The usual number: more do not raise the throughput (`docs/internals/benchmarks.md`)."""

FACTOR = 10


class Overload(msgspec.Struct, kw_only=True):
    """One kind of request under both loads: successful requests per second, and what else the clients saw under the
    higher one. `terms`: how often a leader was elected."""

    name: str
    usual_per_s: float
    overloaded_per_s: float
    p99_ms: float
    refused: int
    broken: int
    terms: int

    @property
    def ratio(self) -> float:
        """The share of the throughput that is left."""
        return self.overloaded_per_s / self.usual_per_s


class _Clients:
    """Clients that retry as SDKs do. They count refusals, and connections that ended without a response."""

    def __init__(self, access: Access, stored: list[int]) -> None:
        """`stored`: numbers of the objects that exist."""
        self._access = access
        self._stored = stored
        self.refused = self.broken = 0

    def make(self, _client: int, method: str) -> Operation:
        """A client that stores new objects, or reads random ones."""
        connection = Connection(self._access)

        async def request() -> None:
            number = random.choice(self._stored) if method == "GET" else random.getrandbits(64)
            path = object_path(Name("default", f"overload/{number}"))
            body = b"" if method == "GET" else random.randbytes(SMALL_BYTES)
            while (response := await self._send(connection, method, path, body)) is None:
                pass
            if response.status >= 300:
                raise RuntimeError(f"{method} returned {response.status}: {response.body!r}")
            if method == "PUT":
                self._stored.append(number)

        return request

    async def _send(self, connection: Connection, method: str, path: str, body: bytes) -> Response | None:
        """The response; None if the request must be repeated, after the pause that the response demands."""
        try:
            response = await connection.request(method, path, body=body)
        except ConnectionFailed:
            self.broken += 1
            await trio.sleep(random.uniform(0.5, 1))
            return None
        if response.status != 503:
            return response
        if b'"SlowDown"' not in response.body:
            raise RuntimeError(f"{method} returned {response.body!r}")
        self.refused += 1
        await trio.sleep(float(response.headers["retry-after"]) * random.uniform(1, 1.5))
        return None


async def run(folder: Path, *, seconds: float, say: Callable[[str], None]) -> list[Overload]:
    """Measure a new cluster in `folder`."""
    found: list[Overload] = []
    stored: list[int] = []
    cluster = LocalCluster(folder / "cluster")
    async with cluster.running():
        for method in ("PUT", "GET"):
            result = await _compare(cluster, stored, method, seconds)
            found.append(result)
            say(
                f"{result.name}: {result.usual_per_s:.0f}/s with {CLIENTS} clients, {result.overloaded_per_s:.0f}/s "
                f"({result.ratio:.0%}) with {FACTOR * CLIENTS}; p99 {result.p99_ms:.0f} ms, {result.refused} refused "
                f"with SlowDown, {result.broken} connections broken, {result.terms} elections"
            )
    return found


async def _compare(cluster: LocalCluster, stored: list[int], method: str, seconds: float) -> Overload:
    term = cluster.status()["term"]
    clients = _Clients(cluster.access(), stored)
    make = partial(clients.make, method=method)
    usual = await timed(method, CLIENTS, SMALL_BYTES, seconds, make)
    clients.refused = clients.broken = 0
    overloaded = await timed(method, FACTOR * CLIENTS, SMALL_BYTES, 2 * seconds, make)
    return Overload(
        name=f"{method} {SMALL_BYTES // 1024} KiB",
        usual_per_s=usual.per_s,
        overloaded_per_s=overloaded.per_s,
        p99_ms=overloaded.p99_ms,
        refused=clients.refused,
        broken=clients.broken,
        terms=cluster.status()["term"] - term,
    )
