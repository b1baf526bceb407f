"""Calls between nodes: responses, errors, deadlines, cancels, bounds. Real sockets, both ends in one trio run."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cluster.errors import Corrupt, OutcomeUnknown, Refused, Unavailable
from cluster.limits import MIB
from cluster.rpc import send_queue
from cluster.rpc.send_queue import SendQueue
from cluster.rpc.server import Channel, Peer, Service
from tests.cluster.rpc.connection_pair import Transport, running
from tests.cluster.rpc.service import (
    CRASH,
    ECHO,
    FACTS,
    FAIL,
    HANG,
    INLINE,
    INLINE_CRASH,
    LATER,
    NOTE,
    RecordingService,
    calls_waiting,
    soon,
)
from tests.descriptors import watch_descriptors
from tests.polling import TIMEOUT_S, until

TRANSPORTS: list[Transport] = ["unix", "tls"]


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("method", [ECHO, INLINE])
async def test_a_call_returns_its_response(transport: Transport, method: int) -> None:
    async with running(RecordingService().service, transport) as pair:
        channel = await pair.channel()
        for body in (b"", b"x", bytes(range(256)) * 1000, bytes(5 * MIB)):
            assert await channel.call(method, body, deadline=soon()) == body


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_concurrent_calls_each_get_their_own_response(transport: Transport) -> None:
    async with running(RecordingService().service, transport) as pair:
        channel = await pair.channel()
        responses: dict[int, bytes] = {}

        async def call_once(number: int) -> None:
            method = ECHO if number % 2 else INLINE
            responses[number] = await channel.call(method, str(number).encode() * (number % 50), deadline=soon())

        async with trio.open_nursery() as nursery:
            for number in range(500):
                nursery.start_soon(call_once, number)
        assert responses == {number: str(number).encode() * (number % 50) for number in range(500)}


@pytest.mark.parametrize(
    ("may_linger", "busy_s", "largest"),
    [(False, 1, 1), (True, 0, 1), (True, 1, 6), (True, 1500, 1)],
    ids=["not allowed", "idle loop", "enough frames", "time is up"],
)
async def test_frames_linger_while_other_tasks_are_busy(may_linger, busy_s, largest, mock_clock, monkeypatch) -> None:
    monkeypatch.setattr(send_queue, "LINGER_S_MAX", 1500)
    sent: list[int] = []
    connection = SimpleNamespace(unsent=False, send_nowait=lambda data: sent.append(len(data)) or len(data))
    queue = SendQueue(connection, MIB, 10)
    queue._fastest_pass_s = 0.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(8):
            queue.put(b"x")
            queue.wake_writer(may_linger=may_linger)
            for _ in range(10):
                mock_clock.jump(busy_s)
                await trio.lowlevel.checkpoint()
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert (sum(sent), max(sent)) == (8, largest)


@pytest.mark.parametrize(("transport", "cores", "lingers"), [("unix", 1, True), ("unix", 2, False), ("tls", 1, False)])
async def test_calls_linger_only_if_the_peer_shares_the_only_core(transport, cores, lingers, monkeypatch) -> None:
    linger, waits = SendQueue._linger, []
    monkeypatch.setattr("cluster.rpc.client.available_cores", lambda: cores)
    monkeypatch.setattr(SendQueue, "_linger", lambda queue: waits.append(queue) or linger(queue))
    async with running(RecordingService().service, transport) as pair:
        call = partial((await pair.channel()).call, INLINE, b"x", deadline=soon(), may_linger=True)
        assert (await call(), waits) == (b"x", [])
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(call)
    assert bool(waits) == lingers


async def test_responses_may_come_in_another_order_and_from_outside_the_read_loop() -> None:
    world = RecordingService()
    responses: list[bytes] = []
    async with running(world.service) as pair:
        channel = await pair.channel()

        async def call_once(body: bytes) -> None:
            responses.append(await channel.call(LATER, body, deadline=soon()))

        async with trio.open_nursery() as nursery:
            for body in (b"1", b"2", b"3"):
                nursery.start_soon(call_once, body)
            await until(lambda: len(world.replies) == 3)
            for number, reply in reversed(list(enumerate(world.replies))):
                assert reply.is_awaited
                reply.ok(str(number).encode())
                assert not reply.is_awaited
    assert sorted(responses) == [b"0", b"1", b"2"]


async def test_a_channel_reconnects_to_a_new_address() -> None:
    async with running(RecordingService().service) as first, running(RecordingService().service) as second:
        channel = await first.channel()
        channel.change_address(first.address)  # no change
        await trio.testing.wait_all_tasks_blocked()
        assert channel.connected
        channel.change_address(second.address)
        await until(lambda: not channel.connected)
        first.server_scope.cancel()
        await until(lambda: channel.connected)
        assert await channel.call(ECHO, b"x", deadline=soon()) == b"x"


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_a_request_carries_deadline_trace_space_and_peer(transport: Transport) -> None:
    async with running(RecordingService().service, transport) as pair:
        channel = await pair.channel()
        response = await channel.call(FACTS, b"", deadline=soon(), trace_id="00ff00ff00ff00ff", space=7)
        assert response == b"00ff00ff00ff00ff 7 client True"


async def test_the_peers_error_arrives_as_it_was_raised() -> None:
    async with running(RecordingService().service) as pair:
        channel = await pair.channel()
        with pytest.raises(Corrupt) as caught:
            await channel.call(FAIL, b"", deadline=soon())
        assert (caught.value.code, caught.value.message) == ("ChunkCorrupt", "block 3 is bad")
        assert caught.value.detail == {"block": "3"}


@pytest.mark.parametrize("method", [CRASH, INLINE_CRASH])
async def test_a_bug_in_a_handler_fails_its_request_as_unknown_and_no_other(method: int) -> None:
    async with running(RecordingService().service) as pair:
        channel = await pair.channel()
        with pytest.raises(OutcomeUnknown) as caught:
            await channel.call(method, b"", deadline=soon())
        assert caught.value.code == "InternalError"
        assert "a bug" not in caught.value.message
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


async def test_an_unknown_method_is_refused() -> None:
    async with running(RecordingService().service) as pair:
        channel = await pair.channel()
        with pytest.raises(Refused) as caught:
            await channel.call(999, b"", deadline=soon())
        assert caught.value.code == "NoSuchMethod"


async def test_a_call_without_a_connection_was_not_sent() -> None:
    async with running(RecordingService().service) as pair:
        channel = Channel(pair.address, "server", "test", pair.me, pair.limits, pair.timings)
        assert not channel.connected
        with pytest.raises(Unavailable) as caught:
            await channel.call(ECHO, b"", deadline=soon())
        assert caught.value.code == "NotConnected"
        assert not channel.send_one_way_nowait(NOTE, b"")


async def test_a_call_after_its_deadline_was_not_sent() -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        with pytest.raises(Unavailable) as caught:
            await channel.call(HANG, b"", deadline=trio.current_time())
        assert caught.value.code == "DeadlineExceeded"
        assert world.started == 0


@pytest.mark.parametrize("method", [HANG, LATER])
async def test_a_call_without_a_response_is_unknown_at_its_deadline(method: int, autojump_clock: object) -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        began = trio.current_time()
        with pytest.raises(OutcomeUnknown) as caught:
            await channel.call(method, b"", deadline=began + 3)
        assert caught.value.code == "DeadlineExceeded"
        assert trio.current_time() - began == pytest.approx(3, abs=0.01)
        await until(lambda: world.hanging == 0 and not any(reply.is_awaited for reply in world.replies))
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


async def test_expired_calls_do_not_end_the_connection(autojump_clock: object) -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        for method in (LATER, HANG, LATER):
            with pytest.raises(OutcomeUnknown, match="before the deadline"):
                await channel.call(method, b"", deadline=soon(2))
            await trio.sleep(60)  # no traffic
            await channel.call(ECHO, b"", deadline=soon())
        assert world.peers == [("client", True)]


async def test_each_call_keeps_its_own_deadline(autojump_clock: object) -> None:
    async with running(RecordingService().service) as pair:
        channel = await pair.channel()
        began = trio.current_time()
        ended: list[float] = []

        async def call_once(seconds: float) -> None:
            with pytest.raises(OutcomeUnknown):
                await channel.call(HANG, b"", deadline=began + seconds)
            ended.append(trio.current_time() - began)

        async with trio.open_nursery() as nursery:
            for seconds in (3.0, 1.0, 2.0, 1.5):
                nursery.start_soon(call_once, seconds)
        assert ended == pytest.approx([1.0, 1.5, 2.0, 3.0], abs=0.01)
        assert calls_waiting(channel) == 0


async def test_calls_sent_on_a_lost_connection_have_an_unknown_outcome() -> None:
    world = RecordingService()
    changes: list[bool] = []
    async with running(world.service) as pair:
        channel = Channel(pair.address, "server", "test", pair.me, pair.limits, pair.timings, changes.append)
        pair.nursery.start_soon(channel.run)
        await channel.wait_connected()

        async def call_once() -> None:
            with pytest.raises(OutcomeUnknown) as caught:
                await channel.call(HANG, b"", deadline=soon())
            assert caught.value.code == "ConnectionLost"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(call_once)
            await until(lambda: world.started == 1)
            pair.server_scope.cancel()
        assert changes == [True, False]
        assert not channel.connected
        assert world.hanging == 0
    assert world.peers == [("client", True), ("client", False)]


async def test_a_channel_connects_again_when_the_server_is_back() -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        for _ in range(3):
            assert channel._session is not None
            channel._session._connection.close()
            await until(lambda: not channel.connected)
            with trio.fail_after(TIMEOUT_S):
                await channel.wait_connected()
            assert await channel.call(ECHO, b"back", deadline=soon()) == b"back"


async def test_a_cancelled_call_cancels_its_handler_and_leaves_the_channel_usable() -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(channel.call, HANG, b"", deadline=soon()))
            await until(lambda: world.started == 1)
            nursery.cancel_scope.cancel()
        await until(lambda: world.cancelled == 1)
        assert calls_waiting(channel) == 0
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("method", [ECHO, INLINE, HANG, LATER, FAIL])
@pytest.mark.exhaustive
async def test_a_cancel_at_any_point_leaves_channel_and_server_usable(transport: Transport, method: int) -> None:
    world = RecordingService()
    async with running(world.service, transport) as pair:
        channel = await pair.channel()
        for point in range(40):
            async with trio.open_nursery() as nursery:

                async def call_once() -> None:
                    try:
                        await channel.call(method, bytes(1000), deadline=soon())
                    except Corrupt:
                        assert method == FAIL

                nursery.start_soon(call_once)
                for _ in range(point):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
            assert calls_waiting(channel) == 0
            assert await channel.call(ECHO, str(point).encode(), deadline=soon()) == str(point).encode()
            await until(lambda: world.hanging == 0 and not any(reply.is_awaited for reply in world.replies))
        assert channel.connected
        assert world.peers == [("client", True)]


async def test_a_late_response_to_a_cancelled_call_is_dropped() -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(channel.call, LATER, b"", deadline=soon()))
            await until(lambda: len(world.replies) == 1)
            nursery.cancel_scope.cancel()
        world.replies[0].ok(b"late")
        assert await channel.call(ECHO, b"on", deadline=soon()) == b"on"


async def test_a_response_after_the_connection_was_lost_is_dropped() -> None:
    world = RecordingService()
    async with running(world.service) as pair:
        channel = await pair.channel()

        async def call_once() -> None:
            with pytest.raises(OutcomeUnknown):
                await channel.call(LATER, b"", deadline=soon())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(call_once)
            await until(lambda: len(world.replies) == 1)
            pair.server_scope.cancel()
        world.replies[0].ok(b"to nobody")
        assert not world.replies[0].is_awaited


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_a_one_way_message_arrives(transport: Transport) -> None:
    world = RecordingService()
    async with running(world.service, transport) as pair:
        channel = await pair.channel()
        assert channel.send_one_way_nowait(NOTE, b"one")
        assert channel.send_one_way_nowait(NOTE, b"two")
        await until(lambda: len(world.notes) == 2)
        assert world.notes == [b"one", b"two"]


async def test_closed_channels_leave_no_files_open() -> None:
    async with running(RecordingService().service) as pair:
        opened = watch_descriptors()
        for _ in range(50):
            channel = Channel(pair.address, "server", "test", pair.me, pair.limits, pair.timings)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(channel.run)
                await channel.wait_connected()
                assert await channel.call(ECHO, b"1", deadline=soon()) == b"1"
                nursery.cancel_scope.cancel()
        await until(opened, lambda files: not files)


async def test_on_peer_is_called_for_each_connection() -> None:
    world = RecordingService()
    seen: list[tuple[Peer, bool]] = []
    service = Service("test", handlers=world.service.handlers, on_peer=lambda peer, up: seen.append((peer, up)))
    async with running(service) as pair:
        await pair.channel()
        await pair.channel()
        await until(lambda: len(seen) == 2)
        assert seen[0][0] is not seen[1][0]
        assert [(peer.name, up) for peer, up in seen] == [("client", True)] * 2


async def test_a_burst_of_calls_is_sent_together_and_a_lone_call_immediately() -> None:
    async with running(RecordingService().service, "unix") as pair:
        channel, responses = await pair.channel(), []

        async def is_first_call_queued(calls: int) -> bool:
            responses.clear()
            channel.call_nowait(INLINE, b"", responses.append, deadline=soon())
            is_queued = channel.is_sending
            for _ in range(calls - 1):
                channel.call_nowait(INLINE, b"", responses.append, deadline=soon())
            await until(lambda: len(responses) == calls)
            return is_queued

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("cluster.rpc.client._BATCHING_S", 2 * TIMEOUT_S)
            assert [await is_first_call_queued(calls) for calls in (1, 1, 3, 3)] == [False, False, False, True]
