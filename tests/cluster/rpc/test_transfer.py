"""Transfers: raw bytes arrive complete, errors arrive at any point, and only intact connections are reused."""

import os
import tempfile
from functools import partial

import pytest
import trio

from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import MIB, Limits, Timings
from cluster.rpc.frames import HEADER_BYTES, Kind, encode, encode_header
from cluster.rpc.handshake import client_handshake, receive_exactly, receive_frame
from cluster.rpc.server import Request, Service, TransferPool, TransferStream
from cluster.rpc.sockets import dial
from tests.cluster.rpc.connection_pair import Transport, running, wait_closed
from tests.cluster.rpc.transfer_service import (
    CRASH,
    GET,
    HANG,
    PUT,
    PUT_AFTER_RESPONSE,
    REFUSE,
    ROT,
    SILENT,
    Disk,
)
from tests.descriptors import watch_descriptors
from tests.polling import until

TRANSPORTS: list[Transport] = ["unix", "tls"]

DATA = bytes(range(256)) * 4096 * 3 + b"odd end"


async def put(pool: TransferPool, data: bytes = DATA, method: int = PUT) -> bytes:
    async with pool.open() as stream:
        await stream.send_request(method, str(len(data)).encode(), remaining_s=30)
        if method == PUT_AFTER_RESPONSE:
            assert await stream.receive_response() == b"go"
        view = memoryview(data)
        for start in range(0, len(data), 65_537):
            await stream.send_raw(view[start : start + 65_537])
        return await stream.receive_response()


async def get(pool: TransferPool) -> bytes:
    async with pool.open() as stream:
        await stream.send_request(GET, b"", remaining_s=30)
        buffer = memoryview(bytearray(int(await stream.receive_response())))
        for start in range(0, len(buffer), 77_777):
            await stream.receive_raw_into(buffer[start : start + 77_777])
        return bytes(buffer)


def idle(pool: TransferPool) -> int:
    return len(pool._idle)


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("method", [PUT, PUT_AFTER_RESPONSE])
async def test_raw_bytes_arrive_whatever_the_sizes_of_pieces(transport: Transport, method: int) -> None:
    disk = Disk()
    async with running(disk.service, transport) as pair, pair.pool() as pool:
        for size in (0, 1, 65_536, 65_537, len(DATA)):
            assert await put(pool, DATA[:size], method) == b"stored"
            assert disk.stored == DATA[:size]
            assert await get(pool) == DATA[:size]
        assert idle(pool) == 1


async def test_a_busy_process_may_need_longer_than_connect_s_to_open_a_transfer(monkeypatch) -> None:
    async def late(*arguments) -> None:
        await trio.sleep(0.05)
        await client_handshake(*arguments)

    monkeypatch.setattr("cluster.rpc.handshake.client_handshake", late)
    async with running(Disk().service, timings=Timings(connect_s=0.01)) as pair, pair.pool() as pool:
        assert await put(pool, b"data") == b"stored"


async def test_a_connection_that_stays_unused_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(Disk().service) as pair, pair.pool() as pool:
        await put(pool, b"data")
        monkeypatch.setattr("cluster.rpc.transfer.IDLE_CONNECTION_S", 3600)
        pool.close_unused_connections()
        assert idle(pool) == 1
        monkeypatch.setattr("cluster.rpc.transfer.IDLE_CONNECTION_S", 0)
        pool.close_unused_connections()
        assert idle(pool) == 0
        assert await get(pool) == b"data"


