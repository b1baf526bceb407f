"""Client and daemon over a real socket, in one trio run."""

import errno
import tracemalloc
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import trio

from chunkd.protocol import messages
from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES, compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.hash_lists import OVERHEAD_BYTES, HashListCache
from chunkd.transfers import Transfers
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, Limits
from cluster.rpc.server import Request, TransferStream
from tests.chunkd.chunk_files import corrupt, flip
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, get_into, put
from tests.disk import FaultyDisk
from tests.seeded import random_bytes


def files_under(root: Path, folder: str) -> list[str]:
    return [path.name for path in (root / "n1" / folder).rglob("*") if path.is_file()]


@pytest.mark.parametrize(
    "size",
    [
        1,
        BLOCK_BYTES + 1,
        messages.EAGER_BYTES_MAX,
        messages.EAGER_BYTES_MAX + 1,
        PIECE_BYTES,
        PIECE_BYTES + 1,
        CHUNK_BYTES,
    ],
)
async def test_a_chunk_is_read_as_it_was_put(tmp_path: Path, size: int) -> None:
    data = random_bytes(size)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        assert await get(client, chunk_id, 0, size) == data
        stat = await client.stat(chunk_id, deadline=soon())
        assert (stat.length, stat.hashes) == (size, compute_id_and_hashes(data)[1])
        status = await client.status(deadline=soon())
        assert (status.name, status.chunks, status.state, status.transfers) == ("n1", 1, "ok", 0)
        assert status.disk_id == client.disk_id


@pytest.mark.parametrize(
    ("offset", "length"),
    [
        (0, 1),
        (BLOCK_BYTES - 1, 2),
        (BLOCK_BYTES, BLOCK_BYTES),
        (PIECE_BYTES - 3, 7),
        (123_456, 1_900_000),
        (0, 2 * PIECE_BYTES + 77),
        (2 * PIECE_BYTES + 76, 1),
    ],
)
async def test_a_range_returns_its_bytes(tmp_path: Path, offset: int, length: int) -> None:
    data = random_bytes(2 * PIECE_BYTES + 77)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        for hash_lists in (client._hash_lists, HashListCache()):
            client._hash_lists = hash_lists
            assert await get(client, chunk_id, offset, length) == data[offset : offset + length]


@pytest.mark.parametrize("size", [BLOCK_BYTES, 3 * BLOCK_BYTES + 10, CHUNK_BYTES])
async def test_pieces_lie_in_the_readers_own_buffer(tmp_path: Path, size: int) -> None:
    data = random_bytes(2 * PIECE_BYTES + 77)
    buffer = memoryview(bytearray(size))
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        found = bytearray()
        async with client.get(chunk_id, 1000, len(data) - 1000, deadline=soon(), buffer=buffer) as pieces:
            async for piece in pieces:
                assert piece.obj is buffer.obj
                found += piece
        assert found == data[1000:]


@pytest.mark.parametrize(("offset", "length"), [(0, 0), (0, 1001), (1000, 1), (999, 2), (2**60, 1)])
async def test_a_range_outside_the_chunk_is_refused(tmp_path: Path, offset: int, length: int) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, random_bytes(1000))
        with pytest.raises(Refused) as raised:
            await get(client, chunk_id, offset, length)
        assert raised.value.code == "BadRange"


async def test_a_range_transfers_its_blocks_and_the_hash_list_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[int] = []
    get_small = Transfers.get_small

    async def count(transfers: Transfers, request: Request) -> bytes:
        sent.append(len(body := await get_small(transfers, request)))
        return body

    monkeypatch.setattr(Transfers, "get_small", count)
    data = random_bytes(CHUNK_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        client._hash_lists = HashListCache()
        for hash_list_bytes in (4096, 0):
            sent.clear()
            assert await get(client, chunk_id, 5_000_000, 1024) == data[5_000_000:5_001_024]
            assert 0 <= sum(sent) - BLOCK_BYTES - hash_list_bytes < 32


async def test_a_missing_chunk_is_reported_as_such(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        for call in (lambda: get(client, bytes(32), 0, 1), lambda: client.stat(bytes(32), deadline=soon())):
            with pytest.raises(Refused) as raised:
                await call()
            assert raised.value.code == "NoSuchChunk"
        assert await client.has_chunks([bytes(32)], deadline=soon()) == [False]
        assert await client.report_corrupt_replica(bytes(32), deadline=soon()) == "missing"


@pytest.mark.parametrize("size", [1000, 3 * PIECE_BYTES])
@pytest.mark.parametrize("wrong", ["first block", "last block", "hashes", "id"])
@pytest.mark.exhaustive
async def test_data_that_does_not_match_its_id_is_refused_and_leaves_no_file(
    tmp_path: Path, size: int, wrong: str
) -> None:
    data = bytearray(random_bytes(size))
    chunk_id, hashes = compute_id_and_hashes(data)
    match wrong:
        case "first block":
            data[0] ^= 1
        case "last block":
            data[-1] ^= 1
        case "hashes":
            hashes = bytes(len(hashes))
        case "id":
            chunk_id = bytes(32)
    async with daemon(make_config(tmp_path)) as (client, _):
        with pytest.raises(Refused) as raised:
            await client.put(chunk_id, hashes, data, seen=1, deadline=soon())
        assert raised.value.code == "ChunkMismatch"
        assert files_under(tmp_path, "space-1") + files_under(tmp_path, "temp") == []
        await put(client, b"the connection still works")


async def test_a_repeated_put_verifies_the_replica_and_sends_no_data(tmp_path: Path) -> None:
    data = random_bytes(2 * PIECE_BYTES)
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path), disk) as (client, _):
        chunk_id = await put(client, data)
        disk.calls.clear()
        await put(client, data, seen=2)
        calls = [call for call, _ in disk.calls]
        assert "create_new" not in calls
        assert "fdatasync" in calls
        corrupt(file_of(tmp_path, chunk_id), "flip")
        await put(client, data, seen=3)
        assert await get(client, chunk_id, 0, len(data)) == data


