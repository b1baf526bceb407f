"""Clients that stop reading for hours: they get every byte, and cost others nothing. On real sockets and daemons; the
clock jumps."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from api.runtime.http.messages import Request, Response
from api.runtime.http.ranges import Span
from api.runtime.server.connection_limits import STALL_S, tls_context
from cluster.identity import make_ca, make_node_certificate
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.runtime.server.local_server import Edge, Handler, edge
from tests.polling import until
from tests.seeded import random_bytes
from tests.steady import SteadyClock

HOURS_S = 5 * 3600.0
YEAR_S = 365 * 86400.0
ASKING = b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n"

type Stream = trio.SocketStream | trio.SSLStream[trio.SocketStream]


class Client:
    """One that reads only when it is asked to, and whose socket takes little meanwhile."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._head = bytearray()
        self.body = bytearray()

    async def send(self, raw: bytes) -> None:
        """Send these bytes."""
        await self._stream.send_all(raw)

    async def read(self, least: int) -> bytes:
        """The body, as far as it is here, and at least this much; less only if the connection ends."""
        while len(self.body) < least:
            try:
                piece = await self._stream.receive_some(MIB)
            except trio.BrokenResourceError:
                break
            if not piece:
                break
            if self.body:
                self.body += piece
            else:
                self._head += piece
                self.body += self._head.partition(b"\r\n\r\n")[2]
        return bytes(self.body)


@asynccontextmanager
async def client(server: Edge, tls: ssl.SSLContext | None = None, source: str = "127.0.0.1") -> AsyncIterator[Client]:
    """A client with a connection of its own."""
    connection = trio.socket.socket()
    connection.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF, 32768)
    await connection.bind((source, 0))
    await connection.connect(("127.0.0.1", server.port))
    plain = trio.SocketStream(connection)
    stream = plain if tls is None else trio.SSLStream(plain, tls, server_hostname="api-1", https_compatible=True)
    async with stream:
        yield Client(stream)


def content_of(o: LocalOperations) -> Handler:
    """A handler that answers with the object that the path names."""

    async def handler(request: Request) -> Response:
        found = await o.find(request.path[1:].decode())
        size = found.version.size
        content = o.do.objects.open_content(found, Span(0, size), o.call())
        if isinstance(content, bytes):
            return Response(200, body=content)
        return Response(200, stream=content, length=size)

    return handler


async def stalled(server: Edge, clock: SteadyClock, count: int) -> None:
    """Wait until the server has found out that this many clients have stopped reading."""
    with trio.fail_after(600):
        while len(server.connections.stalls) < count:
            await clock.settle(0.02)  # what the sockets take, they take at once
            clock.jump(STALL_S / 2)


async def nothing_held(o: LocalOperations) -> None:
    """Wait until no memory and no daemon's connection is in use."""
    await until(lambda: not o.disks.budget.lent_bytes and not any(node._pool.slots.taken for node in o.disks.clients))