async def test_eight_mebibytes_go_both_ways_on_one_connection() -> None:
    disk = Disk()
    data = DATA * 2 + bytes(2 * MIB)
    async with running(disk.service) as pair, pair.pool() as pool:
        for _ in range(3):
            assert await put(pool, data) == b"stored"
            assert await get(pool) == data
        assert idle(pool) == 1


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_an_error_instead_of_the_response_leaves_the_connection_usable(transport: Transport) -> None:
    disk = Disk()
    async with running(disk.service, transport) as pair, pair.pool() as pool:
        for _ in range(3):
            with pytest.raises(Refused) as caught:
                await put(pool, DATA, REFUSE)
            assert caught.value.limit == {"disk_reserve_bytes": 5}
            assert idle(pool) == 1
            assert await put(pool) == b"stored"
        assert disk.stored == DATA


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_an_error_in_the_middle_of_the_data_arrives_there(transport: Transport) -> None:
    disk = Disk()
    async with running(disk.service, transport) as pair, pair.pool() as pool:

        async def read() -> None:
            async with pool.open() as stream:
                await stream.send_request(ROT, b"", remaining_s=30)
                assert await stream.receive_response() == b"1000000"
                await stream.receive_raw_into(memoryview(bytearray(1_000_000)))

        with pytest.raises(Corrupt) as caught:
            await read()
        assert caught.value.code == "ChunkCorrupt"
        assert idle(pool) == 1
        assert await put(pool) == b"stored"


@pytest.mark.parametrize("method", [CRASH, SILENT])
async def test_a_handler_without_a_response_is_an_internal_error(method: int) -> None:
    async with running(Disk().service) as pair, pair.pool() as pool:
        with pytest.raises(OutcomeUnknown) as caught:
            await put(pool, b"", method)
        assert caught.value.code == "InternalError"
        assert await put(pool) == b"stored"


async def test_an_unknown_method_is_refused() -> None:
    async with running(Disk().service) as pair, pair.pool() as pool:
        with pytest.raises(Refused) as caught:
            await put(pool, b"", 99)
        assert caught.value.code == "NoSuchMethod"


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.exhaustive
async def test_after_a_cancel_at_any_point_the_pool_is_usable(transport: Transport) -> None:
    disk = Disk()
    async with running(disk.service, transport) as pair, pair.pool() as pool:
        data = DATA[-600_000:]
        opened = watch_descriptors()
        await put(pool, data)
        pooled = len(opened())
        for point in range(0, 90, 3):
            for action in (partial(put, pool, data), partial(get, pool)):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(action)
                    for _ in range(point):
                        await trio.lowlevel.checkpoint()
                    nursery.cancel_scope.cancel()
                assert idle(pool) <= 1
                assert await put(pool, data) == b"stored"  # equal bytes: a cancelled put may take effect
                assert await get(pool) == data
        await until(lambda: disk.running == 0 and len(opened()) <= pooled)


async def test_a_cancelled_transfer_closes_its_connection_and_ends_the_handler() -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool:
        async with trio.open_nursery() as nursery:

            async def half() -> None:
                async with pool.open() as stream:
                    await stream.send_request(PUT, b"1000", remaining_s=30)
                    await stream.send_raw(bytes(500))
                    await trio.sleep_forever()

            nursery.start_soon(half)
            await until(lambda: disk.running == 1)
            nursery.cancel_scope.cancel()
        assert idle(pool) == 0
        await until(lambda: disk.running == 0)
        assert disk.stored == b""


async def test_unread_data_is_not_taken_for_the_next_response() -> None:
    disk = Disk()
    disk.stored = DATA
    async with running(disk.service) as pair, pair.pool() as pool:
        async with pool.open() as stream:
            await stream.send_request(GET, b"", remaining_s=30)
            await stream.receive_response()
            await stream.receive_raw_into(memoryview(bytearray(100_000)))
        assert idle(pool) == 1
        assert await get(pool) == DATA


async def test_a_connection_left_by_the_callers_own_error_is_closed() -> None:
    async with running(Disk().service) as pair, pair.pool() as pool:

        async def read() -> None:
            async with pool.open() as stream:
                await stream.send_request(GET, b"", remaining_s=30)
                raise Corrupt("Mine", "the caller found something")

        with pytest.raises(Corrupt):
            await read()
        assert idle(pool) == 0


