"""Counts in a large cluster: their period, their continuation, and the count of a daemon that has restarted."""

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from api.runtime.workers.scan_period import routine_scan_pause_s
from api.runtime.workers.worker import run_workers
from api.steward.repair import reconciler, scan_triggers, scanner, shared_scans, started_disks
from api.steward.repair.reconciler import Reconciler
from chunkd.protocol.client import ChunkClient
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.protocol.commands.steward import ReportRepair, ReportSlices
from metaraft.protocol.model import RepairProgress
from metaraft.protocol.queries.chunks import GetSpace, ListChunks
from metaraft.protocol.slices import Share
from tests.api.steward.local_steward import replicas, rows, steward, stop_daemon, stored
from tests.polling import until

HOUR_S = 3600


@pytest.mark.parametrize(
    ("chunks", "count_s", "pause_s"),
    [(1000, 1, 4 * HOUR_S), (1000, HOUR_S, 4 * HOUR_S), (10**8, 6 * HOUR_S, 114 * HOUR_S), (10**8, 0, 4 * HOUR_S)],
)
def test_routine_counts_take_a_twentieth_of_the_time_at_most(chunks, count_s, pause_s):
    last = RepairProgress(b"", "done", 0, 0, chunks=chunks, count_ms=1000 * count_s)
    assert routine_scan_pause_s(last, Timings()) == pause_s


def progress_of(o):
    return o.meta.state.ask(GetSpace()).space.repair


@asynccontextmanager
async def large(tmp_path, monkeypatch):
    """A cluster that counts as large, and a function that runs its steward."""
    for module, name, value in (
        *((scanner, "PAGE_MAX", 1), (scanner, "SAMPLED_MAX", 1), (shared_scans, "SAVE_INTERVAL_S", 0.0)),
        *((reconciler, "SETTLE_S", 0.0), (scan_triggers, "SLEEP_PER_STEP", 0.0)),
    ):
        monkeypatch.setattr(module, name, value)
    async with steward(tmp_path) as (o, s), trio.open_nursery() as nursery:
        for key in "abc":
            await stored(o, key)

        async def run():
            repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings, is_shared=True)
            await run_workers([*repair.workers(s.epoch), repair.share_worker(Share(0))], o.disks.config.timings)

        yield o, nursery, run
        nursery.cancel_scope.cancel()


@pytest.mark.exhaustive
async def test_after_a_restart_only_that_disk_is_counted_unless_it_lacks_a_file(tmp_path, monkeypatch):
    asked, have = set(), ChunkClient.has_chunks
    monkeypatch.setattr(
        ChunkClient, "has_chunks", lambda node, *ids, **at: asked.add(node.name) or have(node, *ids, **at)
    )
    async with large(tmp_path, monkeypatch) as (o, nursery, run):
        nursery.start_soon(run)
        before = await until(lambda: progress_of(o), lambda found: found and found.step == "done")
        assert before.count_ms > 0
        await until(lambda: all(one.status and not one.status.is_unscanned for one in o.disks.nodes.status()))
        await stop_daemon(o, 1)
        asked.clear()
        o.meta.commits.clear()
        o.meta.state.now_ms += 1000
        await o.disks.start(1)
        await until(lambda: any(isinstance(one, ReportRepair) and not one.progress.scan for one in o.meta.commits))
        assert (asked, progress_of(o)) == ({"n2"}, before)

        o.disks.chunk_file(1, bytes.fromhex(max(rows(o)))).unlink()
        await stop_daemon(o, 1)
        await o.disks.start(1)
        await until(lambda: progress_of(o).made == 1 and progress_of(o).step == "done")
        assert {*replicas(o).values()} == {3}


