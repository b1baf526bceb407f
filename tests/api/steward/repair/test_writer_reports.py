"""Chunks that a writer stores on too few disks are restored without waiting for the periodic count."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from api.core.data import late_acks
from api.runtime.workers.worker import run_workers
from api.steward.repair import reconciler
from api.steward.repair.progress import RepairProgressTracker
from api.steward.repair.reconciler import Reconciler
from chunkd.store import under_replicated
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.lost_reports import UNDER_REPLICATED_FLAG_NAME, flag_disks_under_replicated
from metaraft.protocol.commands.steward import RecordUnderReplicated
from tests.api.chunk_daemons import replace_put
from tests.api.local_operations import LocalOperations
from tests.api.steward.local_steward import DATA_BYTES, replicas, rows, settled, steward, stop_daemon
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes


@asynccontextmanager
async def repairing(
    root: Path, monkeypatch: pytest.MonkeyPatch, **shape: Any
) -> AsyncGenerator[tuple[LocalOperations, list[int]]]:
    """A store whose steward has done its first count, and the results of additional counts."""
    for name, value in {"SETTLE_S": 0.0, "POLL_S": 0.02, "RETRY_PAUSE_S": 3600.0}.items():
        monkeypatch.setattr(reconciler, name, value)
    counts: list[int] = []

    async def note(command: object) -> None:
        if isinstance(command, RecordUnderReplicated):
            counts.append(command.chunks)

    async with steward(root, **shape) as (o, s), trio.open_nursery() as nursery:
        o.meta.after = note
        nursery.start_soon(
            run_workers,
            Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).workers(s.epoch),
            o.disks.config.timings,
        )
        await until(lambda: counts)
        counts.clear()
        yield o, counts
        nursery.cancel_scope.cancel()


async def refuse(*_: Any, **__: Any) -> None:
    await trio.lowlevel.checkpoint()
    raise Unavailable("Overloaded", "not now")


async def hang(*_: Any, **__: Any) -> None:
    await trio.sleep_forever()


async def test_a_replica_whose_put_failed_is_made_without_a_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with repairing(tmp_path, monkeypatch) as (o, counts):
        replace_put(monkeypatch, o.disks.clients[0], refuse)
        await o.put("k", random_bytes(DATA_BYTES))
        await settled(o)
        assert [*replicas(o).values()] == [3]
        await until(lambda: not any(node.status and node.status.short for node in o.disks.nodes.status()))
        assert not counts


async def test_a_dropped_straggler_is_made_even_if_the_first_copy_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with repairing(tmp_path, monkeypatch) as (o, counts):
        slow = o.disks.clients[0]
        copies = [slow.copy_from, refuse, refuse]

        async def copy(*arguments: Any, **options: Any) -> None:
            await copies.pop()(*arguments, **options)

        replace_put(monkeypatch, slow, hang)
        monkeypatch.setattr(slow, "copy_from", copy)
        await o.put("k", random_bytes(DATA_BYTES))
        o.disks.budget.on_shortage()
        await settled(o)
        assert not counts


async def test_a_commit_whose_outcome_is_unknown_is_reported_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with repairing(tmp_path, monkeypatch) as (o, _):

        async def lose_response(_command: object) -> None:
            if rows(o):
                raise OutcomeUnknown("DeadlineExceeded", "no response")

        replace_put(monkeypatch, o.disks.clients[0], hang)
        o.meta.after = lose_response
        with pytest.raises(TrilithError):
            await o.put("k", random_bytes(DATA_BYTES))
        o.meta.after = None
        await settled(o)
        assert [*replicas(o).values()] == [3]


async def test_a_commit_that_is_refused_is_not_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The status takes a report as a sign that replicas are missing."""
    async with steward(tmp_path) as (o, _):
        reported: list[bytes] = []

        async def delete_bucket_and_hang(*_: Any, **__: Any) -> None:
            await o.do.buckets.delete("bucket", o.call())
            deleted.set()
            await trio.sleep_forever()

        async def put_later(*arguments: Any, **options: Any) -> None:
            await deleted.wait()
            await put(*arguments, **options)

        deleted, put = trio.Event(), o.disks.clients[1].put
        monkeypatch.setattr(
            late_acks.UnderReplicationReporter, "add", lambda _self, chunk_id: reported.append(chunk_id)
        )
        replace_put(monkeypatch, o.disks.clients[0], delete_bucket_and_hang)
        replace_put(monkeypatch, o.disks.clients[1], put_later)
        with pytest.raises(Refused, match="bucket"):
            await o.put("k", random_bytes(DATA_BYTES))
        assert replicas(o).total() == 2
        assert not reported


