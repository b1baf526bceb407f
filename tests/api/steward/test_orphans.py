"""Orphans: what an interrupted write left is deleted, and nothing that is referenced or being written."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest
import trio

from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import run_workers
from api.steward import orphans
from api.steward.orphans import OrphanSweep
from api.steward.repair import reconciler
from api.steward.repair.reconciler import Reconciler
from chunkd.protocol.client import ChunkClient
from cluster.errors import Unavailable
from cluster.identity import NodeIdentity
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.objects import PutObject
from tests.api.local_operations import LocalOperations
from tests.api.refusals import refusal
from tests.api.steward.local_steward import (
    DATA_BYTES,
    Steward,
    assert_whole,
    delete,
    introduced,
    once,
    replicas,
    rows,
    settled,
    steward,
    stop_daemon,
    stored,
)
from tests.polling import until
from tests.replicas import replicas_on
from tests.seeded import random_bytes


def orphan_sweep(o: LocalOperations) -> OrphanSweep:
    return OrphanSweep(o.meta, o.disks.nodes, o.disks.config.timings)


async def sweep(o: LocalOperations) -> int:
    """Sweep all disks."""
    return sum([await orphan_sweep(o).delete_orphans_on_disk(node) for node in o.disks.nodes.up()])


async def interrupted_write(o: LocalOperations, key: str) -> bytes:
    """A write that stores its chunk on all disks and ends before its commit."""
    before = replicas(o)

    async def fail(command: Command | Query) -> None:
        if isinstance(command, PutObject):
            await until(lambda: sorted((replicas(o) - before).values()) == [3])
            raise Unavailable("NoQuorum", "no leader answered")

    data = random_bytes(DATA_BYTES)
    o.meta.before = fail
    await refusal("NoQuorum", o.put(key, data))
    o.meta.before = None
    return data


async def test_orphans_of_an_interrupted_write_are_deleted_after_the_horizon(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "kept")
        await interrupted_write(o, "lost")
        assert await sweep(o) == 0
        await s.round()
        assert await sweep(o) == 0
        await s.rounds(2)
        assert await sweep(o) == 3
        assert sorted(replicas(o).values()) == [3]
        await assert_whole(o, "kept", data)
        assert await sweep(o) == 0


async def test_a_commit_after_its_chunks_were_swept_is_refused_with_put_again(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = random_bytes(DATA_BYTES)

        async def collect() -> None:
            await s.rounds(2)
            assert await sweep(o) >= 2

        o.meta.before = once(PutObject, collect)
        await refusal("PutAgain", o.put("late", data))
        await refusal("NoSuchKey", o.find("late"))
        await o.put("late", data)
        await assert_whole(o, "late", data)


async def test_an_orphan_that_is_referenced_just_before_its_deletion_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with steward(tmp_path) as (o, s):
        data = await interrupted_write(o, "lost")
        await s.rounds(2)
        client = o.disks.clients[0]
        delete_chunks = client.delete

        async def write_first(ids: Sequence[bytes], horizon: int, *, deadline: float) -> list[bool]:
            await o.disks.nodes.space.read(since=trio.current_time())
            await o.put("again", data)
            await settled(o)
            return await delete_chunks(ids, horizon, deadline=deadline)

        monkeypatch.setattr(client, "delete", write_first)
        assert await orphan_sweep(o).delete_orphans_on_disk(client) == 0
        await assert_whole(o, "again", data)
        assert sorted(replicas(o).values()) == [3]


async def stored_without_a_previous_holder(o: LocalOperations, s: Steward) -> tuple[bytes, int]:
    """Store a chunk again after it was deleted, while a disk that still has the old replica is down."""
    data = await stored(o, "a")
    (row,) = rows(o).values()
    number = next(n for n, client in enumerate(o.disks.clients) if client.disk_id in row.holders)
    await delete(o, "a")
    await s.round()
    await stop_daemon(o, number)
    await s.rounds(2)
    await o.disks.nodes.space.read(since=trio.current_time())
    await o.put("a", data)
    await settled(o, disks=min(3, len(o.disks.clients) - 1))
    await o.disks.start(number)
    await introduced(o)
    await s.rounds(2)
    return data, number


async def test_the_old_replica_of_a_disk_that_is_no_longer_a_holder_is_deleted(tmp_path: Path) -> None:
    async with steward(tmp_path, nodes=4) as (o, s):
        data, _ = await stored_without_a_previous_holder(o, s)
        assert sorted(replicas(o).values()) == [4]
        assert await sweep(o) == 1
        await assert_whole(o, "a", data)
        assert sorted(replicas(o).values()) == [3]


async def test_an_orphan_is_kept_and_used_while_its_chunk_has_too_few_replicas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "SETTLE_S", 0.0)
    async with steward(tmp_path) as (o, s):
        data, number = await stored_without_a_previous_holder(o, s)
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        for other in {0, 1, 2} - {number}:  # as after the restore of a backup: other disks have the data
            o.disks.chunk_file(other, chunk_id).unlink()
        assert await sweep(o) == 0
        assert await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        assert sorted(replicas(o).values()) == [3]
        await assert_whole(o, "a", data)


async def test_a_disk_is_swept_in_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orphans, "PAGE_CHUNKS", 2)
    async with steward(tmp_path) as (o, s):
        kept = {key: await stored(o, key) for key in ("a", "b", "c")}
        for key in ("d", "e", "f", "g"):
            await interrupted_write(o, key)
        await s.rounds(2)
        assert await sweep(o) == 4 * 3
        assert replicas(o).total() == 3 * 3
        for key, data in kept.items():
            await assert_whole(o, key, data)


async def test_a_sweep_for_another_disk_is_refused(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "a")
        await s.rounds(2)
        node = msgspec.structs.replace(o.disks.config.chunkd[0], disk_id="ee" * 16)
        async with trio.open_nursery() as nursery:
            client = ChunkClient(node, o.disks.config, NodeIdentity(o.disks.config.cluster_id, "steward"))
            await nursery.start(client.run)
            with trio.fail_after(60):
                await client.wait_connected()
            await refusal("WrongDisk", orphan_sweep(o).delete_orphans_on_disk(client))
            nursery.cancel_scope.cancel()
        await assert_whole(o, "a", data)
        assert replicas(o) != Counter()


async def test_a_failing_daemon_is_left_for_the_next_sweep(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orphans, "SWEEP_INTERVAL_HORIZONS", 1)
    async with steward(tmp_path) as (o, s):
        await interrupted_write(o, "lost")
        await s.rounds(2)
        short = msgspec.structs.replace(o.disks.config.timings, horizon_s=0.1)
        failed, workers = trio.Event(), WorkerStates()
        client = o.disks.clients[0]

        async def fail(*_: object, **__: object) -> None:
            failed.set()
            raise Unavailable("DiskFailed", "the disk is broken")

        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patched:
                patched.setattr(client, "list", fail)
                nursery.start_soon(run_workers, [OrphanSweep(o.meta, o.disks.nodes, short).worker()], short, workers)
                with trio.fail_after(60):
                    await failed.wait()
                    await until(lambda: sorted(replicas(o).values()) == [1])
                    (state,) = workers.states
                    await until(lambda: state.failures > 1)
                    assert state.error == f"DiskFailed: {client.name}: the disk is broken"
            await until(lambda: replicas(o) == Counter() and state.condition == "ok")
            nursery.cancel_scope.cancel()


async def test_a_nearly_full_disk_is_swept_without_waiting_for_the_others(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await interrupted_write(o, "lost")
        await s.rounds(2)
        o.disks.files[1].full = True
        soon = msgspec.structs.replace(o.disks.config.timings, horizon_full_s=0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_workers, [OrphanSweep(o.meta, o.disks.nodes, soon).worker()], soon)
            await until(lambda: sorted(replicas(o).values()) == [2])
            nursery.cancel_scope.cancel()
        assert not replicas_on(o.disks.config.path(o.disks.config.chunkd[1].directory))
