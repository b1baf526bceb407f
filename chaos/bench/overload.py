"""Throughput with the usual number of clients, and with ten times as many.

More clients than the cluster can serve must not make it slower: it refuses what it cannot serve soon with 503, which
clients retry after the time in the response. The leader must not change.
"""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from api.client.endpoint import Access
from api.client.names import Name
from api.client.paths import object_path
from chaos.bench.throughput import SMALL_BYTES, Operation, timed
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.harness.local_cluster import LocalCluster

CLIENTS = 64
"""The usual number: more do not raise the throughput (measured)."""

FACTOR = 10


class _Clients:
    """Clients that retry as SDKs do. They count refusals, and connections that ended without a response."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._stored: list[int] = []  # numbers of the objects that exist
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


async def run(folder: Path, *, seconds: float, say: Callable[[str], None]) -> None:
    """Measure a new cluster in `folder`."""
    cluster = LocalCluster(folder / "cluster")
    async with cluster.running():
        clients = _Clients(cluster.access())
        for method in ("PUT", "GET"):
            say(await _compare(cluster, clients, method, seconds))


async def _compare(cluster: LocalCluster, clients: _Clients, method: str, seconds: float) -> str:
    """A line with the successful requests under both loads, and with what else the clients saw under the higher one."""
    term = cluster.status()["term"]
    make = partial(clients.make, method=method)
    usual = await timed(method, CLIENTS, SMALL_BYTES, seconds, make)
    clients.refused = clients.broken = 0
    overloaded = await timed(method, FACTOR * CLIENTS, SMALL_BYTES, 2 * seconds, make)
    return (
        f"{method} {SMALL_BYTES // 1024} KiB: {usual.per_s:.0f}/s with {CLIENTS} clients, {overloaded.per_s:.0f}/s "
        f"({overloaded.per_s / usual.per_s:.0%}) with {FACTOR * CLIENTS}; p99 {overloaded.p99_ms:.0f} ms, "
        f"{clients.refused} refused with SlowDown, {clients.broken} connections broken, "
        f"{cluster.status()['term'] - term} elections"
    )