@pytest.mark.parametrize(
    "limit", [(late_acks, "_QUEUE_MAX"), (under_replicated, "UNDER_REPLICATED_MAX")], ids=["writer", "daemon"]
)
async def test_all_chunks_are_counted_if_reports_overflow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: tuple[object, str]
) -> None:
    async with repairing(tmp_path, monkeypatch) as (o, counts):
        monkeypatch.setattr(*limit, 0)
        replace_put(monkeypatch, o.disks.clients[0], refuse)
        await o.put("k", random_bytes(DATA_BYTES))
        await settled(o)
        assert counts[0] == 1


async def test_chunks_without_a_disk_are_counted_and_restored_when_the_daemon_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with repairing(tmp_path, monkeypatch) as (o, counts):
        await stop_daemon(o, 0)
        await o.put("k", random_bytes(DATA_BYTES))
        await until(lambda: len(counts) >= 2)  # before and after a pass; the stop may cause additional counts
        assert set(counts) == {1}
        await o.disks.start(0)
        await settled(o)
        await until(lambda: not counts[-1])


async def test_a_replica_moves_to_the_zone_whose_put_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with repairing(tmp_path, monkeypatch, nodes=4, zones="aabc") as (o, _):
        replace_put(monkeypatch, o.disks.clients[3], refuse)
        await o.put("k", random_bytes(DATA_BYTES))
        others = {client.disk_id for client in o.disks.clients[2:]}
        await until(lambda: all(len(row.holders) == 3 and others < {*row.holders} for row in rows(o).values()))


async def test_a_report_is_kept_in_two_zones(tmp_path, monkeypatch):
    async with steward(tmp_path, nodes=4, zones="aabc") as (o, _):
        replace_put(monkeypatch, o.disks.clients[3], refuse)
        await o.put("k", random_bytes(DATA_BYTES))
        await until(lambda: len({one.zone for one in o.disks.nodes.status() if one.status and one.status.short}) == 2)


async def test_a_chunk_that_stays_short_is_known_at_once_and_outlasts_an_earlier_count(tmp_path, monkeypatch):
    scan, scanned, may_end = RepairProgressTracker.scan, trio.Event(), trio.Event()

    async def long_scan(*arguments):
        found = await scan(*arguments)
        scanned.set()
        await may_end.wait()
        return found

    async with repairing(tmp_path, monkeypatch) as (o, counts):
        monkeypatch.setattr(RepairProgressTracker, "scan", long_scan)
        await o.disks.clients[1].report_under_replicated([], dropped=True, deadline=trio.current_time() + TIMEOUT_S)
        await scanned.wait()
        await stop_daemon(o, 0)
        await o.put("k", random_bytes(DATA_BYTES))
        await until(lambda: counts)
        may_end.set()
        await until(lambda: len(counts) >= 3)
        assert set(counts) == {1}
        await o.disks.start(0)
        await until(lambda: not counts[-1])


@pytest.mark.slow
@pytest.mark.parametrize("gets_report", [False, True])
async def test_a_running_daemon_finds_the_flag_of_a_writer_that_has_stopped(tmp_path, monkeypatch, gets_report):
    async with repairing(tmp_path, monkeypatch) as (o, counts):
        await flag_disks_under_replicated(config := o.disks.config, TIMEOUT_S)
        for client in o.disks.clients * gets_report:
            await client.report_under_replicated([bytes(32)], dropped=False, deadline=trio.current_time() + TIMEOUT_S)
        await until(lambda: counts)
        await until(
            lambda: (
                not any((config.path(node.directory) / UNDER_REPLICATED_FLAG_NAME).exists() for node in config.chunkd)
            )
        )
