"""The proxy on real sockets: data arrives unchanged unless it is corrupted, held or delayed on purpose."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Literal

import pytest
import trio

from chaos.harness.proxy import CORRUPTION_KINDS, CorruptionKind, Proxy
from cluster.config import TcpAddress
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.limits import KIB, MIB
from cluster.ports import free_loopback_ports
from cluster.rpc.server import Channel
from tests.cluster.rpc.connection_pair import Pair, running
from tests.cluster.rpc.service import ECHO, NOTE, RecordingService, soon


@asynccontextmanager
async def echo_behind() -> AsyncIterator[tuple[Proxy, int]]:
    """A proxy in front of an echo server, and its port."""

    async def echo(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                await stream.send_all(data)

    port, target = free_loopback_ports(2)
    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(target, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, echo, listeners)
        proxy = Proxy(port, target, Random(1))
        await nursery.start(proxy.run)
        with trio.fail_after(20):
            yield proxy, port
        nursery.cancel_scope.cancel()


async def received(stream: trio.SocketStream, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = await stream.receive_some()
        if not more:
            break
        data += more
    return data


async def test_bytes_pass_unchanged_both_ways() -> None:
    async with echo_behind() as (_, port), await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all(b"hello")
        assert await received(stream, 5) == b"hello"


async def test_held_bytes_arrive_late_and_complete() -> None:
    async with echo_behind() as (proxy, port), await trio.open_tcp_stream("127.0.0.1", port) as stream:
        proxy.back.hold_back_data()
        await stream.send_all(b"one")
        with trio.move_on_after(0.1) as waited:
            await received(stream, 1)
        assert waited.cancelled_caught
        proxy.heal()
        assert await received(stream, 3) == b"one"


async def test_a_cut_link_resets_old_and_new_connections_until_it_heals() -> None:
    async with echo_behind() as (proxy, port):
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.send_all(b"x")
        await received(stream, 1)
        proxy.cut()
        for cut in (stream, await trio.open_tcp_stream("127.0.0.1", port)):
            with pytest.raises(trio.BrokenResourceError):
                await received(cut, 1)
            await cut.aclose()
        proxy.heal()
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(b"y")
            assert await received(stream, 1) == b"y"


@pytest.mark.parametrize("kind", CORRUPTION_KINDS)
async def test_damage_corrupts_one_piece_and_reports_the_end_of_its_connection(kind: CorruptionKind) -> None:
    async with echo_behind() as (proxy, port):
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        damaged = proxy.forward.corrupt_next_piece(kind)
        sent = bytes(range(200))
        await stream.send_all(sent)
        await damaged.done.wait()
        size = {"flip": 200, "duplicate": 400, "truncate": 1}[kind]
        found = await received(stream, size)
        assert found != sent
        assert len(found) == size or kind == "truncate"
        assert not damaged.dropped.is_set()
        await stream.aclose()
        await damaged.dropped.wait()


async def test_delay_and_rate_slow_data_down() -> None:
    async with echo_behind() as (proxy, port), await trio.open_tcp_stream("127.0.0.1", port) as stream:
        proxy.forward.delay_s, proxy.back.bytes_per_s = 0.05, 1000.0
        began = trio.current_time()
        await stream.send_all(bytes(100))
        await received(stream, 100)
        assert trio.current_time() - began >= 0.15


async def behind_proxy(pair: Pair) -> tuple[Proxy, Channel]:
    """A proxy in front of the pair's server, and a channel connected through it."""
    assert isinstance(pair.address, TcpAddress)
    [port] = free_loopback_ports(1)
    proxy = Proxy(port, pair.address.port, Random(3))
    await pair.nursery.start(proxy.run)
    channel = Channel(TcpAddress("127.0.0.1", port), "server", "test", pair.me, pair.limits, pair.timings)
    pair.nursery.start_soon(channel.run)
    await channel.wait_connected()
    return proxy, channel


async def test_a_call_that_times_out_behind_a_long_message_does_not_interrupt_it(autojump_clock: object) -> None:
    world = RecordingService()
    async with running(world.service, "tls") as pair:
        proxy, channel = await behind_proxy(pair)
        proxy.forward.bytes_per_s = 64 * KIB
        assert channel.send_one_way_nowait(NOTE, bytes(2 * MIB))
        with pytest.raises((OutcomeUnknown, Unavailable), match="before the"):
            await channel.call(ECHO, b"", deadline=soon(1))
        with trio.fail_after(60):  # it takes 32 s
            await world.record_came.wait()
        assert world.notes == [bytes(2 * MIB)]
        assert world.peers == [("client", True)]


@pytest.mark.parametrize("way", ["forward", "back"])
@pytest.mark.parametrize("damage", CORRUPTION_KINDS)
@pytest.mark.exhaustive
async def test_lost_or_corrupt_bytes_end_the_connection_and_the_next_one_works(
    damage: CorruptionKind, way: Literal["forward", "back"], autojump_clock: object
) -> None:
    async with running(RecordingService().service, "tls") as pair:
        proxy, channel = await behind_proxy(pair)
        damaged = getattr(proxy, way).corrupt_next_piece(damage)
        with suppress(OutcomeUnknown):  # a duplicated piece is a valid call or response, followed by invalid data
            await channel.call(ECHO, bytes(16000), deadline=soon(1))
        with trio.fail_after(pair.timings.transfer_idle_s + 1):
            while not damaged.dropped.is_set():  # small messages do not complete the truncated one
                with suppress(OutcomeUnknown, Unavailable):
                    await channel.call(ECHO, b"", deadline=soon(0.5))
        await channel.wait_connected()
        assert await channel.call(ECHO, b"x", deadline=soon()) == b"x"
