"""Measures throughput with the usual number of clients, and with ten times as many.

Overload must not reduce the throughput. The cluster refuses the requests that it cannot serve soon with 503, and the
clients retry them after the Retry-After time. The leader must not change.
"""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from chaos.bench.throughput import SMALL_BYTES, Operation, measure_throughput
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.harness.local_cluster import LocalCluster
from trilith._client.names import Name
from trilith._client.paths import object_path
from trilith._client.settings import ConnectionSettings

CLIENTS = 64
"""The usual number of clients. In measurements, more clients did not raise the throughput."""

OVERLOAD_FACTOR = 10


class _RetryingClients:
    """Creates clients that retry like the AWS SDKs, and counts their refused requests and the connections that closed
    without a response."""

    def __init__(self, access: ConnectionSettings) -> None:
        self._access = access
        self._stored: list[int] = []  # the numbers in the keys of the objects stored so far
        self.refused = self.broken = 0

    def make_client(self, _client: int, method: str) -> Operation:
        """Return the operation of one client, which stores a new object for PUT, or reads a random object for GET."""
        connection = Connection(self._access)

        async def request() -> None:
            number = random.choice(self._stored) if method == "GET" else random.getrandbits(64)
            path = object_path(Name("default", f"overload/{number}"))
            body = b"" if method == "GET" else random.randbytes(SMALL_BYTES)
            while (response := await self._try_request(connection, method, path, body)) is None:
                pass
            if response.status >= 300:
                raise RuntimeError(f"{method} returned {response.status}: {response.body!r}")
            if method == "PUT":
                self._stored.append(number)

        return request

    async def _try_request(self, connection: Connection, method: str, path: str, body: bytes) -> Response | None:
        """Send a request once and return the response. If the request must be retried, wait for the retry delay and
        return None."""
        try:
            response = await connection.request(method, path, body=body)
        except ConnectionFailed:
            self.broken += 1
            await trio.sleep(random.uniform(0.5, 1))
            return None
        if response.status != 503:
            return response
        if b'"SlowDown"' not in response.body:
            raise RuntimeError(f"{method} returned a 503 other than SlowDown: {response.body!r}")
        self.refused += 1
        await trio.sleep(float(response.headers["retry-after"]) * random.uniform(1, 1.5))
        return None


async def run(folder: Path, *, seconds: float, say: Callable[[str], None]) -> None:
    """Run the overload benchmark for PUT and GET on a new cluster in `folder`."""
    cluster = LocalCluster(folder / "cluster")
    async with cluster.running():
        clients = _RetryingClients(cluster.access())
        for method in ("PUT", "GET"):
            say(await _compare_with_overload(cluster, clients, method, seconds))


async def _compare_with_overload(cluster: LocalCluster, clients: _RetryingClients, method: str, seconds: float) -> str:
    """Measure `method` under normal load and under overload, and return a summary line.

    The line has both throughputs, and the latency, refusals, broken connections and elections under overload.
    """
    term = cluster.status()["term"]
    make = partial(clients.make_client, method=method)
    usual = await measure_throughput(method, CLIENTS, SMALL_BYTES, seconds, make)
    clients.refused = clients.broken = 0
    overloaded = await measure_throughput(method, OVERLOAD_FACTOR * CLIENTS, SMALL_BYTES, 2 * seconds, make)
    return (
        f"{method} {SMALL_BYTES // 1024} KiB: {usual.per_s:.0f}/s with {CLIENTS} clients, {overloaded.per_s:.0f}/s "
        f"({overloaded.per_s / usual.per_s:.0%}) with {OVERLOAD_FACTOR * CLIENTS}; p99 {overloaded.p99_ms:.0f} ms, "
        f"{clients.refused} refused with SlowDown, {clients.broken} connections broken, "
        f"{cluster.status()['term'] - term} elections"
    )