@pytest.mark.exhaustive
async def test_a_count_continues_after_a_restart_and_a_long_one_puts_off_the_next(tmp_path, monkeypatch):
    async with large(tmp_path, monkeypatch) as (o, nursery, run):

        async def end(command):
            if isinstance(command, ReportSlices) and command.slices[-1].number >= 32:
                first.cancel()

        o.meta.after = end
        with trio.CancelScope() as first:
            await run()
        o.meta.after = None
        o.meta.queries.clear()
        nursery.start_soon(run)
        await until(lambda: progress_of(o).step == "done" and progress_of(o).count_ms)
        slices = [one.slice_number for one in o.meta.queries if isinstance(one, ListChunks)]
        assert next(one for one in slices if one is not None) >= 32
        assert {one.progress.chunks for one in o.meta.commits if isinstance(one, ReportRepair)} <= {0, 3}

        o.meta.state.do(ReportRepair(replace(progress_of(o), chunks=10**8, count_ms=1000 * HOUR_S)))
        began_ms = progress_of(o).started_ms
        o.meta.state.now_ms += 18 * 1000 * HOUR_S
        await trio.sleep(3 * reconciler.POLL_S)
        assert progress_of(o).started_ms == began_ms
        o.meta.state.now_ms += 1000 * HOUR_S
        await until(lambda: progress_of(o).started_ms > began_ms)


@pytest.mark.slow
async def test_one_under_replicated_chunk_costs_no_additional_pass(tmp_path, monkeypatch):
    restore = Reconciler._restore_chunks_found_by_scan

    async def restore_late(*given):  # so that the scan of the started disk reports the file too
        await until(lambda: reports)
        await restore(*given)

    reports, record = [], Reconciler._record_lacking_chunks
    monkeypatch.setattr(Reconciler, "_record_lacking_chunks", lambda *given: reports.append(given) or record(*given))
    monkeypatch.setattr(Reconciler, "_restore_chunks_found_by_scan", restore_late)
    monkeypatch.setattr(started_disks, "RETRY_S", 0.1)
    async with large(tmp_path, monkeypatch) as (o, nursery, run):
        o.disks.chunk_file(1, bytes.fromhex(max(rows(o)))).unlink()
        nursery.start_soon(run)
        done = await until(lambda: progress_of(o), lambda found: found and found.step == "done")
        scans = {one.progress.scan for one in o.meta.commits if isinstance(one, ReportRepair)} - {None}
        assert [one.step for one in scans] == ["counting"]
        assert (done.made, done.left, {*replicas(o).values()}) == (1, 0, {3})
        assert o.meta.state.ask(GetSpace()).space.under_replicated is None


@pytest.mark.slow
async def test_an_under_replicated_chunk_is_not_taken_for_whole_when_its_daemon_stops_answering(tmp_path, monkeypatch):
    have, restore = ChunkClient.has_chunks, Reconciler._restore_chunks_found_by_scan

    async def refuse(node, *ids, **at):
        if node.name == "n2":
            raise Unavailable("Overloaded", "not now")
        return await have(node, *ids, **at)

    def restore_unanswered(*given):
        monkeypatch.setattr(ChunkClient, "has_chunks", refuse)
        return restore(*given)

    monkeypatch.setattr(Reconciler, "_restore_chunks_found_by_scan", restore_unanswered)
    async with large(tmp_path, monkeypatch) as (o, nursery, run):
        o.disks.chunk_file(1, bytes.fromhex(max(rows(o)))).unlink()
        nursery.start_soon(run)
        found = await until(lambda: progress_of(o), lambda found: found and (found.unanswered or found.step == "done"))
        assert (found.step, found.unanswered) == ("counting", ("n2",))


@pytest.mark.slow
async def test_disks_that_have_lost_a_chunk_count_as_scanned_once_the_loss_is_recorded(tmp_path, monkeypatch):
    monkeypatch.setattr(started_disks, "RETRY_S", 0.1)
    async with large(tmp_path, monkeypatch) as (o, nursery, run):
        for disk in range(3):
            o.disks.chunk_file(disk, bytes.fromhex(max(rows(o)))).unlink()
        nursery.start_soon(run)
        await until(lambda: all(one.status and not one.status.is_unscanned for one in o.disks.nodes.status()))
        assert o.meta.state.ask(GetSpace()).space.under_replicated.lost == 1
