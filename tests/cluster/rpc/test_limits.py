"""Limits of a connection: a request over one gets an error at once, which says whether it was sent."""

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from cluster.errors import OutcomeUnknown, Refused, Unavailable
from cluster.limits import KIB, MIB, Limits, Timings
from cluster.rpc.frames import Kind, encode
from cluster.rpc.handshake import client_handshake, server_handshake
from cluster.rpc.server import Channel, Reply, Request, Service
from cluster.rpc.sockets import dial, open_listener
from cluster.rpc.streams import Connection
from tests.cluster.rpc.connection_pair import identity, running, short_folder, where
from tests.cluster.rpc.service import BIG, ECHO, HANG, INLINE, LATER, NOTE, RecordingService, calls_waiting, soon
from tests.polling import until


async def test_the_client_refuses_a_request_longer_than_a_frame() -> None:
    async with running(RecordingService().service, limits=Limits(frame_bytes_max=100 * KIB)) as pair:
        channel = await pair.channel()
        with pytest.raises(Refused) as caught:
            await channel.call(ECHO, bytes(100 * KIB + 1), deadline=soon())
        assert caught.value.limit == {"frame_bytes_max": 100 * KIB}
        assert not channel.send_one_way_nowait(NOTE, bytes(100 * KIB + 1))
        assert len(await channel.call(ECHO, bytes(100 * KIB), deadline=soon())) == 100 * KIB


async def test_a_response_longer_than_a_frame_fails_only_its_request() -> None:
    async with running(RecordingService().service, limits=Limits(frame_bytes_max=100 * KIB)) as pair:
        channel = await pair.channel()
        with pytest.raises(OutcomeUnknown) as caught:
            await channel.call(BIG, str(100 * KIB + 1).encode(), deadline=soon())
        assert caught.value.code == "AnswerTooLarge"
        assert len(await channel.call(BIG, b"1000", deadline=soon())) == 1000


async def fill(channel: Channel, count: int, nursery: trio.Nursery) -> None:
    async def call_once() -> None:
        with pytest.raises(OutcomeUnknown):
            await channel.call(HANG, b"", deadline=soon(60))

    for _ in range(count):
        nursery.start_soon(call_once)
    await until(lambda: calls_waiting(channel) == count)


async def test_over_the_bound_of_calls_in_flight_the_client_refuses_at_once() -> None:
    async with running(RecordingService().service, limits=Limits(rpc_requests_in_flight_max=4)) as pair:
        channel = await pair.channel()
        async with trio.open_nursery() as nursery:
            await fill(channel, 4, nursery)
            with pytest.raises(Unavailable) as caught:
                await channel.call(ECHO, b"", deadline=soon())
            assert caught.value.code == "Overloaded"
            assert caught.value.limit == {"rpc_requests_in_flight_max": 4}
            pair.server_scope.cancel()


async def test_over_the_bound_of_calls_in_flight_the_server_refuses_at_once() -> None:
    world = RecordingService()
    async with running(world.service, limits=Limits(rpc_requests_in_flight_max=4)) as pair:
        channel = await pair.channel(limits=Limits())
        async with trio.open_nursery() as nursery:
            await fill(channel, 4, nursery)
            await until(lambda: world.started == 4)
            for method in (ECHO, INLINE):
                with pytest.raises(Unavailable) as caught:
                    await channel.call(method, b"", deadline=soon())
                assert caught.value.code == "Overloaded"
            pair.server_scope.cancel()


@pytest.mark.slow
async def test_large_responses_wait_for_their_reader_and_all_arrive() -> None:
    limits = Limits(rpc_send_queue_bytes_max=2 * MIB)
    async with running(RecordingService().service, limits=limits) as pair:
        channel = await pair.channel()
        sizes: list[int] = []

        async def call_once() -> None:
            sizes.append(len(await channel.call(BIG, str(1900 * KIB).encode(), deadline=soon())))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(call_once)
        assert sizes == [1900 * KIB] * 20


async def test_a_connection_over_the_listeners_bound_is_closed() -> None:
    async with running(RecordingService().service, limits=Limits(rpc_connections_max=1)) as pair:
        channel = await pair.channel()
        second = Channel(pair.address, "server", "test", pair.me, pair.limits, pair.timings)
        pair.nursery.start_soon(second.run)
        await until(lambda: second.failure is not None)
        assert not second.connected
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


async def test_inline_responses_over_the_bound_wait_for_their_reader() -> None:
    service = Service("test", inline={1: lambda request, reply: reply.ok(bytes(900 * KIB))})
    sizes: list[int] = []
    async with running(service, limits=Limits(rpc_send_queue_bytes_max=2 * MIB)) as pair:
        channel = await pair.channel()

        async def call_once() -> None:
            sizes.append(len(await channel.call(1, b"", deadline=soon())))

        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(call_once)
    assert sizes == [900 * KIB] * 40


