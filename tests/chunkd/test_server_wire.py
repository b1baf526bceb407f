"""Malformed requests: refused before disk access, and none of them stops the daemon."""

from pathlib import Path

import msgspec
import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from chunkd.protocol import messages
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.messages import Method
from chunkd.transfers import Transfers
from cluster.errors import Refused, TrilithError
from cluster.limits import CHUNK_BYTES
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import get, put
from tests.disk import FaultyDisk
from tests.examples import examples
from tests.seeded import random_bytes

BAD_BODIES: list[tuple[Method, object]] = [
    (Method.HAVE, [[bytes(32)] * (messages.IDS_MAX + 1)]),
    (Method.STAT, []),
    (Method.RENEW, [[bytes(32)], -1]),
    (Method.RENEW, [[bytes(32)], 2**63]),
    (Method.LIST, [bytes(33), 1]),
    (Method.LIST, [b"", 0]),
    (Method.STATUS, 7),
]


@pytest.mark.parametrize(("method", "body"), BAD_BODIES)
async def test_a_malformed_call_is_refused_before_the_disk_is_touched(
    tmp_path: Path, method: Method, body: object
) -> None:
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path), disk) as (client, _):
        disk.calls.clear()
        with pytest.raises(Refused) as raised:
            await client._channel.call(method, msgspec.msgpack.encode(body), deadline=soon())
        assert raised.value.code == "BadRequest"
        assert {call for call, _ in disk.calls} <= {"space"}  # the upkeep reads that after the start


@pytest.mark.parametrize("space", [4096, 2**32 - 1])
async def test_a_space_out_of_range_is_refused(tmp_path: Path, space: int) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id, hashes = compute_id_and_hashes(b"x")
        with pytest.raises(Refused) as raised:
            await client.put(chunk_id, hashes, b"x", seen=1, deadline=soon(), space=space)
        assert raised.value.code == "BadSpace"
        with pytest.raises(Refused):
            await client.has_chunks([chunk_id], deadline=soon(), space=space)


@pytest.mark.parametrize("method", [Method.PUT, Method.GET])
@pytest.mark.parametrize("body", [b"", b"\xc1", msgspec.msgpack.encode([b"../etc", 1, b"", 1]), b"\x94" + b"\xc0" * 4])
async def test_a_malformed_transfer_is_refused(tmp_path: Path, method: Method, body: bytes) -> None:
    config = make_config(tmp_path)
    disk = FaultyDisk()
    async with daemon(config, disk) as (client, _):
        disk.calls.clear()
        async with client._pool.open() as stream:
            await stream.send_request(method, body, remaining_s=10)
            with pytest.raises(Refused) as raised:
                await stream.receive_response()
        assert raised.value.code == "BadRequest"
        assert {call for call, _ in disk.calls} <= {"space"}  # the upkeep reads that after the start
        await put(client, b"still there")


@pytest.mark.parametrize("length", [0, CHUNK_BYTES + 1, 2**40])
async def test_a_length_out_of_range_is_refused_before_space_is_reserved(tmp_path: Path, length: int) -> None:
    async with daemon(make_config(tmp_path)) as (client, store):
        async with client._pool.open() as stream:
            body = messages.PutRequest(bytes(32), length, b"", 1, client.disk_id)
            await stream.send_request(Method.PUT, msgspec.msgpack.encode(body), remaining_s=10)
            with pytest.raises(Refused) as raised:
                await stream.receive_response()
        assert raised.value.code == "ChunkMismatch"
        assert store._reserved_bytes == 0


@pytest.mark.parametrize("responds_first", [False, True])
async def test_bytes_that_are_sent_unasked_leave_the_connection_usable(tmp_path, monkeypatch, responds_first):
    if responds_first:  # as an earlier release does, or a daemon without a large buffer
        monkeypatch.setattr(Transfers, "_large_left", property(lambda _: 0, lambda *_: None), raising=False)
    data = random_bytes(600_000)
    async with daemon(make_config(tmp_path)) as (client, store):
        with pytest.raises(Refused, match="block 9 does not match"):
            await client.put(*compute_id_and_hashes(data), data[:-9] + bytes(9), seen=1, deadline=soon())
        for seen in (2, 3):  # a new chunk, and a duplicate
            chunk_id = await put(client, data, seen=seen)
            assert store.count == 1
            assert await get(client, chunk_id, 0, len(data)) == data


@given(st.lists(st.tuples(st.sampled_from(list(Method)), st.binary(max_size=200)), max_size=30))
@settings(max_examples=examples(20), suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_the_daemon_survives_any_bytes_in_a_call(tmp_path: Path, calls: list[tuple[Method, bytes]]) -> None:
    async def main() -> None:
        async with daemon(make_config(tmp_path)) as (client, _):
            for method, body in calls:
                try:
                    await client._channel.call(method, body, deadline=soon())
                except TrilithError as error:
                    assert error.kind in ("refused", "unavailable"), error  # noqa: PT017 - any of many outcomes
            await put(client, b"alive")

    trio.run(main)
