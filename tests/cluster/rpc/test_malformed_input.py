"""Malformed input on a listener affects no other connection and leaks nothing."""

import gc
import tracemalloc
from collections.abc import Iterator
from random import Random

import pytest
import trio

from cluster.rpc.frames import Kind, encode, encode_header
from cluster.rpc.handshake import Mode, client_handshake
from cluster.rpc.server import Service
from cluster.rpc.sockets import dial
from cluster.rpc.streams import Connection
from tests.cluster.rpc.connection_pair import Pair, running, wait_closed
from tests.cluster.rpc.service import ECHO, FAIL, HANG, INLINE, LATER, NOTE, RecordingService, soon
from tests.cluster.rpc.transfer_service import Disk
from tests.descriptors import watch_descriptors
from tests.polling import until


def service() -> Service:
    world, disk = RecordingService().service, Disk().service
    handlers = {method: world.handlers[method] for method in (ECHO, FAIL, HANG)}
    transfers = {method: disk.transfers[method] for method in (2, 4, 5, 6)}
    return Service("test", handlers=handlers, inline=world.inline, one_way=world.one_way, transfers=transfers)


def frames(rng: Random) -> Iterator[bytes]:
    """Valid frames, corrupt ones, and random bytes."""
    while True:
        method = rng.choice([ECHO, FAIL, HANG, INLINE, LATER, NOTE, 999])
        kind = rng.choice([Kind.REQUEST, Kind.REQUEST, Kind.ONE_WAY, Kind.CANCEL, Kind.RESPONSE, Kind.ERROR])
        frame = bytearray(
            encode(kind, method, rng.randrange(8), rng.randbytes(rng.randrange(60)), remaining_ms=rng.randrange(100))
        )
        choice = rng.random()
        if choice < 0.4:
            frame[rng.randrange(len(frame))] ^= 1 << rng.randrange(8)
        elif choice < 0.5:
            del frame[rng.randrange(len(frame)) :]
        elif choice < 0.6:
            frame = bytearray(rng.randbytes(rng.randrange(1, 200)))
        elif choice < 0.7:
            frame = bytearray(encode_header(Kind.DATA, 0, rng.randrange(8), rng.randrange(2**31)))
        yield bytes(frame)


async def abuse(pair: Pair, rng: Random, mode: Mode | None) -> None:
    """One connection that sends some frames, or until the server closes it."""
    connection = await dial(pair.address, "server", pair.me)
    try:
        if mode is not None:
            await client_handshake(connection, "test", mode, "server", pair.me)
        source = frames(rng)
        for _ in range(rng.randrange(1, 30)):
            await connection.send_all(next(source))
            if rng.random() < 0.3:
                await trio.lowlevel.checkpoint()
    except trio.BrokenResourceError:
        assert not connection.is_idle()  # the server closed the connection
    finally:
        connection.close()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mode", [None, "mux", "transfer"])
@pytest.mark.exhaustive
async def test_malformed_input_ends_its_connection_and_nothing_else(seed: int, mode: Mode | None) -> None:
    rng = Random(seed)
    async with running(service()) as pair:
        channel = await pair.channel()
        opened = watch_descriptors()
        for _ in range(60):
            await abuse(pair, rng, mode)
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"
        assert channel.connected
        await until(opened, lambda files: not files)


async def test_a_large_length_allocates_no_memory() -> None:
    async with running(service()) as pair:
        connections: list[Connection] = []
        tracemalloc.start()
        try:
            for mode in ("mux", "transfer"):
                for _ in range(20):
                    connection = await dial(pair.address, "server", pair.me)
                    connections.append(connection)
                    await client_handshake(connection, "test", mode, "server", pair.me)
            gc.collect()
            before = tracemalloc.get_traced_memory()[0]
            tracemalloc.reset_peak()
            for connection in connections:
                head = bytearray(encode(Kind.REQUEST, ECHO, 1, b""))
                head[:4] = (2**32 - 1).to_bytes(4)
                await connection.send_all(head)
            for connection in connections:
                await wait_closed(connection)
            assert tracemalloc.get_traced_memory()[1] - before < 4_000_000
        finally:
            tracemalloc.stop()
            for connection in connections:
                connection.close()


async def test_many_idle_connections_leave_no_files_or_tasks() -> None:
    async with running(service()) as pair:
        opened = watch_descriptors()
        connections = [await dial(pair.address, "server", pair.me) for _ in range(200)]
        for connection in connections[:100]:
            await client_handshake(connection, "test", "mux", "server", pair.me)
        for connection in connections:
            connection.close()
        await until(opened, lambda files: not files)
        assert trio.lowlevel.current_statistics().tasks_living < 30
