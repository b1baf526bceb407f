"""The puts of many clients share their syncs, and the put of a single client does not wait."""

import errno

import pytest
import trio

from chunkd import put_groups, threads
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB, Limits
from cluster.rpc.shared_memory import SharedMemory
from tests.api.chunk_daemons import GatedFiles
from tests.chunkd.chunk_files import as_chunk
from tests.chunkd.daemon import daemon, make_config, soon, use_packs
from tests.disk import FaultyDisk
from tests.seeded import random_bytes


async def put(client, uploads, *, size=5000, seen=1):
    chunk_id, hashes = compute_id_and_hashes(data := random_bytes(size))
    await client.put(chunk_id, hashes, data, seen=seen, deadline=soon(), uploads=uploads)


async def put_wrong_bytes(client):
    with pytest.raises(Refused, match="does not match"):
        await client.put(*compute_id_and_hashes(b"right"), b"wrong", seen=1, deadline=soon(), uploads=6)


async def test_puts_wait_for_each_other_only_among_many_uploads(tmp_path, monkeypatch):
    monkeypatch.setattr(put_groups, "WAIT_S", 40.0)  # longer than the deadline of a put
    async with daemon(make_config(tmp_path), disk := FaultyDisk()) as (client, store):
        use_packs(store)
        await client.send_current_revision(store.seen.boot, 1, deadline=soon())
        for uploads in (0, 1, 2):
            await put(client, uploads)
        disk.calls.clear()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put_wrong_bytes, client)
            nursery.start_soon(lambda: put(client, 6, size=200_000))
            nursery.start_soon(lambda: put(client, 6, seen=50))
            nursery.start_soon(put, client, 6)
        assert [call for call, _ in disk.calls].count("fdatasync") == 1
        ids, _ = await client.list(deadline=soon())
        assert sorted(await client.delete(ids, 50, deadline=soon())) == [False] * 3 + [True] * 3


async def test_all_uploads_share_a_sync_on_a_hard_drive(tmp_path, monkeypatch):
    monkeypatch.setattr("chunkd.store.store.is_on_spinning_drive", lambda _: True)
    monkeypatch.setattr(put_groups, "HDD_WAIT_S", 40.0)
    async with daemon(make_config(tmp_path), disk := FaultyDisk()) as (client, store):
        use_packs(store)
        await put(client, 1)
        disk.calls.clear()
        async with trio.open_nursery() as nursery:
            for running in range(10):
                while (await client.status(deadline=soon())).transfers < running:
                    pass
                nursery.start_soon(put, client, 10)
        assert [call for call, _ in disk.calls].count("fdatasync") == 1


async def test_a_fast_drive_that_claims_to_rotate_does_not_wait_for_all_uploads(tmp_path, monkeypatch):
    monkeypatch.setattr("chunkd.store.store.is_on_spinning_drive", lambda _: True)
    monkeypatch.setattr(put_groups, "HDD_WAIT_S", 40.0)  # longer than the deadline of a put
    async with daemon(make_config(tmp_path), FaultyDisk()) as (client, store):
        store.syncs.are_fast = True
        await put(client, 10)
        assert store.count == 1


async def put_large(client, uploads, size, is_shared):
    memory = SharedMemory(size)
    memory[:] = data = random_bytes(size)
    file = memory.file if is_shared else None
    await client.put(*compute_id_and_hashes(data), data, seen=1, deadline=soon(), uploads=uploads, file=file)


@pytest.mark.parametrize("is_shared", [True, False])
async def test_the_files_of_a_group_take_each_step_together(tmp_path, monkeypatch, is_shared):
    monkeypatch.setattr(put_groups, "WAIT_S", 40.0)
    async with daemon(make_config(tmp_path), disk := FaultyDisk()) as (client, store):
        await put_large(client, 0, 300_000, is_shared)
        disk.calls.clear()
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(put_large, client, 5, 300_000, is_shared)
        steps = [call for call, _ in disk.calls if call in ("write", "fdatasync", "rename", "sync_directory")]
        assert steps[:10] == ["write"] * 3 + ["fdatasync"] * 3 + ["rename"] * 3 + ["sync_directory"]
        assert store.count == 4


async def test_a_put_that_fills_a_group_by_its_size_does_not_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(put_groups, "WAIT_S", 40.0)
    async with daemon(make_config(tmp_path)) as (client, store):
        await put_large(client, 16, 4 * MIB, True)
        assert store.count == 1


@pytest.mark.parametrize("call", ["fdatasync", "rename", "sync_directory"])
async def test_a_group_of_files_that_fails_at_its_second_file_shows_no_chunk(tmp_path, call):
    chunks, seen = [as_chunk(random_bytes(300_000)) for _ in range(4)], []

    def fail_second(made, _path):
        seen.append(made)
        return OSError(errno.EIO, "injected") if made == call and seen.count(call) == 2 else None

    async with daemon(make_config(tmp_path), disk := FaultyDisk()) as (_, store):
        assert store.put_many(chunks[:1], 1) == [None]
        disk.fault = fail_second
        assert [error.code for error in store.put_many(chunks[1:], 1)] == ["DiskFailed"] * 3
        assert store.has_chunks([chunk.name for chunk in chunks]) == [True, False, False, False]
        assert not [*store._layout.temp.iterdir()]


async def test_a_put_ends_if_the_announced_uploads_do_not_come(tmp_path):
    async with daemon(make_config(tmp_path)) as (client, store):
        use_packs(store)
        await put(client, 16)
        assert (await client.status(deadline=soon())).packs.chunks == 1


async def test_puts_wait_for_a_thread_up_to_the_limit_of_transfers(tmp_path, monkeypatch):
    monkeypatch.setattr(threads, "WRITE_THREADS", 1)
    async with daemon(make_config(tmp_path, limits=Limits(transfers_max=2)), disk := GatedFiles()) as (client, store):
        use_packs(store)
        disk.gate.clear()
        async with trio.open_nursery() as nursery:
            try:
                for running in (1, 2):
                    nursery.start_soon(put, client, 0)
                    while (await client.status(deadline=soon())).transfers < running or not len(store._locks):
                        pass
                with pytest.raises(Unavailable, match="2 transfers are running"):
                    await put(client, 0)
            finally:
                disk.gate.set()
        status = await client.status(deadline=soon())
        assert (status.packs.chunks, status.transfers) == (2, 0)


async def test_a_defect_fails_its_group_and_no_later_put(tmp_path, monkeypatch):
    async with daemon(make_config(tmp_path)) as (client, store):
        use_packs(store)
        with monkeypatch.context() as patch:
            patch.setattr(store, "put_many", lambda *_: 1 / 0)
            with pytest.raises(Unavailable, match="writing a group of chunks failed"):
                await put(client, 0)
        await put(client, 0)