# ---- corrupt replicas


@pytest.mark.parametrize("at", [0, BLOCK_BYTES + 5, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 99])
async def test_a_reader_gets_all_bytes_before_a_corrupt_block_and_none_of_it(tmp_path: Path, at: int) -> None:
    data = random_bytes(2 * PIECE_BYTES + 100)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        flip(file_of(tmp_path, chunk_id), DATA_OFFSET + at)
        found = bytearray()
        with pytest.raises(Corrupt) as raised:
            await get_into(found, client, chunk_id, 10, len(data) - 10)
        assert raised.value.code == "ChunkCorrupt"
        assert raised.value.detail is not None
        assert raised.value.detail["block"] == str(at // BLOCK_BYTES)
        assert found == data[10 : max(10, at // BLOCK_BYTES * BLOCK_BYTES)]
        assert await client.report_corrupt_replica(chunk_id, deadline=soon()) == "bad"
        status = await client.status(deadline=soon())
        assert (status.bad, status.bad_count, status.chunks) == ((messages.CorruptReplica(1, chunk_id),), 1, 0)
        if at >= BLOCK_BYTES:  # valid blocks of a quarantined replica stay readable
            assert await get(client, chunk_id, 0, BLOCK_BYTES) == data[:BLOCK_BYTES]


@pytest.mark.parametrize(("damage", "code"), [("header", "BadHeader"), ("empty", "BadHeader"), ("short", "ChunkShort")])
async def test_a_corrupt_file_is_reported_and_the_daemon_keeps_running(tmp_path: Path, damage: str, code: str) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, random_bytes(100_000))
        corrupt(file_of(tmp_path, chunk_id), damage)
        with pytest.raises(Corrupt) as raised:
            await get(client, chunk_id, 0, 100_000)
        assert raised.value.code == code
        assert await client.has_chunks([chunk_id], deadline=soon()) == [True]
        assert await client.report_corrupt_replica(chunk_id, deadline=soon()) == "bad"
        assert await client.has_chunks([chunk_id], deadline=soon()) == [False]


async def test_a_read_error_is_reported_and_the_daemon_keeps_running(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path), disk) as (client, _):
        chunk_id = await put(client, random_bytes(100_000))
        disk.fault = lambda call, path: OSError(errno.EIO, "injected") if call.startswith("read") else None
        with pytest.raises(Corrupt) as raised:
            await get(client, chunk_id, 0, 100_000)
        assert raised.value.code == "ReadFailed"
        disk.fault = lambda call, path: None
        assert len(await get(client, chunk_id, 0, 100_000)) == 100_000


async def test_wrong_data_or_a_wrong_hash_list_from_a_daemon_is_detected(tmp_path: Path) -> None:
    """The valid file of another chunk under this chunk's name, and a hash list that does not match the id."""
    async with daemon(make_config(tmp_path)) as (client, store):
        chunk_id, other = await put(client, b"a" * 1000), await put(client, b"b" * 1000)
        file_of(tmp_path, chunk_id).write_bytes(file_of(tmp_path, other).read_bytes())
        honest = store.open_chunk
        store.open_chunk = lambda name: honest((1, other))  # type: ignore[method-assign]
        store.open_nowait = lambda name: None  # type: ignore[method-assign]
        for hash_lists, code in ((client._hash_lists, "ChunkCorrupt"), (HashListCache(), "BadHeader")):
            client._hash_lists = hash_lists
            with pytest.raises(Corrupt) as raised:
                await get(client, chunk_id, 0, 1000)
            assert raised.value.code == code


# ---- seen revisions, pages


async def test_calls_that_expect_another_disk_are_refused(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, b"old", seen=5)
        await client.send_current_revision((await client.status(deadline=soon())).boot, 1, deadline=soon())
        for disk_id in (b"another disk id.", b""):
            other = client.for_disk(disk_id)
            async with trio.open_nursery() as nursery:
                await nursery.start(other.run)
                await other.wait_connected()
                for call in (
                    partial(other.delete, [chunk_id], 10, deadline=soon()),
                    partial(other.has_chunks, [chunk_id], deadline=soon()),
                    partial(other.renew, [chunk_id], 10, deadline=soon()),
                    partial(put, other, b"new"),
                    partial(put, other, random_bytes(1_000_000)),
                ):
                    with pytest.raises(Refused) as raised:
                        await call()
                    assert raised.value.code == "WrongDisk"
                nursery.cancel_scope.cancel()
        assert await client.has_chunks([chunk_id], deadline=soon()) == [True]
        assert (await client.status(deadline=soon())).chunks == 1


async def test_a_delete_keeps_chunks_seen_at_or_after_the_horizon(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        old, new = await put(client, b"old", seen=5), await put(client, b"new", seen=10)
        with pytest.raises(Unavailable) as raised:
            await client.delete([old, new], 10, deadline=soon())
        assert raised.value.code == "RevisionUnknown"
        boot = (await client.status(deadline=soon())).boot
        with pytest.raises(Refused):
            await client.send_current_revision(b"not this boot", 1, deadline=soon())
        await client.send_current_revision(boot, 1, deadline=soon())
        assert await client.delete([old, new], 10, deadline=soon()) == [True, False]
        assert await client.renew([old, new], 20, deadline=soon()) == [False, True]
        assert await client.delete([new], 20, deadline=soon()) == [False]
        assert await client.has_chunks([old, new], deadline=soon()) == [False, True]


async def test_pages_list_all_chunks(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        ids = sorted([await put(client, random_bytes(10)) for _ in range(12)])
        first, more = await client.list(b"", 5, deadline=soon())
        assert (list(first), more) == (ids[:5], True)
        rest, more = await client.list(first[-1], 100, deadline=soon())
        assert (list(rest), more) == (ids[5:], False)
        with pytest.raises(Refused):
            await client.list(b"", messages.IDS_MAX + 1, deadline=soon())


# ---- limits, cancellation, failures


async def test_a_full_disk_refuses_puts_and_serves_reads(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path, limits=Limits(disk_reserve_bytes=1 << 20)), disk) as (client, _):
        chunk_id = await put(client, b"kept")
        for size, disk.free_bytes in ((10, 1 << 19), (2 * PIECE_BYTES, 2 * PIECE_BYTES + (1 << 19))):
            with pytest.raises(Unavailable) as raised:
                await put(client, random_bytes(size))
            assert raised.value.code == "DiskFull"
        disk.free_bytes = 1000
        assert (await client.status(deadline=soon())).state == "full"
        assert await get(client, chunk_id, 0, 4) == b"kept"
        disk.free_bytes = None
        await put(client, random_bytes(10))


async def test_a_failed_disk_refuses_puts_and_serves_reads(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with daemon(make_config(tmp_path), disk) as (client, _):
        chunk_id = await put(client, b"kept")
        disk.fault = lambda call, path: OSError(errno.EIO, "injected") if call == "fdatasync" else None
        with pytest.raises(Unavailable) as raised:
            await put(client, random_bytes(3 * PIECE_BYTES))
        assert raised.value.code == "DiskFailed"
        status = await client.status(deadline=soon())
        assert (status.state, "injected" in status.reason) == ("failed", True)
        assert await get(client, chunk_id, 0, 4) == b"kept"


async def test_a_transfer_over_the_limit_is_refused_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TransferStream, "passes_files", False)  # the reader of a cached file holds no transfer
    config = make_config(tmp_path, limits=Limits(disk_reserve_bytes=0, transfers_max=1))
    async with daemon(config) as (client, _):
        chunk_id = await put(client, random_bytes(CHUNK_BYTES))
        async with client.get(chunk_id, 0, CHUNK_BYTES, deadline=soon()) as pieces:
            await anext(pieces)
            with pytest.raises(Unavailable) as raised:
                await put(client, b"x")
            assert (raised.value.code, raised.value.limit) == ("Overloaded", {"transfers_max": 1})
        with trio.fail_after(60):
            while (await client.status(deadline=soon())).transfers:
                await trio.lowlevel.checkpoint()
        await put(client, b"x")


@pytest.mark.exhaustive
async def test_a_cancelled_put_leaves_no_file(tmp_path: Path) -> None:
    disk = FaultyDisk()
    data = random_bytes(CHUNK_BYTES)
    chunk_id, hashes = compute_id_and_hashes(data)
    async with daemon(make_config(tmp_path), disk) as (client, store):
        token = trio.lowlevel.current_trio_token()
        for step in range(3, 14):
            disk.calls.clear()
            with trio.CancelScope() as scope:

                def cut(call: str, path: Path, step: int = step, scope: trio.CancelScope = scope) -> None:
                    if len(disk.calls) == step:
                        token.run_sync_soon(scope.cancel)

                disk.fault = cut
                await client.put(chunk_id, hashes, data, seen=1, deadline=soon())
            disk.fault = lambda call, path: None
            with trio.fail_after(60):
                while (await client.status(deadline=soon())).transfers:
                    await trio.lowlevel.checkpoint()
            assert files_under(tmp_path, "temp") == []
            assert store._reserved_bytes == 0
            there = await client.has_chunks([chunk_id], deadline=soon())
            assert files_under(tmp_path, "space-1") == ([chunk_id.hex()] if there == [True] else [])
            store.seen.set_current_revision(1, store.seen.boot, 1)
            await client.delete([chunk_id], 100, deadline=soon())
        await client.put(chunk_id, hashes, data, seen=1, deadline=soon())
        assert await get(client, chunk_id, 0, CHUNK_BYTES) == data


async def test_a_get_may_be_left_anywhere(tmp_path: Path) -> None:
    data = random_bytes(CHUNK_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        for count in (0, 1, 2, 7, 8):
            async with client.get(chunk_id, 0, CHUNK_BYTES, deadline=soon()) as pieces:
                for number in range(count):
                    assert await anext(pieces) == data[number * PIECE_BYTES : (number + 1) * PIECE_BYTES]
        assert await get(client, chunk_id, 0, CHUNK_BYTES) == data


async def test_concurrent_puts_of_one_chunk_all_succeed(tmp_path: Path) -> None:
    data = random_bytes(3 * PIECE_BYTES)
    chunk_id, hashes = compute_id_and_hashes(data)
    async with daemon(make_config(tmp_path)) as (client, store):
        async with trio.open_nursery() as nursery:
            for seen in range(8):

                async def one(seen: int = seen) -> None:
                    await client.put(chunk_id, hashes, data, seen=seen, deadline=soon())

                nursery.start_soon(one)
        assert (store.count, files_under(tmp_path, "temp")) == (1, [])
        assert await get(client, chunk_id, 0, len(data)) == data


async def test_calls_to_a_stopped_daemon_raise_unavailable(tmp_path: Path) -> None:
    config = make_config(tmp_path)
    client = ChunkClient(config.chunkd[0], config, NodeIdentity(config.cluster_id, "tester"))
    chunk_id, hashes = compute_id_and_hashes(b"x")
    calls: list[Callable[[], object]] = [
        lambda: client.put(chunk_id, hashes, b"x", seen=1, deadline=soon()),
        lambda: get(client, chunk_id, 0, 1),
        lambda: client.has_chunks([chunk_id], deadline=soon()),
        lambda: client.status(deadline=soon()),
    ]
    for call in calls:
        with pytest.raises(Unavailable) as raised:
            await call()  # type: ignore[misc]
        assert raised.value.code == "NotConnected"
    assert not client.connected


async def test_a_deadline_ends_a_put(tmp_path: Path) -> None:
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id, hashes = compute_id_and_hashes(b"x")
        with pytest.raises(Unavailable):
            await client.put(chunk_id, hashes, b"x", seen=1, deadline=trio.current_time() - 1)


@pytest.mark.parametrize("has_places", [False, True])
def test_the_hash_lists_of_small_chunks_take_about_the_memory_of_their_limit(has_places):
    tracemalloc.start()
    try:
        lists = HashListCache(bytes_max=500_000)
        for number in range(10_000):
            lists.add(number.to_bytes(32), 5000 + number, number.to_bytes(32))
            if has_places:
                lists.record_location(
                    number.to_bytes(32), (b"/data/.trilith/disk-1/packs/%025d.pack" % number, number << 9)
                )
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    own = snapshot.filter_traces([tracemalloc.Filter(True, name) for name in (__file__, "*/hash_lists.py")])
    assert 250_000 < sum(trace.size for trace in own.traces) < 750_000


def test_hash_lists_are_bounded_and_keep_the_recent_ones() -> None:
    lists = HashListCache(bytes_max=10 * (32 + OVERHEAD_BYTES))
    for number in range(20):
        lists.add(bytes([number]), 1, bytes(32))
        assert lists.get(bytes([0])) is not None
    assert lists.get(bytes([19])) is not None
    assert lists.get(bytes([5])) is None
    assert lists._bytes <= 10 * (32 + OVERHEAD_BYTES)
