"""Measures the latency of one user's single client while another, busy user has many connections.

The busy user runs in a separate process, so that it does not delay the measuring client. After a 503, it waits for the
Retry-After time and retries. Both users sign their requests for S3, and connect from the same address.
"""

import os
import random
import resource
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from subprocess import PIPE

import msgspec
import trio

from chaos.bench.throughput import SMALL_BYTES, Measurement
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.signing import Signer
from cluster.limits import KIB, MIB
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings

LOADS = ("get", "put", "large-get", "large-put", "slow-put")

LARGE_BYTES = 8 * MIB
CHUNKED_BYTES = 64 * KIB
"""The size of the larger object that the measuring client reads in addition to the small object. It is stored as a
chunk, so reading it needs a buffer and a disk."""

WARM_UP_S = 3.0
PAUSE_S = 0.005
"""The pause between two requests of the client whose latency is measured."""

P99_SHARE_MAX = 0.2


class FairnessResult(msgspec.Struct):
    """The results of one fairness scenario.

    `single` has the single client's latencies, including retries, and `refused` is the number of its failed attempts.
    """

    single: Measurement
    refused: int
    busy_per_s: float
    busy_refused: int

    def __str__(self) -> str:
        return (
            f"p50 {self.single.p50_ms:.0f} ms, p99 {self.single.p99_ms:.0f} ms over {self.single.operations} "
            f"requests, {self.refused} refused; the busy user: {self.busy_per_s:.0f}/s, {self.busy_refused} refused"
        )


async def run(
    folder: Path, other: Path | None, loads: Iterable[str], connections: int, seconds: float, say: Callable[[str], None]
) -> bool:
    """Run the fairness benchmark on the current code, and on the source tree `other` if it is given.

    Returns True if the current code never refused the single client, and that client's p99 latency was at most
    `P99_SHARE_MAX` times its p99 latency on `other`.
    """
    is_fair, own = True, dict[str, FairnessResult]()
    for source in (None, other) if other else (None,):
        cluster = LocalCluster(folder / ("other" if source else "own"), source=source)
        async with cluster.running():
            busy, single = [await _add_user(cluster, name) for name in ("busy", "single")]
            for load in loads:
                found = await _measure_client_beside_busy_user(busy, single, load, connections, seconds)
                if source is None:
                    own[load], is_fair = found, is_fair and not found.refused
                    say(f"{load}: {found}")
                else:
                    share = own[load].single.p99_ms / found.single.p99_ms
                    is_fair = is_fair and share <= P99_SHARE_MAX
                    say(f"{load} on {source}: {found}; the p99 of the current code is {share:.1%} of this p99")
    return is_fair


async def _add_user(cluster: LocalCluster, name: str) -> ConnectionSettings:
    """Create a user who owns a bucket of the same name with three objects, and return the user's credentials."""
    access = replace(cluster.access(), access_key=name, secret_key=os.urandom(20).hex())
    with HttpClient(cluster.access(operator=True)) as client:
        client.send_json("POST", "/users", {"name": name, "access_key": name, "secret_key": access.secret_key}).body()
    connection = Connection(access, s3=True)
    for path, size in (("", 0), ("/small", SMALL_BYTES), ("/chunked", CHUNKED_BYTES), ("/large", LARGE_BYTES)):
        response = await connection.request("PUT", f"/{name}{path}", body=random.randbytes(size))
        if response.status != 200:
            raise RuntimeError(f"PUT returned {response.status}: {response.body!r}")
    connection.close_nowait()
    return access


async def _measure_client_beside_busy_user(
    busy: ConnectionSettings, single: ConnectionSettings, load: str, connections: int, seconds: float
) -> FairnessResult:
    order = msgspec.json.encode((busy.endpoint, busy.secret_key, load, connections, WARM_UP_S + seconds))
    connection, latencies, counts = Connection(single, s3=True), list[float](), Counter[str]()
    requests = (("GET", "small", b""), ("GET", "chunked", b""), ("PUT", "new", bytes(SMALL_BYTES)))
    async with trio.open_nursery() as nursery:
        command = [sys.executable, "-P", "-m", __name__]
        process = await nursery.start(partial(trio.run_process, command, stdin=order, stdout=PIPE))
        await process.stdout.receive_some(1)
        await trio.sleep(WARM_UP_S)
        until = trio.current_time() + seconds
        while (began := trio.current_time()) < until:
            method, key, body = requests[len(latencies) % len(requests)]
            while not await _try_request(connection, method, f"/single/{key}", body, counts):
                pass  # retries the request immediately, because a pause would count as latency
            latencies.append(trio.current_time() - began)
            await trio.sleep(PAUSE_S)
        done, refused = msgspec.json.decode(await process.stdout.receive_some())
    connection.close_nowait()
    return FairnessResult(
        Measurement.from_latencies(load, 1, 0, latencies, seconds),
        counts["refused"],
        done / (WARM_UP_S + seconds),
        refused,
    )


async def _try_request(connection: Connection, method: str, path: str, body: bytes, counts: Counter[str]) -> bool:
    """Send a request once, and return whether it succeeded. Raises RuntimeError for any error status other than 503."""
    # The HTTP client sends a body that is given as a list without hashing or copying it.
    status, sent = 503, [body] if len(body) > SMALL_BYTES else body
    with suppress(ConnectionFailed):
        status = (await connection.request(method, path, body=sent, size=len(body), count_only=True)).status
    if status not in (200, 503):
        raise RuntimeError(f"{method} {path} returned {status}")
    counts["done" if status == 200 else "refused"] += 1
    return status == 200


async def _upload_slowly(access: ConnectionSettings, path: str, counts: Counter[str]) -> None:
    """Upload an object at 64 KiB a second, until the server closes the connection."""
    host = access.endpoint.removeprefix("http://")
    signature = Signer(access.access_key, access.secret_key, host).signature_headers("PUT", path, None, "")
    head = f"PUT {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {1024 * MIB}\r\n{signature}\r\n"
    name, _, port = host.rpartition(":")
    with suppress(OSError, trio.BrokenResourceError):
        async with await trio.open_tcp_stream(name, int(port)) as stream:
            await stream.send_all(head.encode())
            while True:
                await trio.sleep(random.random())
                await stream.send_all(bytes(32 * KIB))
    counts["refused"] += 1


async def _run_busy_user(endpoint: str, secret: str, load: str, connections: int, seconds: float) -> None:
    """Generate the busy user's load for `seconds`. This is the main function of a subprocess.

    Writes a space character to stdout when it starts, and the numbers of completed and refused requests when it
    finishes.
    """
    access, counts = ConnectionSettings(endpoint, "busy", secret), Counter[str]()
    body = random.randbytes({"put": SMALL_BYTES, "large-put": LARGE_BYTES}.get(load, 0))

    async def client(number: int) -> None:
        connection, key = Connection(access, s3=True), {"get": "small", "large-get": "large"}.get(load, number)
        while True:
            if load == "slow-put":
                await _upload_slowly(access, f"/busy/{key}", counts)
            elif await _try_request(connection, "PUT" if body else "GET", f"/busy/{key}", body, counts):
                continue
            await trio.sleep(random.uniform(1, 1.5))

    os.write(1, b" ")
    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for number in range(connections):
                nursery.start_soon(client, number)
    os.write(1, msgspec.json.encode((counts["done"], counts["refused"])))


if __name__ == "__main__":
    _, _files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (_files_max, _files_max))
    trio.run(_run_busy_user, *msgspec.json.decode(sys.stdin.buffer.read()))