async def test_a_transfer_without_progress_ends(autojump_clock: object) -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool:
        began = trio.current_time()
        with pytest.raises(OutcomeUnknown) as caught:
            await put(pool, b"", HANG)
        assert caught.value.code == "TransferStalled"
        assert trio.current_time() - began == pytest.approx(pair.timings.transfer_idle_s, abs=0.1)
        assert idle(pool) == 0
        assert disk.running == 1
        await trio.sleep(30)  # the request's own deadline
        assert disk.running == 0


@pytest.mark.long
async def test_a_disk_stall_below_the_limit_fails_no_transfer() -> None:
    class Stalling(Disk):
        async def put(self, request: Request, stream: TransferStream) -> None:
            await trio.sleep(8)  # real seconds, for the kernel's timeout; the window is closed by then
            await super().put(request, stream)

    disk = Stalling()
    data = bytes(64 * MIB)
    async with running(disk.service, "tls") as pair, pair.pool() as pool:
        assert await put(pool, data) == b"stored"
        assert disk.stored == data


async def test_a_client_that_stops_sending_does_not_hold_its_handler(autojump_clock: object) -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool, pool.open() as stream:
        await stream.send_request(PUT, b"1000", remaining_s=60)
        await stream.send_raw(bytes(999))
        await until(lambda: disk.running == 1)
        await trio.sleep(pair.timings.transfer_idle_s + 1)
        assert disk.running == 0


async def test_the_deadline_bounds_a_transfer_on_both_sides(autojump_clock: object) -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool:

        async def call_once(seconds: float) -> None:
            async with pool.open() as stream:
                await stream.send_request(HANG, b"", remaining_s=seconds)
                await stream.receive_response()

        with pytest.raises(OutcomeUnknown) as caught:
            await call_once(2)
        assert caught.value.code == "DeadlineExceeded"
        await until(lambda: disk.running == 0)
        with pytest.raises(Unavailable) as before:
            await call_once(0)
        assert before.value.code == "DeadlineExceeded"


async def test_a_lost_server_is_unavailable_and_one_lost_during_a_transfer_leaves_it_unknown() -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool:
        await put(pool)

        async def call_once() -> None:
            with pytest.raises(OutcomeUnknown) as caught:
                await put(pool, b"", HANG)
            assert caught.value.code == "ConnectionLost"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(call_once)
            await until(lambda: disk.running == 1)
            pair.server_scope.cancel()
        with pytest.raises(Unavailable) as caught:
            await put(pool)
        assert caught.value.code == "NotConnected"


async def test_a_lost_idle_connection_is_not_reused() -> None:
    async with running(Disk().service) as pair, pair.pool() as pool:
        await put(pool)
        pool._idle[0]._connection.socket.shutdown(2)
        assert await put(pool) == b"stored"
        assert idle(pool) == 1


async def test_a_transfer_over_the_limit_of_connections_fails_when_none_becomes_free(autojump_clock: object) -> None:
    limits = Limits(chunk_connections_max=2)
    async with running(Disk().service) as pair, pair.pool(limits) as pool:
        async with pool.open(), pool.open():
            with pytest.raises(Unavailable) as caught:
                await put(pool)
            assert caught.value.limit == {"chunk_connections_max": 2}
        assert await put(pool) == b"stored"


async def test_transfers_share_the_pool_up_to_its_limit() -> None:
    limits = Limits(chunk_connections_max=3)
    async with running(Disk().service) as pair, pair.pool(limits) as pool:
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(partial(put, pool))
        assert 1 <= idle(pool) <= 3


async def test_a_closed_pool_keeps_nothing() -> None:
    async with running(Disk().service) as pair:
        opened = watch_descriptors()
        async with pair.pool() as pool:
            async with pool.open() as stream:
                await stream.send_request(PUT, b"0", remaining_s=5)
                await stream.receive_response()
                pool.close()
            assert idle(pool) == 0
        await until(opened, lambda files: not files)


