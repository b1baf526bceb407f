"""What chunk daemons do for each other: they copy chunks, and may do no more."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
import trio

from chunkd.protocol import messages
from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES
from chunkd.protocol.client import ChunkClient
from cluster.config import CHUNK_DAEMON
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.identity import NodeIdentity
from cluster.rpc.server import Channel
from tests.chunkd.chunk_files import flip
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, put
from tests.seeded import random_bytes


async def test_a_daemon_copies_chunks_from_another_one(tmp_path: Path) -> None:
    config = make_config(tmp_path, nodes=2)
    data = random_bytes(2 * PIECE_BYTES + 5)
    async with daemon(config, number=1) as (first, _), daemon(config, number=2) as (second, second_store):
        chunk_id = await put(first, data)
        await second.copy_from(chunk_id, first, 33, deadline=soon())
        assert await get(second, chunk_id, 0, len(data)) == data
        second_store.seen.set_current_revision(1, second_store.seen.boot, 1)
        assert second_store.seen.upper_bound((1, chunk_id)) == 33
        await second.copy_from(chunk_id, first, 34, deadline=soon())
        with pytest.raises(Refused) as missing:
            await second.copy_from(bytes(32), first, 1, deadline=soon())
        assert missing.value.code == "NoSuchChunk"


@pytest.mark.parametrize(
    ("name", "where", "code"),
    [
        ("n1", "", ""),  # from a caller of an earlier version
        ("n3", "n3", ""),  # it was added later
        ("n3", "", "UnknownNode"),
        ("n2", "n2", "UnknownNode"),
        ("m1", "", "UnknownNode"),
        ("n3", "n1", "WrongName"),
        ("n3", "tcp:127.0.0.1", "BadAddress"),
    ],
)
@pytest.mark.exhaustive
async def test_the_source_of_a_copy_proves_its_name(tmp_path: Path, name: str, where: str, code: str) -> None:
    whole = make_config(tmp_path, nodes=3)
    config = msgspec.structs.replace(whole, chunkd=whole.chunkd[:2])
    places = {node.name: node.listen for node in whole.chunkd}
    async with daemon(whole, number=1) as (first, _), daemon(whole, number=3) as (third, _):
        chunk_id = await put(first, b"data")
        await put(third, b"data")
        async with daemon(config, number=2) as (second, _):
            body = msgspec.msgpack.encode(
                messages.CopyRequest(chunk_id, name, 1, second.disk_id, places.get(where, where))
            )
            me = NodeIdentity(config.cluster_id, "tester")
            channel = Channel(second.address, "n2", "chunkd", me, config.limits, config.timings)
            async with trio.open_nursery() as nursery:
                await nursery.start(channel.run)
                await channel.wait_connected()
                found = ""
                try:
                    await channel.call(messages.Method.COPY_FROM, body, deadline=soon())
                except TrilithError as error:
                    found = error.code
                assert found == code
                assert await second.has_chunks([chunk_id], deadline=soon()) == [not code]
                nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("name", "role"), [("n2", ""), ("n9", CHUNK_DAEMON)], ids=["configured", "added later"])
async def test_another_daemon_may_only_read_chunks(tmp_path: Path, name: str, role: str) -> None:
    config = make_config(tmp_path, nodes=2)
    async with daemon(config) as (client, _), trio.open_nursery() as nursery:
        chunk_id = await put(client, b"data", seen=5)
        boot = (await client.status(deadline=soon())).boot
        await client.send_current_revision(boot, 1, deadline=soon())
        other = ChunkClient(config.chunkd[0], config, NodeIdentity(config.cluster_id, name, role=role))
        await nursery.start(other.run)
        await other.wait_connected()
        assert await get(other, chunk_id, 0, 4) == b"data"
        refused: list[Callable[[], Awaitable[object]]] = [
            lambda: other.delete([chunk_id], 1 << 62, deadline=soon()),
            lambda: other.list(b"", 10, deadline=soon()),
            lambda: other.send_current_revision(boot, 1 << 62, deadline=soon()),
            lambda: put(other, b"more"),
            lambda: put(other, random_bytes(messages.EAGER_BYTES_MAX + 1)),
        ]
        for call in refused:
            with pytest.raises(Refused) as raised:
                await call()
            assert raised.value.code == "NotAClient"
        assert await client.has_chunks([chunk_id], deadline=soon()) == [True]
        nursery.cancel_scope.cancel()


async def test_a_corrupt_replica_is_not_copied(tmp_path: Path) -> None:
    config = make_config(tmp_path, nodes=2)
    data = random_bytes(2 * PIECE_BYTES + 5)
    async with daemon(config, number=1) as (first, _), daemon(config, number=2) as (second, second_store):
        chunk_id = await put(first, data)
        flip(file_of(tmp_path, chunk_id), DATA_OFFSET + 2 * PIECE_BYTES)
        with pytest.raises(Corrupt):
            await second.copy_from(chunk_id, first, 1, deadline=soon())
        assert second_store.count == 0
        assert list((tmp_path / "n2" / "temp").iterdir()) == []
