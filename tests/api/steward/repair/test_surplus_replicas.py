"""A surplus replica is dropped only if the others are good at that moment."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from api.runtime.workers.worker import run_workers
from api.steward.down_disks import DownDiskRecorder
from api.steward.repair import reconciler
from api.steward.repair.reconciler import Reconciler
from api.steward.repair.replicas import ReplicaManager
from chunkd.protocol.client import ChunkClient
from cluster.errors import Unavailable
from cluster.placement import rank_disks
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.commands.disks import ChangeDisk, RecordDiskDown, RegisterDisk
from metaraft.protocol.commands.steward import ReportRepair
from metaraft.protocol.model import Disk, Replicated
from tests.api.local_operations import LocalOperations
from tests.api.steward.local_steward import Steward, assert_whole, replicas, rows, steward, stored
from tests.polling import until


def repair(o: LocalOperations) -> Reconciler:
    return Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)


@asynccontextmanager
async def crowded(root: Path) -> AsyncGenerator[tuple[LocalOperations, Steward, bytes, list[int], bytes]]:
    """A chunk of three replicas on four disks, their numbers (the last one is surplus), and the object."""
    async with steward(root, nodes=4) as (o, s):
        data = await stored(o, "k")
        ((name, row),) = rows(o).items()
        chunk_id = bytes.fromhex(name)
        space = await o.disks.nodes.space.read(since=trio.current_time())
        numbers = {client.disk_id: number for number, client in enumerate(o.disks.clients)}
        order = [numbers[disk.disk_id] for disk in rank_disks(chunk_id, space.disks)]
        new = o.disks.clients[order[3]]
        deadline = trio.current_time() + 30
        await new.copy_from(chunk_id, o.disks.clients[order[0]], space.revision, deadline=deadline)
        late = StoredChunk(chunk_id, row.size, (Ack(new.disk_id, space.revision),))
        await o.meta.commit(AddHolders(Replicated(3), (late,)), deadline=deadline)
        assert replicas(o) == {name: 4}
        yield o, s, chunk_id, order, data


def holders(o: LocalOperations, chunk_id: bytes) -> set[int]:
    """The numbers of the disks that the row names."""
    return {n for n, client in enumerate(o.disks.clients) if client.disk_id in rows(o)[chunk_id.hex()].holders}


async def test_a_surplus_replica_is_dropped(tmp_path: Path) -> None:
    async with crowded(tmp_path) as (o, s, chunk_id, order, _):
        assert await repair(o).repair_all(s.epoch)
        assert holders(o, chunk_id) == {*order[:3]}


@pytest.mark.exhaustive
async def test_a_surplus_replica_stays_while_the_others_are_corrupt(tmp_path: Path) -> None:
    async with crowded(tmp_path) as (o, s, chunk_id, order, data):
        for number in order[:3]:
            o.disks.flip(number, chunk_id, 100)
        for _ in range(4):  # each finds a corrupt one, and makes a new one from the surplus one
            await repair(o).repair_all(s.epoch)
            assert order[3] in holders(o, chunk_id) or await is_good(o, order, chunk_id)
        await assert_whole(o, "k", data)


async def is_good(o: LocalOperations, order: list[int], chunk_id: bytes) -> bool:
    """Whether one of the first replicas is good."""
    deadline = trio.current_time() + 30
    return "good" in [
        await o.disks.clients[number].report_corrupt_replica(chunk_id, deadline=deadline) for number in order[:3]
    ]


async def test_a_surplus_replica_stays_if_another_one_vanishes_during_the_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make = ReplicaManager._create_files
    async with crowded(tmp_path) as (o, s, chunk_id, order, _):

        async def make_slowly(self: ReplicaManager, *arguments: object) -> object:
            done = await make(self, *arguments)
            o.disks.chunk_file(order[0], chunk_id).unlink(missing_ok=True)
            return done

        monkeypatch.setattr(ReplicaManager, "_create_files", make_slowly)
        await repair(o).repair_all(s.epoch)
        assert order[3] in holders(o, chunk_id)


async def test_a_draining_disk_that_has_lost_its_replica_is_dropped(tmp_path: Path) -> None:
    async with crowded(tmp_path) as (o, s, chunk_id, order, _):
        client = o.disks.clients[order[0]]
        o.disks.flip(order[0], chunk_id, 100)
        assert await client.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 30) == "bad"
        await o.meta.commit(ChangeDisk(client.disk_id, state="draining"), deadline=trio.current_time() + 30)
        assert await repair(o).repair_all(s.epoch)
        assert holders(o, chunk_id) == {*order[1:]}


async def test_another_source_is_used_if_one_is_busy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "k")
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        busy, _, target = sorted(range(3), key=lambda number: o.disks.clients[number].disk_id)
        o.disks.chunk_file(target, chunk_id).unlink()
        copy_from = ChunkClient.copy_from

        async def copy(self: ChunkClient, chunk: bytes, source: ChunkClient, seen: int, *, deadline: float) -> None:
            if source.disk_id == o.disks.clients[busy].disk_id:
                raise Unavailable("Overloaded", "64 transfers are running")
            await copy_from(self, chunk, source, seen, deadline=deadline)

        monkeypatch.setattr(ChunkClient, "copy_from", copy)
        assert await repair(o).repair_all(s.epoch)
        assert replicas(o) == {chunk_id.hex(): 3}


async def test_a_disk_without_a_daemon_is_noted_as_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.steward.down_disks.DOWN_S", 0.0)
    async with steward(tmp_path) as (o, s):
        nobodys = Disk(b"nobody has it...", "gone", "z", 1)
        await o.meta.commit(RegisterDisk(nobodys), deadline=trio.current_time() + 30)
        await o.disks.nodes.space.read(since=trio.current_time())
        down = DownDiskRecorder(o.meta, o.disks.nodes, o.disks.config.timings)
        await down.record_disk_state_changes(s.epoch)
        assert [command.disk_id for command in o.meta.commits if isinstance(command, RecordDiskDown)] == [
            nobodys.disk_id
        ]
        space = await o.disks.nodes.space.read(since=trio.current_time())
        assert [disk.node for disk in space.disks if disk.down_since_ms is not None] == ["gone"]


async def test_chunks_are_counted_again_while_a_disk_is_draining(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An upload that began before the drain may store chunks there after it."""
    monkeypatch.setattr(reconciler, "DRAINING_CHECK_INTERVAL_S", 0.0)
    monkeypatch.setattr(reconciler, "POLL_S", 0.01)
    async with steward(tmp_path, nodes=4) as (o, s):
        await o.meta.commit(ChangeDisk(o.disks.clients[0].disk_id, state="draining"), deadline=trio.current_time() + 30)

        def counts() -> int:
            return sum(
                isinstance(command, ReportRepair) and command.progress.step == "done" for command in o.meta.commits
            )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_workers, repair(o).workers(s.epoch), o.disks.config.timings)
            await until(lambda: counts() >= 3)
            nursery.cancel_scope.cancel()