@pytest.fixture(params=["plain", "tls"])
def tls(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[ssl.SSLContext | None, ssl.SSLContext | None]:
    """The contexts of server and client."""
    if request.param == "plain":
        return None, None
    make_ca(tmp_path, "c")
    make_node_certificate(tmp_path, "api-1")
    server = tls_context(str(tmp_path / "api-1.pem"), str(tmp_path / "api-1.key"))
    return server, ssl.create_default_context(cafile=str(tmp_path / "ca.pem"))


SHAPES = {
    "inline": (4000,),
    "a part of a chunk": (600_000,),
    "one chunk": (CHUNK_BYTES,),
    "several chunks": (2 * CHUNK_BYTES + 3 * MIB,),
    "parts": (MIB, CHUNK_BYTES + 70_000, 5),
}


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.exhaustive
async def test_a_pause_longer_than_every_timeout_costs_no_byte(
    tmp_path: Path,
    clock: SteadyClock,
    tls: tuple[ssl.SSLContext | None, ssl.SSLContext | None],
    shape: str,
) -> None:
    parts = [random_bytes(size) for size in SHAPES[shape]]
    data = b"".join(parts)
    async with running_operations(tmp_path, most_s=YEAR_S) as o:
        if len(parts) == 1:
            await o.put("a", data)
        else:
            await o.upload("a", *parts)
        async with edge(content_of(o), tls=tls[0]) as server, client(server, tls[1]) as reader:
            await reader.send(ASKING)
            await until(lambda: server.seen)
            for number, least in enumerate((0, len(data) // 3, 2 * len(data) // 3)):
                assert data.startswith(await reader.read(least))
                if len(data) - len(reader.body) > 2 * MIB:
                    await stalled(server, clock, 1)
                    await nothing_held(o)
                    await o.disks.stop(number)  # it may be the one that was read from
                await clock.settle()
                clock.jump(HOURS_S)
                await clock.settle()
                if len(data) - len(reader.body) > 2 * MIB:
                    await o.disks.start(number)
            assert await reader.read(len(data)) == data


async def test_a_client_that_asks_ahead_and_stalls_holds_nothing_and_gets_all(
    tmp_path: Path, clock: SteadyClock
) -> None:
    data = random_bytes(2 * MIB)
    async with running_operations(tmp_path, most_s=YEAR_S) as o:
        await o.put("a", data)
        async with edge(content_of(o)) as server, client(server) as reader:
            await reader.send(ASKING + ASKING + ASKING.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
            for least in range(0, 4 * MIB, 300_000):
                await reader.read(least)
                await stalled(server, clock, 1)
                await nothing_held(o)
            answers = (await reader.read(8 * MIB)).split(b"HTTP/1.1 200 OK\r\n")
            assert [answer.partition(b"\r\n\r\n")[2] or answer for answer in answers] == [data] * 3


@pytest.mark.exhaustive
async def test_more_stalled_clients_than_memory_leave_others_all_of_it(tmp_path: Path, clock: SteadyClock) -> None:
    limits = Limits(disk_reserve_bytes=0, transfer_memory_bytes_max=2 * CHUNK_BYTES)
    data, count = random_bytes(2 * MIB), 40
    async with running_operations(tmp_path, limits=limits, most_s=YEAR_S) as o:
        await o.put("a", data)
        async with edge(content_of(o), requests_in_flight_max=5) as server, trio.open_nursery() as nursery:
            readers: list[Client] = []
            go_on = trio.Event()

            async def read(task_status: trio.TaskStatus[None]) -> None:
                async with client(server) as reader:
                    await reader.send(ASKING)
                    await reader.read(1)
                    readers.append(reader)
                    task_status.started()
                    await go_on.wait()
                    assert await reader.read(len(data)) == data

            for number in range(1, count + 1):
                await nursery.start(read)
                if number % 5 == 0:
                    await stalled(server, clock, number)
            await nothing_held(o)
            async with client(server) as other:
                await other.send(ASKING)
                assert await other.read(len(data)) == data
            assert len(server.connections.stalls) == count
            go_on.set()


async def body_of(_request: Request) -> Response:
    """More than any socket takes."""
    return Response(200, body=bytes(16 * MIB))


@pytest.mark.parametrize(
    ("limits", "most", "ended"),
    [
        ({"stalled_connections_max": 2}, 2, 1),
        ({"stalled_bytes_max": 40 * MIB}, 2, 1),
        ({"connections_max": 3}, 3, 1),
        ({"connections_per_address_max": 3}, 3, 1),
        ({"requests_in_flight_max": 2}, 3, 0),
        ({}, 3, 0),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, dict) else "",
)
@pytest.mark.exhaustive
async def test_who_has_stalled_longest_is_ended_first_in_favour_of_others(
    clock: SteadyClock, limits: dict[str, Any], most: int, ended: int
) -> None:
    async with (
        edge(body_of, **limits) as server,
        client(server) as one,
        client(server) as two,
        client(server) as three,
    ):
        for number, reader in enumerate((one, two, three), 1):
            await reader.send(ASKING)
            await until(lambda number=number: len(server.seen) >= number)
            await stalled(server, clock, min(number, most))
        clock.jump(STALL_S)
        await clock.settle()
        async with client(server) as other:
            await other.send(ASKING)
            assert len(await other.read(16 * MIB)) == 16 * MIB
        found = [len(await reader.read(16 * MIB)) for reader in (one, two, three)]
        assert [size < 16 * MIB for size in found] == [True] * ended + [False] * (3 - ended)


async def test_a_client_may_read_nothing_for_send_idle_s(clock: SteadyClock) -> None:
    async with edge(body_of, send_idle_s=600.0) as server, client(server) as reader:
        await reader.send(ASKING)
        for _ in range(3):
            await stalled(server, clock, 1)
            clock.jump(500)
            before = len(reader.body)
            assert len(await reader.read(before + MIB)) > before
        await stalled(server, clock, 1)
        clock.jump(601)
        await clock.settle()
        assert len(await reader.read(16 * MIB)) < 16 * MIB


async def test_the_end_does_not_wait_for_who_has_stalled_for_long(clock: SteadyClock) -> None:
    async with edge(body_of, graceful_s=30) as server, client(server) as reader:
        await reader.send(ASKING)
        await stalled(server, clock, 1)
        clock.jump(60)
        server.stopping.set()
        with trio.fail_after(20):
            await clock.settle()
            assert len(await reader.read(16 * MIB)) < 16 * MIB
