"""Missing and corrupt replicas are restored, and under-replicated chunks are counted until there are none."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from api.runtime.workers.worker import run_workers
from api.steward.orphans import OrphanSweep
from api.steward.repair import progress, reconciler, scanner
from api.steward.repair import repair as repair_module
from api.steward.repair.reconciler import Reconciler
from api.steward.repair.repair import CopyTask
from api.steward.repair.replica_plan import DiskSet
from chunkd.protocol.client import ChunkClient
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.commands.disks import ReplaceDisk
from metaraft.protocol.commands.steward import RecordUnderReplicated, ReportRepair, ReportSlices
from metaraft.protocol.model import STEWARD_LEASE_MS, Disk, Replicated, UnderReplicated
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.slices import Share
from tests.api.local_operations import LocalOperations
from tests.api.refusals import refusal
from tests.api.steward.local_steward import (
    DATA_BYTES,
    acquire_lease,
    assert_whole,
    delete,
    once,
    replicas,
    rows,
    settled,
    steward,
    stored,
)
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes

NEW = Disk(b"an empty disk...", "n1", "z", 1)


def reconciler_of(o: LocalOperations) -> Reconciler:
    return Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)


@asynccontextmanager
async def replaced(root: Path) -> AsyncGenerator[tuple[LocalOperations, Reconciler, int]]:
    """A store with a chunk whose first disk was replaced, its counter, and the epoch of the lease."""
    async with steward(root) as (o, s):
        await stored(o, "k")
        await o.meta.commit(ReplaceDisk(o.disks.clients[0].disk_id, NEW, ()), deadline=trio.current_time() + 5)
        yield o, reconciler_of(o), s.epoch


async def counted(o: LocalOperations) -> UnderReplicated | None:
    """The count that the metadata has."""
    return (await o.disks.nodes.space.read(since=trio.current_time())).under_replicated


async def test_under_replicated_chunks_are_counted_until_there_are_none(tmp_path: Path) -> None:
    async with replaced(tmp_path) as (o, count, epoch):
        await refusal("StaleSteward", count.scan_replicas(epoch + 1))
        before = await counted(o)
        assert before is not None
        assert before.chunks is None
        await count.scan_replicas(epoch)
        assert await counted(o) == UnderReplicated(before.since, 1, 0)
        chunk_id = bytes.fromhex(next(iter(rows(o))))
        late = StoredChunk(chunk_id, rows(o)[chunk_id.hex()].size, (Ack(NEW.disk_id, before.since),))
        await o.meta.commit(AddHolders(Replicated(3), (late,)), deadline=trio.current_time() + 5)
        await count.scan_replicas(epoch)
        assert await counted(o) is None


async def test_a_late_acknowledgement_is_found_by_the_second_check(tmp_path: Path) -> None:
    async with replaced(tmp_path) as (o, count, epoch):
        reported: list[int] = []

        async def add_holder(command: object) -> None:
            """Between the two checks."""
            if isinstance(command, RecordUnderReplicated):
                reported.append(command.chunks)
                if len(reported) == 1:
                    chunk_id = bytes.fromhex(next(iter(rows(o))))
                    late = StoredChunk(chunk_id, 20_000, (Ack(NEW.disk_id, o.meta.state.machine.revision()),))
                    o.meta.state.do(AddHolders(Replicated(3), (late,)))

        o.meta.after = add_holder
        await count.scan_replicas(epoch)
        assert reported == [1, 0]
        assert await counted(o) is None


async def test_a_replica_that_is_not_on_its_disk_does_not_count(tmp_path: Path) -> None:
    async with replaced(tmp_path) as (o, count, epoch):
        chunk_id = bytes.fromhex(next(iter(rows(o))))
        for number in (1, 2):
            o.disks.chunk_file(number, chunk_id).unlink()
            await count.scan_replicas(epoch)
            found = await counted(o)
            assert found is not None
            assert (found.chunks, found.lost) == (1, number - 1)


async def test_a_deleted_replica_is_made_again(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "k")
        old = o.disks.clients[0].disk_id
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        o.disks.chunk_file(0, chunk_id).unlink()
        assert await reconciler_of(o).repair_all(s.epoch)
        assert replicas(o) == {chunk_id.hex(): 3}
        assert old in rows(o)[chunk_id.hex()].holders
        assert await counted(o) is None
        await assert_whole(o, "k", data)


@pytest.mark.parametrize("known_by_name", [True, False])
async def test_under_replicated_chunks_are_searched_for_again_only_if_they_are_too_many_to_remember(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, known_by_name: bool
) -> None:
    monkeypatch.setattr(scanner, "PAGE_MAX", 3)
    monkeypatch.setattr(scanner, "REMEMBERED_IDS_MAX", 2 if known_by_name else 1)
    async with steward(tmp_path) as (o, s):
        for key in "abcdefg":
            await stored(o, key)
        for chunk_id in [*rows(o)][-2:]:
            o.disks.chunk_file(0, bytes.fromhex(chunk_id)).unlink()
        pages = 0
        read = o.meta.read

        async def count(query: Query[Any], **options: Any) -> Any:
            nonlocal pages
            pages += isinstance(query, ListChunks) and not query.lacking
            return await read(query, **options)

        monkeypatch.setattr(o.meta, "read", count)
        await reconciler_of(o).repair_all(s.epoch)
        assert {*replicas(o).values()} == {3}
        assert pages == 3 * (3 if known_by_name else 4)  # counting, restoring, moving, and counting again


@pytest.mark.parametrize("fault", ["corrupt", "missing"])
async def test_a_replica_that_a_reader_reports_is_repaired_on_its_disk(tmp_path: Path, fault: str) -> None:
    async with steward(tmp_path) as (o, _):
        data = await stored(o, "k")
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        if fault == "corrupt":
            o.disks.flip(1, chunk_id, 100)
        else:
            o.disks.chunk_file(1, chunk_id).unlink()
        node = o.disks.clients[1]
        assert await node.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 5) != "good"
        repair = reconciler_of(o)
        await until(lambda: (found := o.disks.nodes.status()[1].status) and (found.bad or found.missing))
        assert await repair.repair_reported() == 1
        status = await node.status(deadline=trio.current_time() + 5)
        assert (status.bad, status.missing) == ((), ())
        assert await node.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 5) == "good"
        assert o.disks.chunk_file(1, chunk_id).read_bytes() == o.disks.chunk_file(0, chunk_id).read_bytes()
        await assert_whole(o, "k", data)


async def test_a_corrupt_source_is_passed_over_and_repaired_next(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "k")
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        numbers = {client.disk_id: number for number, client in enumerate(o.disks.clients[:2])}
        task = CopyTask(ListedChunk(Replicated(3), chunk_id, DATA_BYTES, ()), frozenset(numbers), (), 1)
        first, second, third = *(numbers[disk_id] for disk_id in task.ordered_sources()), 2
        kept = o.disks.chunk_file(first, chunk_id).read_bytes()
        o.disks.flip(first, chunk_id, 100)
        o.disks.chunk_file(third, chunk_id).unlink()
        repair = reconciler_of(o)
        for _ in range(2):  # the corrupt replica is found by the first copy
            await repair.repair_all(s.epoch)
        assert [o.disks.chunk_file(number, chunk_id).read_bytes() for number in (first, second, third)] == 3 * [kept]
        assert await counted(o) is None
        await assert_whole(o, "k", data)


async def test_the_steward_repairs_all_chunks_after_a_disk_was_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("SETTLE_S", "POLL_S"):
        monkeypatch.setattr(reconciler, name, 0.01)
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "k")
        old = o.disks.clients[0].disk_id
        await o.disks.stop(0)
        new = b"an empty disk..."
        o.disks.replace_disk(0, new)
        await o.disks.start(0)
        repaired = trio.Event()

        async def notice(command: object) -> None:
            if isinstance(command, RecordUnderReplicated) and not command.chunks:
                repaired.set()

        o.meta.after = notice
        async with trio.open_nursery() as nursery:
            repair = reconciler_of(o)
            nursery.start_soon(run_workers, repair.workers(s.epoch), o.disks.config.timings)
            await o.meta.commit(ReplaceDisk(old, Disk(new, "n1", "z", 1), ()), deadline=trio.current_time() + 5)
            with trio.fail_after(60):
                await repaired.wait()
            nursery.cancel_scope.cancel()
        assert await counted(o) is None
        (row,) = rows(o).values()
        assert new in row.holders
        assert sorted(replicas(o).values()) == [3]
        await assert_whole(o, "k", data)


async def test_a_full_disk_is_tried_once_in_each_step_and_the_rest_stays_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repair_module, "CALLS_PER_DISK", 2)
    async with steward(tmp_path) as (o, s):
        for key in "abcde":
            await stored(o, key)
        for chunk_id in rows(o):
            o.disks.chunk_file(0, bytes.fromhex(chunk_id)).unlink()
        o.disks.files[0].full = True
        repair = reconciler_of(o)
        with capture_logs() as logs:
            assert not await repair.repair_all(s.epoch)
        refused = [entry for entry in logs if entry["event"] == "replica_not_made"]
        assert {entry["code"] for entry in refused} <= {"DiskFull"}  # none once the disk has reported its state
        assert len(refused) <= 2 * 2  # when restoring, and when moving
        found = await counted(o)
        assert found is not None
        assert found.chunks == 5
        await until(lambda: (status := o.disks.nodes.status()[0].status) and status.state == "full")
        o.disks.files[0].full = False
        await until(lambda: (status := o.disks.nodes.status()[0].status) and status.state == "ok")
        assert await repair.repair_all(s.epoch)
        assert set(replicas(o).values()) == {3}


async def test_a_corrupt_orphan_in_quarantine_is_deleted(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "k")
        (chunk_id,) = (bytes.fromhex(name) for name in rows(o))
        o.disks.flip(0, chunk_id, 100)
        node = o.disks.clients[0]
        assert await node.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 5) == "bad"
        await delete(o, "k")
        await until(lambda: any(state.status and state.status.bad for state in o.disks.nodes.status()))
        await s.rounds(4)
        await OrphanSweep(o.meta, o.disks.nodes, o.disks.config.timings).delete_orphans_on_disk(node)
        assert (await node.status(deadline=trio.current_time() + 5)).bad == ()


async def test_what_a_successful_pass_has_left_is_done_without_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("SETTLE_S", "POLL_S"):
        monkeypatch.setattr(reconciler, name, 0.01)
    monkeypatch.setattr(reconciler, "RETRY_PAUSE_S", 3600.0)
    copy_many = ChunkClient.copy_many
    held: list[bytes] = []

    async def copy(client, chunk_ids, *arguments, **options):
        down = Unavailable("NotConnected", "a link is down")
        return [
            down if one in held else (await copy_many(client, [one], *arguments, **options))[0] for one in chunk_ids
        ]

    async def notice(command: object) -> None:
        if isinstance(command, RecordUnderReplicated) and command.chunks == 2:
            held.clear()  # the first pass is over, and has left two

    monkeypatch.setattr(ChunkClient, "copy_many", copy)
    async with steward(tmp_path) as (o, s), trio.open_nursery() as nursery:
        for key in "abcd":
            await stored(o, key)
        chunk_ids = [bytes.fromhex(chunk_id) for chunk_id in rows(o)]
        held += chunk_ids[2:]
        for chunk_id in chunk_ids:
            o.disks.chunk_file(0, chunk_id).unlink()
        o.meta.after = notice
        nursery.start_soon(run_workers, reconciler_of(o).workers(s.epoch), o.disks.config.timings)
        await until(lambda: {*replicas(o).values()} == {3})
        assert not held
        nursery.cancel_scope.cancel()


async def test_repairs_keep_their_rate(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, _):
        for key in "abcd":
            await stored(o, key)
        for chunk_id in rows(o):
            chunk = bytes.fromhex(chunk_id)
            o.disks.chunk_file(0, chunk).unlink()
            await o.disks.clients[0].report_corrupt_replica(chunk, deadline=trio.current_time() + 5)
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings, bytes_per_s=10 * DATA_BYTES)
        await until(lambda: (status := o.disks.nodes.status()[0].status) and len(status.missing) >= 4)
        began = trio.current_time()
        assert await repair.repair_reported() == 4
        assert trio.current_time() - began >= 0.3


async def test_a_loss_that_a_read_finds_is_counted_at_once(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s), trio.open_nursery() as nursery:
        await stored(o, "k")
        (chunk_id,) = map(bytes.fromhex, rows(o))
        repair = Reconciler(o.meta, o.disks.nodes, Timings())  # its next count is in four hours
        await repair.scan_replicas(s.epoch)
        assert await counted(o) is None
        for number, client in enumerate(o.disks.clients):
            o.disks.chunk_file(number, chunk_id).unlink()
            await client.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 30)
        lost = trio.Event()

        async def notice(command: object) -> None:
            if isinstance(command, RecordUnderReplicated) and command.lost == 1:
                lost.set()

        o.meta.after = notice
        nursery.start_soon(run_workers, repair.workers(s.epoch), o.disks.config.timings)
        with trio.fail_after(60):
            await lost.wait()
        nursery.cancel_scope.cancel()


async def test_a_pass_of_an_earlier_lease_does_not_end_the_next_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "SAVE_INTERVAL_S", 0.0)

    async def fail(command: object) -> None:
        if isinstance(command, ReportRepair) and command.progress.step == "restoring":
            raise Unavailable("NoQuorum", "the lease ends here")

    async with steward(tmp_path) as (o, s):
        await stored(o, "k")
        (chunk_id,) = map(bytes.fromhex, rows(o))
        o.disks.chunk_file(0, chunk_id).unlink()
        repair = reconciler_of(o)
        o.meta.before = fail
        with pytest.raises(Unavailable):
            await repair.repair_all(s.epoch)
        o.meta.before = None
        o.meta.state.now_ms += STEWARD_LEASE_MS
        repair.workers(await acquire_lease(o, "s"))
        await o.disks.clients[0].report_corrupt_replica(chunk_id, deadline=trio.current_time() + 30)
        await until(lambda: any(node.status and node.status.missing for node in o.disks.nodes.status()))
        assert await repair.repair_reported() == 1


async def test_the_repair_ends_at_once_when_a_check_finds_the_damage_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with replaced(tmp_path) as (o, count, epoch):
        tried = reconciler._RepairAttempt()

        async def step() -> str:
            await o.disks.nodes.space.read(since=trio.current_time())
            await count._repair_all_chunks_if_due(epoch, tried)
            return (await o.disks.nodes.space.read(since=trio.current_time())).repair.step

        monkeypatch.setattr(reconciler, "RETRY_PAUSE_S", 3600.0)
        assert [await step(), await step()] == ["counting"] * 2
        chunk_id, since = bytes.fromhex(next(iter(rows(o)))), (await counted(o)).since
        late = StoredChunk(chunk_id, rows(o)[chunk_id.hex()].size, (Ack(NEW.disk_id, since),))
        await o.meta.commit(AddHolders(Replicated(3), (late,)), deadline=trio.current_time() + 5)
        assert await step() == "counting"
        revision = (await o.disks.nodes.space.read(since=trio.current_time())).revision
        await o.meta.commit(RecordUnderReplicated(revision, 0, 0), deadline=trio.current_time() + 5)
        assert await step() == "done"


async def test_a_routine_count_places_only_its_sample_and_the_faulty_chunks(tmp_path, monkeypatch):
    monkeypatch.setattr(scanner, "SAMPLED_MAX", 1)
    placed, order = set(), DiskSet.placement_order
    monkeypatch.setattr(DiskSet, "placement_order", lambda *given: placed.add(given[1].chunk_id) or order(*given))
    async with steward(tmp_path) as (o, s):
        for key in "abcd":
            await stored(o, key)
        first, *_, last = sorted(map(bytes.fromhex, rows(o)))
        repair = reconciler_of(o)
        await repair.repair_all(s.epoch)
        assert len(placed) == 4  # the disks are new
        placed.clear()
        o.disks.chunk_file(0, last).unlink()
        await repair.repair_all(s.epoch)
        assert placed == {first, last}
        assert {*replicas(o).values()} == {3}


async def test_a_shared_count_that_a_later_count_has_overtaken_begins_again(tmp_path, monkeypatch):
    monkeypatch.setattr(scanner, "PAGE_MAX", 1)
    async with steward(tmp_path) as (o, s), trio.open_nursery() as nursery:
        for key in "ab":
            await stored(o, key)

        async def lose_and_check():
            o.disks.chunk_file(0, bytes.fromhex(min(rows(o)))).unlink()
            o.meta.state.do(RecordUnderReplicated(o.meta.state.machine.revision(), 1, 0))

        o.meta.before = once(ReportSlices, lose_and_check)
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings, is_shared=True)
        nursery.start_soon(run_workers, [repair.share_worker(Share(0))], o.disks.config.timings)
        await repair.repair_all(s.epoch)
        assert await counted(o) is not None
        await repair.repair_all(s.epoch)
        assert (await counted(o), {*replicas(o).values()}) == (None, {3})
        nursery.cancel_scope.cancel()


async def test_new_damage_to_a_chunk_that_was_just_repaired_needs_no_pause(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(reconciler, "RETRY_PAUSE_S", 3600.0)
    async with steward(tmp_path) as (o, _):
        await o.put("k", random_bytes(DATA_BYTES))
        await settled(o)
        [chunk_id] = (await o.find("k")).holders
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)
        for number in (0, 1, 1):
            o.disks.flip(number, chunk_id, 0)
            await o.disks.clients[number].report_corrupt_replica(chunk_id, deadline=trio.current_time() + TIMEOUT_S)
            assert await until(repair.repair_reported) == 1
            await until(lambda: not any(node.status.bad for node in o.disks.nodes.status()))
            assert await repair.repair_reported() == 0