@pytest.mark.parametrize(
    "poison",
    [
        encode(Kind.CANCEL, 0, 1),
        encode(Kind.HELLO, 0, 1),
        encode(Kind.REQUEST, PUT, 1, b"5", remaining_ms=1000) + encode(Kind.REQUEST, GET, 2, b"", remaining_ms=1000),
        encode(Kind.REQUEST, PUT, 1, b"5", remaining_ms=1000) + encode(Kind.RESPONSE, 0, 1, b""),
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n" * 3,
        bytes(100),
        b"\xff" * 100,
    ],
)
async def test_a_protocol_violation_closes_its_transfer_connection_and_nothing_else(poison: bytes) -> None:
    disk = Disk()
    async with running(disk.service) as pair, pair.pool() as pool:
        connection = await dial(pair.address, "server", pair.me)
        await client_handshake(connection, "test", "transfer", "server", pair.me)
        await connection.send_all(poison)
        with trio.fail_after(5):
            await wait_closed(connection)
        connection.close()
        assert await put(pool) == b"stored"
        assert disk.running == 0


async def test_raw_bytes_are_never_parsed_as_a_request() -> None:
    disk = Disk()
    smuggled = encode(Kind.REQUEST, PUT, 9, b"6", remaining_ms=5000) + encode_header(Kind.DATA, 0, 9, 6) + b"EVIL!!"
    async with running(disk.service) as pair, pair.pool() as pool:
        connection = await dial(pair.address, "server", pair.me)
        await client_handshake(connection, "test", "transfer", "server", pair.me)
        await connection.send_all(encode(Kind.REQUEST, REFUSE, 1, b"", remaining_ms=5000))
        frame = await receive_frame(connection, 1000)
        assert frame is not None
        assert frame.kind == Kind.ERROR
        await connection.send_all(encode_header(Kind.DATA, 0, 1, len(smuggled)) + smuggled)
        await connection.send_all(encode(Kind.REQUEST, GET, 2, b"", remaining_ms=5000))
        response = memoryview(bytearray(HEADER_BYTES + 1))
        await receive_exactly(connection, response)
        assert bytes(response[HEADER_BYTES:]) == b"0"
        connection.close()
        assert disk.stored == b""
        assert await put(pool) == b"stored"


async def test_errors_of_the_stream_are_of_the_four_kinds() -> None:
    async with running(Disk().service) as pair, pair.pool() as pool, pool.open() as stream:
        stream.close()
        for attempt in (
            stream.send_request(PUT, b"", remaining_s=1),
            stream.send_raw(b"x"),
            stream.receive_response(),
            stream.receive_raw_into(memoryview(bytearray(1))),
        ):
            with pytest.raises(TrilithError):
                await attempt


async def receive_file(pool: TransferPool) -> bytes:
    async with pool.open() as stream:
        assert stream.passes_files
        await stream.send_request(GET, b"", remaining_s=30)
        await stream.receive_response()
        with os.fdopen(await stream.receive_file(), "rb") as received:
            received.seek(0)
            return received.read()


async def test_an_open_file_passes_to_a_peer_on_the_same_host() -> None:
    async def handle(request: Request, stream: TransferStream) -> None:
        await stream.send_response(b"")
        with tempfile.TemporaryFile() as file:
            file.write(DATA)
            file.flush()
            await stream.send_file(file.fileno())

    async with running(Service("test", transfers={GET: handle})) as pair, pair.pool() as pool:
        assert await receive_file(pool) == DATA
        opened = watch_descriptors()
        assert await receive_file(pool) == DATA
        assert (opened(), idle(pool)) == ([], 1)


async def test_a_peer_that_disconnects_instead_of_passing_a_file_is_noticed() -> None:
    async def handle(request: Request, stream: TransferStream) -> None:
        await stream.send_response(b"")
        stream.close()

    async with running(Service("test", transfers={GET: handle})) as pair, pair.pool() as pool:
        with pytest.raises(OutcomeUnknown) as raised:
            await receive_file(pool)
        assert (raised.value.code, idle(pool)) == ("ConnectionLost", 0)


async def test_no_file_passes_to_another_host() -> None:
    disk = Disk()
    async with running(disk.service, "tls") as pair, pair.pool() as pool, pool.open() as stream:
        assert not stream.passes_files
