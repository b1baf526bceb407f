"""What is collected as garbage, over real daemons and the real state machine, and what must never be."""

import errno
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from msgspec.msgpack import encode

from api.core.data.nodes import NodeState
from api.core.operations.values import ObjectToCopy
from api.steward import garbage_collector, garbage_queues
from api.steward.garbage_round import GarbageRoundCounts
from api.steward.horizon import Horizon
from chunkd.store.pack_format import PACKED_BYTES_MAX
from cluster.errors import Refused, Unavailable
from metaraft.protocol.clock import TOLERANCE_MS, ClockReading
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.backups import BackupProgress, ReportBackup, StartBackup
from metaraft.protocol.commands.chunks import DropGarbage, MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.envelope import Batch
from metaraft.protocol.model import STEWARD_LEASE_MS
from tests.api.local_operations import LocalOperations
from tests.api.refusals import raises_code, refusal
from tests.api.steward.local_steward import (
    DATA_BYTES,
    HOUR_MS,
    Steward,
    acquire_lease,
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
from tests.replicas import OPEN_STORES
from tests.seeded import random_bytes


async def unreferenced(o: LocalOperations, s: Steward) -> bytes:
    """Store and delete an object, and let a round drop its reference. Returns its content."""
    data = await stored(o, "a")
    await delete(o, "a")
    await s.round()
    return data


# ---- what is deleted


async def test_an_unreferenced_chunk_is_deleted_from_every_disk_after_the_horizon(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "a")
        kept = await stored(o, "b")
        await delete(o, "a")
        assert await s.round() == GarbageRoundCounts(references=1)
        await o.put("unrelated", b"small")
        s.horizon.add_revision_sample(o.meta.state.now_ms, o.meta.state.machine.revision())
        o.meta.state.now_ms += HOUR_MS - 1
        assert await s.round() == GarbageRoundCounts()
        assert sorted(replicas(o).values()) == [3, 3]
        o.meta.state.now_ms += 1
        assert await s.round() == GarbageRoundCounts(deleted=3)
        assert sorted(replicas(o).values()) == [3]
        assert sorted(replicas(o, "trashed").values()) == [3]
        assert len(rows(o)) == 1
        await assert_whole(o, "b", kept)
        assert await s.rounds() == GarbageRoundCounts()


async def test_while_a_disk_is_nearly_full_a_deleted_object_is_collected_within_minutes(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "a")
        await delete(o, "a")
        s.horizon = Horizon(HOUR_MS, 180_000)
        s.collector = s.with_timings()
        minutes = 0
        while replicas(o):
            s.horizon.add_revision_sample(o.meta.state.now_ms, o.meta.state.machine.revision(), nearly_full=True)
            await s.round()
            o.meta.state.now_ms += 60_000
            minutes += 1
        assert minutes == 1 + 1 + 3  # references, the next sample, the horizon


@pytest.mark.parametrize("is_copy", [False, True])
async def test_a_chunk_of_two_objects_is_kept_until_both_are_deleted(tmp_path: Path, is_copy: bool) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "a")
        await (o.copy(ObjectToCopy("bucket", "a"), "b") if is_copy else stored(o, "b", data))
        await delete(o, "a")
        await s.rounds()
        await assert_whole(o, "b", data)
        await delete(o, "b")
        await s.rounds()
        assert replicas(o) == Counter()


