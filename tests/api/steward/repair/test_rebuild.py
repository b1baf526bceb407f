"""Chunks without a good replica: read from the valid blocks of corrupt ones, and stored again."""

from pathlib import Path

import trio

from api.steward.repair.rebuild import read_chunk, rebuild_chunk
from api.steward.repair.reconciler import Reconciler
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import ListedChunk
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.steward.local_steward import rows, stop_daemon, stored
from tests.polling import until
from tests.seeded import random_bytes


async def with_corrupt_blocks(o: LocalOperations, *blocks: int) -> tuple[ListedChunk, bytes]:
    """Store a chunk, and corrupt one of its blocks on each daemon."""
    data = await stored(o, "k", random_bytes(20 * BLOCK_BYTES))
    ((name, row),) = rows(o).items()
    for number, block in enumerate(blocks):
        o.disks.flip(number, bytes.fromhex(name), block * BLOCK_BYTES)
        await o.disks.clients[number].report_corrupt_replica(bytes.fromhex(name), deadline=trio.current_time() + 10)
    return ListedChunk(Replicated(3), bytes.fromhex(name), row.size, row.holders), data


async def test_a_daemon_that_may_have_the_other_blocks_is_named(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        chunk, _ = await with_corrupt_blocks(o, 3, 3, 4)
        await stop_daemon(o, 2)
        silent: list[bytes] = []
        assert await read_chunk(chunk, o.disks.clients, o.disks.config.timings, silent.append) is None
        assert silent == [o.disks.clients[2].disk_id]


async def test_a_chunk_is_rebuilt_on_a_disk_that_takes_it_and_its_row_names_that_disk(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        data = await stored(o, "k", random_bytes(20 * BLOCK_BYTES))
        ((name, row),) = rows(o).items()
        chunk = ListedChunk(Replicated(3), bytes.fromhex(name), row.size, row.holders)
        for number, client in enumerate(o.disks.clients):
            if client.disk_id in row.holders:
                o.disks.flip(number, chunk.chunk_id, number * BLOCK_BYTES)
                assert await client.report_corrupt_replica(chunk.chunk_id, deadline=trio.current_time() + 10) == "bad"
                o.disks.files[number].full = True
            else:
                spare = number
        disk_id = o.disks.clients[spare].disk_id
        assert await rebuild_chunk(o.meta, chunk, o.disks.clients, o.disks.config.timings) == disk_id
        assert disk_id in rows(o)[name].holders
        assert (
            await o.disks.clients[spare].report_corrupt_replica(chunk.chunk_id, deadline=trio.current_time() + 10)
            == "good"
        )
        assert await o.get("k") == data


async def test_the_steward_restores_a_chunk_of_which_all_replicas_are_corrupt(tmp_path: Path) -> None:
    async with running_operations(tmp_path) as o:
        chunk, data = await with_corrupt_blocks(o, 19, 0, 17)
        silent: list[bytes] = []
        assert await read_chunk(chunk, o.disks.clients, o.disks.config.timings, silent.append) == data
        assert await read_chunk(chunk, o.disks.clients[:1], o.disks.config.timings, silent.append) is None
        assert silent == []

        reconciler = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)
        await until(reconciler.repair_reported)
        for client in o.disks.clients:
            assert await client.report_corrupt_replica(chunk.chunk_id, deadline=trio.current_time() + 10) == "good"
        assert await o.get("k") == data
