"""Small chunks and ranges travel in calls; a daemon that lacks these gets transfers."""

from pathlib import Path

import msgspec
import pytest

from chunkd.protocol import messages
from chunkd.protocol.chunk_format import DATA_OFFSET, compute_id_and_hashes
from chunkd.protocol.messages import CALL_BYTES_MAX, Method
from chunkd.transfers import Transfers
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import BLOCK_BYTES
from tests.chunkd.chunk_files import flip
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, get_into, put
from tests.seeded import random_bytes


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, BLOCK_BYTES + 1, CALL_BYTES_MAX, CALL_BYTES_MAX + 1])
async def test_a_small_chunk_needs_no_connection_of_its_own(tmp_path: Path, size: int) -> None:
    data = random_bytes(size)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        assert await get(client, chunk_id, 0, size) == data
        assert await get(client, chunk_id, size - 1, 1) == data[-1:]
        assert bool(client._pool._idle) == (size > CALL_BYTES_MAX)


async def test_the_bytes_before_a_corrupt_block_are_returned(tmp_path: Path) -> None:
    data, found = random_bytes(2 * BLOCK_BYTES), bytearray()
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        flip(file_of(tmp_path, chunk_id), DATA_OFFSET + BLOCK_BYTES)
        with pytest.raises(Corrupt):
            await get_into(found, client, chunk_id, 10, len(data) - 10)
    assert found == data[10:BLOCK_BYTES]


async def test_a_response_with_too_few_bytes_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def short(_transfers: Transfers, _request: object) -> bytes:
        return msgspec.msgpack.encode(messages.SmallGetResponse(4, b"", memoryview(b"dat")))

    monkeypatch.setattr(Transfers, "get_small", short)
    async with daemon(make_config(tmp_path)) as (client, _):
        with pytest.raises(Unavailable, match="sent 3 bytes, but 4 were expected"):
            await get(client, await put(client, b"data"), 0, 4)


async def test_a_call_for_more_is_refused(tmp_path: Path) -> None:
    data = random_bytes(CALL_BYTES_MAX + 1)
    async with daemon(make_config(tmp_path)) as (client, _):
        await put(client, data)
        chunk_id, hashes = compute_id_and_hashes(data)
        for method, body in (
            (Method.PUT_SMALL, messages.SmallPutRequest(chunk_id, hashes, 1, client.disk_id, memoryview(data))),
            (Method.GET_SMALL, messages.GetRequest(chunk_id, 0, None, True)),
        ):
            with pytest.raises(Refused, match=f"at most {CALL_BYTES_MAX} bytes"):
                await client._channel.call(method, msgspec.msgpack.encode(body), deadline=soon())
