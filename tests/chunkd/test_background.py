"""Batched copies, and transfers that wait for the budget of a disk."""

import pytest
import trio

from chunkd import server
from chunkd.protocol.chunk_format import DATA_OFFSET, compute_id_and_hashes
from chunkd.protocol.host_ceiling import HostBandwidthLimiter
from chunkd.protocol.messages import BATCH_BYTES_MAX, EAGER_BYTES_MAX
from chunkd.threads import StoreThreads
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB
from cluster.rpc.server import TransferStream
from tests.chunkd.chunk_files import flip
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, put
from tests.polling import until
from tests.seeded import random_bytes


@pytest.fixture
def budgets(monkeypatch):
    """The budgets of the daemons, in the order of their start."""
    found = []

    def threads():
        found.append((made := StoreThreads()).budget)
        return made

    monkeypatch.setattr(server, "StoreThreads", threads)
    return found


def codes(errors):
    return [error and error.code for error in errors]


async def read_in_background(client, chunk_id, offset, length):
    async with client.get(chunk_id, offset, length, deadline=soon(), background=True) as pieces:
        return b"".join([bytes(piece) async for piece in pieces])


async def test_each_chunk_of_a_batch_has_its_own_result(tmp_path):
    config = make_config(tmp_path, nodes=2)
    contents = [random_bytes(size) for size in (1, EAGER_BYTES_MAX + 1, 70_000)]
    async with daemon(config) as (source, _), daemon(config, number=2) as (target, store):
        first, corrupt, last = [await put(source, data) for data in contents]
        flip(file_of(tmp_path, corrupt), DATA_OFFSET + 5)
        ids = [first, bytes(32), corrupt, last]
        errors = await target.copy_many(ids, source, 33, deadline=soon())
        assert codes(errors) == [None, "NoSuchChunk", "ChunkCorrupt", None]
        assert await target.has_chunks(ids, deadline=soon()) == [True, False, False, True]
        assert await get(target, last, 0, 70_000) == contents[2]
        store.seen.set_current_revision(1, store.seen.boot, 1)
        assert store.seen.upper_bound((1, last)) == 33
        target.disk_id = bytes(16)
        assert codes(await target.copy_many(ids, source, 33, deadline=soon())) == ["WrongDisk"] * 4


async def test_a_batch_has_a_limit_that_a_single_chunk_has_not(tmp_path):
    config = make_config(tmp_path, nodes=2)
    async with daemon(config) as (source, _), daemon(config, number=2) as (target, _):
        ids = [await put(source, bytes(size)) for size in (BATCH_BYTES_MAX + 1, 1)]
        assert codes(await target.copy_many(ids, source, 1, deadline=soon())) == ["BadRequest", None]
        assert await target.copy_many(ids[:1], source, 1, deadline=soon()) == [None]


@pytest.mark.parametrize("size", [5000, MIB + 5])
async def test_a_wait_for_the_budget_delays_no_client(tmp_path, budgets, size):
    config = make_config(tmp_path)
    old, new = random_bytes(size), random_bytes(size)
    async with daemon(config) as (client, _):
        old_id, (new_id, hashes) = await put(client, old), compute_id_and_hashes(new)
        async with trio.open_nursery() as nursery, budgets[0].reserve_time_slice():
            nursery.start_soon(lambda: client.put(new_id, hashes, new, seen=1, deadline=soon(), background=True))
            nursery.start_soon(read_in_background, client, old_id, 0, size)
            await until(lambda: budgets[0]._turns.statistics().tasks_waiting >= 2)
            assert await get(client, await put(client, b"data"), 0, 4) == b"data"
            status = await client.status(deadline=soon())
            assert (status.state, status.chunks, status.transfers) == ("ok", 2, 0)
        assert await read_in_background(client, new_id, 3, size - 3) == new[3:]
        assert budgets[0]._clients_waited_s() > 0


@pytest.mark.parametrize("busy", [0, 1], ids=["source", "target"])
async def test_a_copy_without_budget_is_refused_as_overloaded(tmp_path, monkeypatch, budgets, busy):
    config = make_config(tmp_path, nodes=2)
    async with daemon(config) as (source, _), daemon(config, number=2) as (target, store):
        ids = [await put(source, data) for data in (b"a", b"b")]
        turn = budgets[busy].reserve_time_slice
        monkeypatch.setattr(budgets[busy], "reserve_time_slice", lambda until: turn(until - 30))
        async with turn():
            for some in (ids, ids[:1]):
                assert codes(await target.copy_many(some, source, 1, deadline=soon(30))) == ["Overloaded"] * len(some)
            with pytest.raises(Unavailable, match="budget"):
                await (source, target)[busy].report_corrupt_replica(ids[0], deadline=soon(30), background=True)
        assert store.count == 0


async def test_bytes_between_hosts_count_at_both_ends(tmp_path, monkeypatch):
    passed = []

    async def wait(_ceiling, direction, size, _until):
        passed.append((size, direction))

    monkeypatch.setattr(HostBandwidthLimiter, "wait", wait)
    config = make_config(tmp_path, nodes=2)
    async with daemon(config) as (source, _), daemon(config, number=2) as (target, _):
        ids = [await put(source, bytes(size)) for size in (1, 2, 4)]
        await target.copy_many(ids, source, 1, deadline=soon())
        assert passed == []
        monkeypatch.setattr(TransferStream, "passes_files", False)
        source.on_this_host = False
        await get(source, await put(source, bytes(9)), 0, 9)
        await target.copy_many(ids[:1], source, 1, deadline=soon())
        await target.copy_many(ids[:2], source, 1, deadline=soon())
        await read_in_background(source, ids[2], 0, 4)
        await source.put(*compute_id_and_hashes(bytes(5)), bytes(5), seen=1, deadline=soon(), background=True)
        assert sorted(passed) == [(size, direction) for size in (1, 3, 4, 5) for direction in ("in", "out")]


async def test_a_batch_is_written_in_one_turn(tmp_path, monkeypatch):
    config = make_config(tmp_path, nodes=2)
    async with daemon(config) as (source, _), daemon(config, number=2, packs=True) as (target, store):
        put_many, found = store.put_many, []
        monkeypatch.setattr(store, "put_many", lambda some, seen: found.append(len(some)) or put_many(some, seen))
        ids = [await put(source, bytes([number])) for number in range(9)]
        assert await target.copy_many(ids, source, 1, deadline=soon()) == [None] * 9
        assert (found, store.count) == ([9], 9)


async def test_background_puts_that_wait_together_share_a_write_and_fail_separately(tmp_path, monkeypatch, budgets):
    errors, writes = {}, []

    async def put_in_background(data, sent):
        try:
            await client.put(*compute_id_and_hashes(data), sent, seen=1, deadline=soon(), background=True)
        except Refused as error:
            errors[data] = error.code

    async with daemon(make_config(tmp_path)) as (client, store):
        put_many = store.put_many
        monkeypatch.setattr(store, "put_many", lambda some, seen: writes.append(len(some)) or put_many(some, seen))
        async with trio.open_nursery() as nursery, budgets[0].reserve_time_slice():
            for pair in ((b"a", b"a"), (b"b", b"?"), (b"c", b"c")):
                nursery.start_soon(put_in_background, *pair)
            await until(lambda: budgets[0]._turns.statistics().tasks_waiting >= 3)
        ids = [compute_id_and_hashes(data)[0] for data in (b"a", b"b", b"c")]
        assert await client.has_chunks(ids, deadline=soon()) == [True, False, True]
    assert (writes, errors) == ([3], {b"b": "ChunkMismatch"})