async def test_replaced_objects_and_parts_and_an_emptied_bucket_leave_nothing(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await stored(o, "a")
        await stored(o, "a")
        upload = await o.begin("b")
        await o.part(upload, 1, random_bytes(DATA_BYTES))
        await o.complete(upload, await o.part(upload, 1, random_bytes(DATA_BYTES)))
        await settled(o)
        assert len(replicas(o)) == 4
        await s.rounds()
        assert len(replicas(o)) == 2
        await delete(o, "a", "b")
        await s.rounds()
        assert replicas(o) == Counter()
        assert rows(o) == {}


async def test_much_garbage_is_collected_in_small_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "REFERENCES_PER_COMMAND", 3)
    monkeypatch.setattr(garbage_collector, "MARKED_PER_COMMAND", 3)
    monkeypatch.setattr(garbage_queues, "DELETED_PER_CALL", 2)
    async with steward(tmp_path) as (o, s):
        keys = [f"k{number}" for number in range(8)]
        for key in keys:
            await stored(o, key)
        await delete(o, *keys)
        o.meta.commits.clear()
        assert await s.round() == GarbageRoundCounts(references=8)
        assert await s.rounds(2) == GarbageRoundCounts(deleted=24)
        assert replicas(o) == Counter()
        assert sum(isinstance(command, ReleaseChunkReferences) for command in o.meta.commits) == 3 + 2
        assert sum(isinstance(command, MarkGarbage) for command in o.meta.commits) == 1 + 1 + 3


# ---- what is kept


