"""TLS connections: incomplete and damaged records, full sockets, and the end of the stream."""

import io
import os
import socket
from contextlib import asynccontextmanager, closing
from math import inf
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster.rpc.streams import TlsConnection, TlsRecordTracker
from tests.cluster.rpc.connection_pair import identity
from tests.seeded import random_bytes


@given(st.lists(st.integers(0, 40), min_size=1), st.lists(st.integers(1, 60)))
async def test_ends_of_records_are_found_however_the_stream_is_split(sizes: list[int], pieces: list[int]) -> None:
    stream = b"".join(b"\x17\x03\x03" + size.to_bytes(2) + bytes(size) for size in sizes)
    ends = {sum(sizes[:count]) + 5 * count for count in range(len(sizes) + 1)}
    records, place = TlsRecordTracker(), 0
    for piece in (*pieces, len(stream)):
        data = memoryview(stream)[place : place + piece]
        place += len(data)
        records.feed(data)
        assert (records.incomplete_since == inf) == (place in ends)


@asynccontextmanager
async def connected_pair():
    """The two ends of a connection: client, server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near, far = socket.create_connection(listener.getsockname()), listener.accept()[0]
    far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    client, server = identity("client", "tls").client_context, identity("server", "tls").server_context
    ends = TlsConnection(near, client, "server"), TlsConnection(far, server, None)
    with closing(ends[0]), closing(ends[1]):
        async with trio.open_nursery() as nursery:
            for end in ends:
                nursery.start_soon(end.handshake)
        yield ends


async def record_of(near, far, data):
    """The record with which `far` sends the data. It is taken from the socket before `near` sees it."""
    await far.send_all(data)
    record = b""
    while len(record) < 5 or len(record) < 5 + int.from_bytes(record[3:5]):
        await trio.lowlevel.wait_readable(near.socket)
        record += os.read(near.socket.fileno(), 1 << 16)
    return record


def inject(end, data):
    assert os.write(end.socket.fileno(), data) == len(data)


async def test_an_incomplete_record_breaks_the_connection(autojump_clock: object) -> None:
    async with connected_pair() as (near, far), trio.open_nursery() as nursery:

        async def drip() -> None:
            inject(far, b"\x17\x03\x03\x40\x00")
            while True:
                await trio.sleep(0.1)
                inject(far, b"x")

        near.set_tls_record_timeout(5)
        began = trio.current_time()
        nursery.start_soon(drip)
        with pytest.raises(trio.BrokenResourceError, match="the rest of a TLS record did not come within 5 s"):
            await near.receive()
        assert 5 <= trio.current_time() - began <= 5.2
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("within_s", "pause_s"), [(5, 1), (inf, 3600)])
async def test_many_records_may_take_longer_than_the_limit_of_one(
    within_s: float, pause_s: float, autojump_clock: object
) -> None:
    async with connected_pair() as (near, far), trio.open_nursery() as nursery:
        data = b"".join([await record_of(near, far, bytes(16384)) for _ in range(3)])

        async def slowly() -> None:
            for place in range(0, len(data), 5000):
                await trio.sleep(pause_s)
                inject(far, data[place : place + 5000])

        if within_s < inf:
            near.set_tls_record_timeout(within_s)
        nursery.start_soon(slowly)
        size = 0
        while size < 3 * 16384:
            size += len(memoryview(await near.receive()))


async def test_a_damaged_record_is_reported_after_the_bytes_before_it() -> None:
    async with connected_pair() as (near, far):
        data = bytearray(await record_of(near, far, b"sound") + await record_of(near, far, b"damaged"))
        data[-1] ^= 1
        inject(far, data)
        view = memoryview(bytearray(100))
        assert view[: await near.wait_and_receive_into(view)] == b"sound"
        assert near.receive_nowait(view) == 0
        assert not near.is_idle()
        with pytest.raises(trio.BrokenResourceError, match=r"bad record mac|record layer failure"):  # OpenSSL varies
            await near.wait_and_receive_into(view)


async def test_a_reader_that_gathers_packets_sees_the_progress_of_a_slow_link() -> None:
    async with connected_pair() as (near, far):
        view = memoryview(bytearray(4 * 1024 * 1024))
        await far.send_all(b"a little")
        assert view[: await near.receive_announced_bytes_into(view)] == b"a little"
        assert near.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1


@pytest.mark.parametrize("size", [10, 16384])
@pytest.mark.parametrize("begun", [0, 2, 9])
async def test_silence_is_a_fault_only_within_a_record(size, begun, autojump_clock):
    async with connected_pair() as (near, far):
        near.set_tls_record_timeout(5)
        inject(far, await record_of(near, far, bytes(size)) + (await record_of(near, far, b"next"))[:begun])
        assert await near.receive() == bytes(size)
        with pytest.raises(trio.BrokenResourceError if begun else trio.TooSlowError), trio.fail_after(60):
            await near.receive_into(memoryview(bytearray(100)))


async def test_the_rest_of_a_record_and_the_end_are_received_without_additional_arrivals():
    async with connected_pair() as (near, far):
        await far.send_all(b"abcdef")
        assert await near.receive_some(2) == b"ab"
        assert not near.is_idle()
        assert await near.receive_some(4) == b"cdef"
        assert near.is_idle()
        await far.send_all(b"last")
        await far.send_eof()
        assert [await near.receive_some(100) for _ in range(3)] == [b"last", b"", b""]


async def test_a_buffer_may_change_once_a_full_socket_has_taken_its_bytes():
    async with connected_pair() as (near, far), trio.open_nursery() as nursery:
        sent, received = bytearray(), bytearray()
        while not far.unsent:
            buffer = bytearray(random_bytes(100_000))
            sent += (b"head" + buffer)[: far.send_nowait(b"head", buffer)]
            buffer[:] = bytes(len(buffer))
        nursery.start_soon(far.send_all, b"end")
        while len(received) < len(sent) + 3:
            received += await near.receive()
        assert received == sent + b"end"


async def test_a_closed_connection_is_broken_for_each_call():
    async with connected_pair() as (near, _):
        near.close()
        assert not near.is_idle()
        for call in (near.receive, near.send_eof, lambda: near.send_all(b"x")):
            with pytest.raises(trio.BrokenResourceError):
                await call()


async def test_a_socket_that_is_never_empty_does_not_keep_other_tasks_from_running(monkeypatch):
    async with connected_pair() as (near, far):
        view = memoryview(bytearray(20_000))
        for _ in view:
            far._tls.write(b"x")
        arrived = io.BytesIO(far._outgoing.read())
        with monkeypatch.context() as patch:
            patch.setattr(near, "socket", SimpleNamespace(recv_into=lambda into, size: arrived.readinto(into[:size])))
            size = near.receive_nowait(view)
            assert 0 < size < len(view)
            near.receive_nowait(view[size:])
        assert view == b"x" * len(view)


async def test_responses_of_tls_do_not_pile_up_for_a_peer_that_does_not_read():
    async with connected_pair() as (near, far):
        far.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        far._tail = bytes(8 << 20)
        far._outgoing.write(bytes(1 << 20))  # Python's `ssl` cannot send the requests that cause such responses
        await near.send_all(b"x")
        assert await far.receive_some(1) == b"x"
        await near.send_all(b"y")
        with pytest.raises(trio.BrokenResourceError, match="does not read"):
            await far.receive_some(1)