async def test_late_responses_over_the_bound_are_dropped_with_an_error() -> None:
    world = RecordingService()
    codes: list[str] = []
    async with running(world.service, limits=Limits(rpc_send_queue_bytes_max=2 * MIB)) as pair:
        channel = await pair.channel()

        async def call_once() -> None:
            try:
                await channel.call(LATER, b"", deadline=soon())
            except OutcomeUnknown as error:
                codes.append(error.code)

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(call_once)
            await until(lambda: len(world.replies) == 10)
            for reply in world.replies:
                reply.ok(bytes(900 * KIB))
        assert codes == ["AnswerDropped"] * 8
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


async def test_a_peer_that_does_not_read_its_responses_is_disconnected(
    autojump_clock: object,
) -> None:
    ended = trio.Event()
    handled: list[int] = []

    def response(request: Request, reply: Reply) -> None:
        handled.append(len(request.body))
        reply.ok(bytes(MIB))

    service = Service("test", inline={1: response}, on_peer=lambda peer, up: None if up else ended.set())
    async with running(service, limits=Limits(rpc_send_queue_bytes_max=4 * MIB)) as pair:
        connection = await dial(pair.address, "server", pair.me)
        await client_handshake(connection, "test", "mux", "server", pair.me)
        for number in range(64):
            await connection.send_all(encode(Kind.REQUEST, 1, number, b"", remaining_ms=60_000))
        began = trio.current_time()
        await ended.wait()
        assert trio.current_time() - began <= Timings().transfer_idle_s + 1
        assert len(handled) <= 6
        connection.close()


@asynccontextmanager
async def unread_channel() -> AsyncIterator[tuple[Channel, list[Connection]]]:
    """A channel to a server that reads nothing after the handshake, and the connections of that server."""
    me = identity("server", "unix")
    connections: list[Connection] = []
    with short_folder() as folder:
        async with open_listener(where(folder, "unix"), me) as listener, trio.open_nursery() as nursery:

            async def accept_and_read_nothing() -> None:
                while True:
                    connection = await listener.authenticate(await listener.accept())
                    await server_handshake(connection, "test", me)
                    connections.append(connection)

            nursery.start_soon(accept_and_read_nothing)
            channel = Channel(listener.address, "server", "test", identity("client", "unix"), Limits(), Timings())
            nursery.start_soon(channel.run)
            await channel.wait_connected()
            yield channel, connections
            nursery.cancel_scope.cancel()
    for connection in connections:
        connection.close()


async def test_a_call_that_still_waits_in_the_queue_was_not_sent() -> None:
    outcomes: list[str] = []
    async with unread_channel() as (channel, connections):

        async def call_once() -> None:
            with pytest.raises((OutcomeUnknown, Unavailable)) as caught:
                await channel.call(ECHO, bytes(MIB), deadline=soon(60))
            outcomes.append(f"{caught.value.kind} {caught.value.code}")

        async with trio.open_nursery() as asking:
            for _ in range(20):
                asking.start_soon(call_once)
            await until(lambda: calls_waiting(channel) == 20)
            while channel.send_one_way_nowait(NOTE, bytes(MIB)):
                pass
            with pytest.raises(Unavailable) as over:
                await channel.call(ECHO, bytes(MIB), deadline=soon())
            assert over.value.limit == {"rpc_send_queue_bytes_max": Limits().rpc_send_queue_bytes_max}
            connections[0].close()
    assert set(outcomes) == {"outcome_unknown ConnectionLost", "unavailable NotConnected"}
    assert outcomes.count("outcome_unknown ConnectionLost") <= 3


async def test_a_peer_that_accepts_no_bytes_breaks_the_connection(autojump_clock: object) -> None:
    async with unread_channel() as (channel, _):
        began = trio.current_time()
        with pytest.raises(OutcomeUnknown) as caught:
            await channel.call(ECHO, bytes(4 * MIB), deadline=soon(60))
        assert "accepted no bytes" in caught.value.message
        assert trio.current_time() - began == pytest.approx(Timings().transfer_idle_s, abs=0.1)


OUT_OF_FILES = """
import os, resource, trio
from cluster.config import UnixAddress
from cluster.errors import Unavailable
from cluster.identity import NodeIdentity
from cluster.rpc.sockets import dial

async def main():
    free = os.dup(0)
    os.close(free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free, free))
    try:
        await dial(UnixAddress("/nobody"), "n", NodeIdentity("c", "me"))
    except Unavailable as error:
        print(error.code, end="")

trio.run(main)
"""


@pytest.mark.slow
def test_dialling_with_too_many_open_files_is_unavailable() -> None:
    done = subprocess.run([sys.executable, "-P", "-c", OUT_OF_FILES], check=True, stdout=subprocess.PIPE)
    assert done.stdout == b"NotConnected"