async def test_a_garbage_chunk_that_is_referenced_again_is_kept(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await unreferenced(o, s)
        await s.later()

        async def again() -> None:
            await o.disks.nodes.space.read(since=trio.current_time())
            await o.put("again", data)

        o.meta.after = once(MarkGarbage, again)
        tally = await s.round()
        assert tally.kept >= 2
        await assert_whole(o, "again", data)
        await s.rounds()
        await assert_whole(o, "again", data)
        await delete(o, "again")
        await s.rounds()
        assert replicas(o) == Counter()


async def test_a_disk_that_stores_a_deleted_chunk_again_stays_its_holder(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await unreferenced(o, s)
        await s.later()

        async def again() -> None:
            assert replicas(o) == Counter(), "all disks have deleted it, and DropGarbage is not committed yet"
            await o.disks.nodes.space.read(since=trio.current_time())
            await o.put("again", data)
            await settled(o)

        o.meta.before = once(DropGarbage, again)
        tally = await s.round()
        assert (tally.deleted, tally.kept) == (3, 0)
        await assert_whole(o, "again", data)
        assert sorted(replicas(o).values()) == [3]
        await s.rounds()
        await assert_whole(o, "again", data)


async def test_a_commit_after_the_horizon_is_refused_with_put_again(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        data = await unreferenced(o, s)

        async def collect() -> None:
            o.meta.before = None
            await until(lambda: not o.disks.writer._stragglers)  # the third replica must not arrive after the rounds
            await s.rounds()
            assert replicas(o) == Counter()

        o.meta.before = once(PutObject, collect)
        await refusal("PutAgain", o.put("again", data))
        await refusal("NoSuchKey", o.find("again"))
        await o.put("again", data)
        await assert_whole(o, "again", data)


# ---- daemons that are down


async def test_a_daemon_that_was_down_deletes_after_its_return(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        await unreferenced(o, s)
        await stop_daemon(o, 1)
        assert await s.rounds(2) == GarbageRoundCounts(deleted=2, waiting=1)
        [row] = rows(o).values()
        assert row.holders == (o.disks.clients[1].disk_id,)
        assert await s.rounds(2) == GarbageRoundCounts(), "the chunk is not marked again while its disk is down"
        await o.disks.start(1)
        await introduced(o)
        assert await s.rounds(2) == GarbageRoundCounts(deleted=1)
        assert replicas(o) == Counter()
        assert rows(o) == {}


async def test_a_restarted_daemon_keeps_what_it_may_have_acknowledged_until_a_later_horizon(
    tmp_path: Path,
) -> None:
    async with steward(tmp_path) as (o, s):
        await unreferenced(o, s)
        await s.later()
        await o.disks.stop(1)
        await o.disks.start(1)
        await introduced(o)
        assert await s.round() == GarbageRoundCounts(deleted=2, kept=1)
        assert await s.round() == GarbageRoundCounts(), "the daemon would refuse again under this horizon"
        await s.later()
        assert await s.round() == GarbageRoundCounts(deleted=1)
        assert replicas(o) == Counter()


@pytest.mark.parametrize("is_packed", [True, False])
async def test_a_failing_daemon_is_tried_once_per_round(tmp_path, monkeypatch, is_packed):
    async with steward(tmp_path) as (o, s):
        for key in ("a", "b", "c"):
            await stored(o, key, random_bytes(DATA_BYTES if is_packed else PACKED_BYTES_MAX + 1))
        await delete(o, "a", "b", "c")
        await s.round()
        await s.later()
        tried = []

        def fail(names, *, erase):
            tried.extend(names)
            raise OSError(errno.EMFILE, "too many open files")

        with monkeypatch.context() as patched:
            patched.setattr(garbage_queues, "DELETED_PER_CALL", 1)
            if is_packed:
                patched.setattr(OPEN_STORES[tmp_path / "n2"].packs, "delete", fail)
            else:
                patched.setattr(o.disks.files[1], "rename", lambda source, _target: fail([source], erase=False))
            for times in (1, 2):
                assert await s.round() == GarbageRoundCounts(deleted=6 if times == 1 else 0, waiting=3)
                assert len(tried) == times
        assert await s.round() == GarbageRoundCounts(deleted=3)
        assert replicas(o) == Counter()


# ---- uploads


async def test_an_abandoned_upload_is_aborted_and_a_younger_one_kept(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        old = await o.begin("a")
        await o.part(old, 1, random_bytes(DATA_BYTES))
        o.meta.state.now_ms += 1
        young = await o.begin("b")
        data = random_bytes(DATA_BYTES)
        part = await o.part(young, 1, data)
        await settled(o)
        week_s = o.disks.config.timings.upload_abandoned_s
        assert week_s == 7 * 24 * 3600
        o.meta.state.now_ms += int(week_s * 1000) - 1
        assert await s.round() == GarbageRoundCounts()
        o.meta.state.now_ms += 1
        assert await s.round() == GarbageRoundCounts(uploads=1, references=1)
        await refusal("NoSuchUpload", o.part(old, 2, b"more"))
        await o.complete(young, part)
        await s.rounds()
        await assert_whole(o, "b", data)
        assert len(replicas(o)) == 1


async def test_an_old_upload_is_kept_while_it_still_receives_parts(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        upload = await o.begin("slow")
        for number in (2, 1):
            o.meta.state.now_ms += 6 * 24 * HOUR_MS
            await o.part(upload, number, random_bytes(DATA_BYTES))
        await settled(o)
        o.meta.state.now_ms += 6 * 24 * HOUR_MS
        assert (await s.round()).uploads == 0
        o.meta.state.now_ms += 2 * 24 * HOUR_MS
        assert (await s.round()).uploads == 1


async def test_an_upload_that_is_completed_in_time_is_not_aborted(tmp_path: Path) -> None:
    async with steward(tmp_path) as (o, s):
        upload = await o.begin("a")
        data = random_bytes(DATA_BYTES)
        part = await o.part(upload, 1, data)
        await settled(o)

        async def complete() -> None:
            await o.complete(upload, part)

        o.meta.before = once(AbortUpload, complete)
        o.meta.state.now_ms += 8 * 24 * HOUR_MS
        assert await s.round() == GarbageRoundCounts()
        await s.rounds()
        await assert_whole(o, "a", data)


@pytest.mark.parametrize(
    ("wall_ms", "state_ms"),
    [(TOLERANCE_MS, 0), (HOUR_MS, 0), (TOLERANCE_MS, TOLERANCE_MS)],
    ids=["a small jump", "a large jump", "a leader starts with a wrong clock"],
)
async def test_a_clock_that_is_ahead_aborts_no_young_upload(tmp_path, wall_ms, state_ms):
    async with steward(tmp_path) as (o, s):
        state, began_ms = o.meta.state, o.meta.state.now_ms
        s.collector = s.with_timings(upload_abandoned_s=45)
        state.machine.apply(encode(Batch(began_ms, (), ClockReading(began_ms, 0))))
        await o.begin("a")
        for age_ms, aborted in ((30_000, 0), (60_000, 1)):
            state.now_ms = began_ms + age_ms + state_ms
            state.machine.apply(encode(Batch(state.now_ms, (), ClockReading(began_ms + age_ms + wall_ms, 30_000))))
            state.machine.flush()
            assert await s.round() == GarbageRoundCounts(uploads=aborted)


# ---- stewards that were replaced, and members that do not respond


@pytest.mark.parametrize("kind", [AbortUpload, ReleaseChunkReferences, MarkGarbage, DropGarbage])
@pytest.mark.exhaustive
async def test_a_steward_that_was_replaced_stops_at_its_next_command(tmp_path: Path, kind: type[Command]) -> None:
    async with steward(tmp_path) as (o, s):
        data = await stored(o, "a")
        await stored(o, "b")
        await delete(o, "b")
        await s.round()
        await s.later()
        await delete(o, "a")
        await o.begin("up")
        o.meta.state.now_ms += 8 * 24 * HOUR_MS

        async def replace() -> None:
            o.meta.state.now_ms += STEWARD_LEASE_MS
            assert await acquire_lease(o, "another") == 2
            o.meta.commits.clear()

        o.meta.before = once(kind, replace)
        with raises_code(Refused, "StaleSteward"):
            await s.round()
        assert {type(command) for command in o.meta.commits} == {kind}
        s.epoch = 2
        await s.rounds()
        assert replicas(o) == Counter()
        await o.put("a", data)
        assert await o.get("a") == data


@pytest.mark.parametrize("kind", [AbortUpload, ReleaseChunkReferences, MarkGarbage, DropGarbage])
async def test_the_next_round_completes_an_interrupted_one(tmp_path: Path, kind: type[Command]) -> None:
    async with steward(tmp_path) as (o, s):
        await unreferenced(o, s)
        await s.later()
        await o.begin("up")
        o.meta.state.now_ms += 8 * 24 * HOUR_MS

        async def fail() -> None:
            raise Unavailable("NoQuorum", "no leader answered")

        for moment in ("before", "after"):
            setattr(o.meta, moment, once(kind, fail))
            await refusal("NoQuorum", s.round())
        await s.round()
        assert replicas(o) == Counter()
        assert rows(o) == {}
        assert await s.round() == GarbageRoundCounts()


async def test_a_backup_holds_deleted_chunks_until_they_fill_a_disk(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("metaraft.rows.backups.BACKUP_REPORT_TIMEOUT_MS", 100 * HOUR_MS)
    async with steward(tmp_path) as (o, s):
        await stored(o, "before")
        await stored(o, "during")
        await delete(o, "before")
        await s.round()
        report = ReportBackup("/b", o.meta.state.do(StartBackup("/b", "host", full=True)).revision, BackupProgress())
        monkeypatch.setattr(NodeState, "nearly_full", True)
        await s.rounds()
        monkeypatch.setattr(NodeState, "nearly_full", False)
        await delete(o, "during")
        await s.rounds()
        assert sorted(replicas(o).values()) == [3]
        monkeypatch.setattr(NodeState, "nearly_full", True)
        assert await s.round() == GarbageRoundCounts(deleted=3)
        assert "is nearly full" in o.meta.state.do(report).message


async def test_an_idle_steward_collects_on_time_with_few_rounds(tmp_path, monkeypatch):
    async with steward(tmp_path) as (o, s):
        await stored(o, "a")
        await delete(o, "a")
        worker, rounds, minute, collected = s.with_timings(horizon_s=3600).worker(s.epoch), [], 0, []
        monkeypatch.setattr(garbage_collector, "process_idle_since", lambda: -1)
        clock = SimpleNamespace(**vars(trio) | {"current_time": lambda: 1e9 + 60 * minute})
        monkeypatch.setattr(garbage_collector, "trio", clock)
        for minute in range(180):
            before = len(o.meta.commits)
            await worker.step()
            s.horizon.add_revision_sample(o.meta.state.now_ms + 1, o.meta.state.machine.revision())
            o.meta.state.now_ms += 60_000
            rounds += [minute] * (len(o.meta.commits) > before)
            collected += [minute] * (not replicas(o))
        assert (rounds, collected[0]) == ([0, 60, 61, 121], 61)
