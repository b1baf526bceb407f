"""The order of the Ready loop: it syncs before it acknowledges, executes before it responds, applies before it reads,
and does not wait for a slow database; with a real core and journal, and two members that agree to everything."""

import threading
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

import msgspec
import pytest
import trio
import trio.testing

from cluster.errors import Corrupt
from cluster.limits import Limits, Timings
from cluster.waits import FAST_SYNC_S_MAX
from metaraft.journal.journal import Entry, Journal
from metaraft.journal.preallocation import Preallocation
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Batch
from metaraft.protocol.messages import encode
from metaraft.query.dispatch import QueryAnswer
from metaraft.raft.core import RaftCore
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.raft.messages import (
    AppendEntries,
    AppendResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    SlowSync,
    VoteResponse,
)
from metaraft.rows.cold_pages import PageFaultTracker
from metaraft.server.ready_loop import ReadyLoop
from metaraft.server.step import SECOND_BATCH_COMMANDS_MIN
from metaraft.storage.applier import INLINE_BYTES_MAX, SLICE_ENTRIES_MAX, Applier, DiskFailed
from metaraft.storage.latency import LatencyEstimate
from tests.metaraft.server.replies import Kept, envelope
from tests.polling import TIMEOUT_S, until

QUICK = Timings(election_timeout_min_s=0.1, election_timeout_max_s=0.2, heartbeat_s=0.02, leader_fallback_s=30.0)
OWNER = {"cluster_id": "c", "slot": 1, "incarnation": "i"}
WALL_MS = 1_700_000_000_000

_decode_batch = msgspec.msgpack.Decoder(Batch).decode


class WatchedJournal(Journal):
    """Reports when it was marked."""

    marked: threading.Event

    def write_sync_proof_record(self) -> None:
        """Mark, and report."""
        super().write_sync_proof_record()
        self.marked.set()


class GatedDatabase:
    """Its results are `Done` with the entry's index; executes and commits only while its gates are open, on a slow
    disk."""

    readers = None
    commit_s = 2 * FAST_SYNC_S_MAX

    def __init__(self) -> None:
        self.applied = self.changes = 0
        self.state_time_ms = 0
        self.preallocated = Preallocation(1 << 20, 1 << 20)
        self.pages = PageFaultTracker()
        self.space_checks = 0
        self.spent_s = 0.0
        self.calls: list[int] = []
        self.threads: list[threading.Thread] = []
        self.gate = threading.Event()
        self.commit_gate = threading.Event()
        self.open_gates()
        self.failure: Exception | None = None

    def open_gates(self) -> None:
        """Open all gates."""
        self.gate.set()
        self.commit_gate.set()

    def preallocate(self) -> None:
        """No space can be allocated."""
        self.space_checks += 1

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Execute when the gate opens."""
        assert self.gate.wait(TIMEOUT_S)
        self.threads.append(threading.current_thread())
        self._report_results = self.applied
        if self.failure is not None:
            raise self.failure
        results = []
        for entry in entries:
            assert entry.index == self._report_results + 1
            envelopes = _decode_batch(entry.data).envelopes if entry.data else ()
            results.append([encode(Done(entry.index))] * len(envelopes))
            self._report_results = entry.index
        self.calls.append(len(entries))
        return results

    def commit(self) -> None:
        """Commit when the gate opens."""
        assert self.threads[-1] is threading.current_thread()
        assert self.commit_gate.wait(TIMEOUT_S)
        time.sleep(self.commit_s)
        self.spent_s += self.commit_s
        self.applied = self._report_results

    def run_query_nowait(self, query: bytes) -> QueryAnswer:
        """The applied index."""
        return QueryAnswer(encode([query, self.applied]), 0)


class World:
    """A loop in slot 1 of 3, and members in slots 2 and 3 that agree to every message."""

    def __init__(self, loop: ReadyLoop, journal: WatchedJournal, database: GatedDatabase) -> None:
        self.loop = loop
        self.journal = journal
        self.database = database
        self.sent = 0
        self.early = 0
        self.slow_syncs = threading.Semaphore(0)
        self.heard = trio.Event()

    def answer(self, slot: int, message: Message) -> None:
        """The response of slot 2 or 3 to a message."""
        if isinstance(message, SlowSync):  # it promises nothing, and has no response
            self.slow_syncs.release()
            return
        early = self.journal.dirty
        assert isinstance(message, AppendEntries) or not early, "no promise leaves before the journal is synced"
        self.early += early
        self.sent += 1
        self.heard.set()
        match message:
            case PreVote(term, number):
                self.loop.receive(slot, "i", PreVoteResponse(term, term, number, True, "i"))
            case RequestVote(term):
                self.loop.receive(slot, "i", VoteResponse(term, True, "i"))
            case AppendEntries(term, sequence, _, prev_index, _, entries):
                self.loop.receive(slot, "i", AppendResponse(term, sequence, True, prev_index + len(entries), 0, "i"))
            case _:
                raise AssertionError(message)
        trio.lowlevel.current_trio_token().run_sync_soon(self.loop.step_nowait)

    def commit(self, number: int = 1) -> Kept:
        """Send a command."""
        reply = Kept()
        body = envelope(number, not_after_ms=WALL_MS)
        time_ms = self.loop.state_time_ms()
        taken = self.loop.commits.add(
            body, reply, deadline=1e9, state_time_ms=time_ms, level=1, level_max=1, refusal=None
        )
        assert taken
        self.loop.step_nowait()
        return reply

    async def hear(self, messages: int) -> None:
        """Wait until this many more messages were sent."""
        goal = self.sent + messages
        while self.sent < goal:
            self.heard = trio.Event()
            await self.heard.wait()


@asynccontextmanager
async def leading(folder: Path) -> AsyncIterator[World]:
    """A world whose loop leads."""
    Journal.create(folder / "j", **OWNER)  # type: ignore[arg-type]
    journal = WatchedJournal.open(folder / "j", **OWNER, limits=Limits())  # type: ignore[arg-type]
    journal.marked = threading.Event()
    database = GatedDatabase()
    core = RaftCore(
        slot=1,
        incarnation="i",
        membership=Membership({slot: SlotAssignment("i") for slot in (1, 2, 3)}),
        journal=journal,
        applied=0,
        now=trio.current_time(),
        random=Random(1),
        timings=QUICK,
        limits=Limits(),
    )
    loop = ReadyLoop(
        core,
        journal,
        database,
        send=lambda *said: world.answer(*said),  # noqa: PLW0108 - the world is made below
        limits=Limits(),
        timings=QUICK,
        wall_ms=lambda: WALL_MS,
    )
    world = World(loop, journal, database)
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(loop.run)
            loop.handle_connection_change(2, True)
            loop.handle_connection_change(3, True)
            with trio.fail_after(TIMEOUT_S):
                while not loop.is_leader:
                    await world.hear(1)
                yield world
            nursery.cancel_scope.cancel()
    finally:
        database.open_gates()
        journal.close()


async def answered(*replies: Kept) -> None:
    await until(lambda: not any(reply.open for reply in replies))


async def test_without_space_commands_are_refused_and_with_space_accepted_again(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await answered(world.commit())
        last, plenty = world.journal.last_index, world.database.preallocated
        world.database.preallocated = Preallocation(plenty.piece // 4 - 1, plenty.piece)
        refused = world.commit(2)
        await answered(refused)
        assert refused.refusal == ("unavailable", "NoSpace")
        assert (world.database.space_checks, world.journal.last_index) == (1, last)
        assert world.loop.is_leader
        world.database.preallocated = plenty
        await answered(taken := world.commit(3))
        assert taken.result == Done(last + 1)


async def test_what_a_cut_removes_counts_as_gone_once_it_is_requested(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await answered(*(world.commit(number) for number in range(1, 5)))
        assert world.loop.first_index == 1
        world.loop.schedule_log_compaction(4)
        assert world.loop.first_index == 4
        await until(lambda: world.loop.first_index != 4)
        assert world.loop.first_index == world.journal.first_index == 1


async def settled(world: World) -> None:
    """All entries of the log are applied."""
    await until(lambda: world.database.applied >= world.loop.status.last_index)


async def test_a_command_is_answered_when_it_is_executed_and_the_loop_continues_meanwhile(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await settled(world)
        world.database.gate.clear()
        world.database.commit_gate.clear()
        reply = world.commit()
        await world.hear(20)  # appends of the command, then heartbeats, while the database is stuck
        assert reply.open
        world.database.gate.set()
        await answered(reply)
        assert isinstance(reply.result, Done)
        assert world.database.applied < world.loop.status.commit
        await world.hear(20)
        world.database.commit_gate.set()


async def test_appends_are_sent_before_the_sync(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        before = world.early
        await answered(world.commit())
        assert world.early - before == 2


async def test_commands_that_arrive_while_one_is_applied_become_one_entry(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await answered(world.commit(1))
        before = world.loop.status.last_index
        world.database.gate.clear()
        replies = [world.commit(number) for number in range(2, 4)]
        await world.hear(4)
        replies += [world.commit(number) for number in range(4, 40)]
        await world.hear(4)
        world.database.gate.set()
        await answered(*replies)
        assert world.loop.status.last_index - before <= 4


async def test_the_leader_stamps_state_time_which_rises(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await answered(world.commit(1))
        await answered(world.commit(2))
        journal = world.journal
        entries = journal.entries(2, journal.last_index + 1, 1 << 20)
        stamps = [_decode_batch(entry.data).state_time_ms for entry in entries if entry.data]
        assert len(stamps) == 2
        assert WALL_MS <= stamps[0] <= stamps[1] < WALL_MS + TIMEOUT_S * 1000


async def test_a_read_sees_all_earlier_commits_and_waits_until_they_are_applied(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        await answered(world.commit(1))
        await settled(world)
        world.database.commit_gate.clear()
        command, read = world.commit(2), Kept()
        await answered(command)  # its transaction has not ended
        index = world.loop.status.commit
        world.loop.reads.add(b"?", read, deadline=1e9)
        world.loop.step_nowait()
        await world.hear(20)
        assert read.open
        world.database.commit_gate.set()
        await answered(read)
        assert read.body is not None
        _, (_, applied), *_ = msgspec.msgpack.decode(read.body)
        assert applied >= index


async def test_an_idle_journal_is_marked(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        world.journal.marked.clear()
        await answered(world.commit())
        assert await trio.to_thread.run_sync(world.journal.marked.wait, TIMEOUT_S)


@pytest.mark.parametrize("failure", [OSError(5, "EIO"), Corrupt("RowRot", "a row is rotten")])
async def test_a_failing_database_ends_the_loop(tmp_path: Path, failure: Exception) -> None:
    with pytest.RaisesGroup(DiskFailed, flatten_subgroups=True):
        async with leading(tmp_path) as world:
            world.database.failure = failure
            reply = world.commit()
            await trio.sleep_forever()
    assert reply.open


async def asleep(world: World) -> None:
    """The loop's task waits for an event, and all is applied."""
    await settled(world)
    await until(lambda: world.loop._wake.is_waiting)


@pytest.mark.parametrize("quick", [True, False])
async def test_a_step_in_the_task_of_a_connection_waits_only_for_a_quick_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quick: bool
) -> None:
    monkeypatch.setattr(LatencyEstimate, "is_fast", quick)
    monkeypatch.setattr(LatencyEstimate, "has_last_sync_stalled", False)
    async with leading(tmp_path) as world:
        await asleep(world)
        last = world.journal.last_index
        replies = [world.commit(number) for number in range(1, SECOND_BATCH_COMMANDS_MIN + 1)]
        assert (world.journal.last_index, world.journal.dirty) == (last + 1, not quick)
        replies.append(world.commit(0))
        assert (world.journal.last_index, world.journal.dirty) == ((last + 2, False) if quick else (last + 1, True))
        await answered(*replies)
        assert [reply.result for reply in replies] == [Done(last + 1), *[Done(last + 2)] * SECOND_BATCH_COMMANDS_MIN]


async def test_a_sync_that_fails_in_the_task_of_a_connection_ends_the_loop_and_is_not_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LatencyEstimate, "is_fast", True)
    monkeypatch.setattr(LatencyEstimate, "has_last_sync_stalled", False)
    syncs = []

    def fail() -> None:
        syncs.append(1)
        raise OSError(5, "EIO")

    with pytest.RaisesGroup(DiskFailed, flatten_subgroups=True):
        async with leading(tmp_path) as world:
            await asleep(world)
            monkeypatch.setattr(world.journal, "sync", fail)
            replies = world.commit(1), world.commit(2)
            await trio.sleep_forever()
    assert (len(syncs), [reply.open for reply in replies]) == (1, [True, True])


class Progress:
    """The progress of an applier."""

    def __init__(self) -> None:
        self._switch_to_new_disk = trio.Event()

    def applied(self) -> None:
        """Something more was applied."""
        self._switch_to_new_disk.set()

    async def until(self, applier: Applier, index: int) -> None:
        """Wait for `index`."""
        while applier.applied < index:
            self._switch_to_new_disk = trio.Event()
            await self._switch_to_new_disk.wait()


class ListLog:
    """A log in a list."""

    def __init__(self, size: int) -> None:
        self._entries = [Entry(index, 1, encode(Batch(1, (msgspec.Raw(encode(Touch())),)))) for index in range(1, size)]

    def make_long(self, index: int) -> None:
        """Make one entry long."""
        entry = self._entries[index - 1]
        envelope = msgspec.Raw(encode(Touch(padding=bytes(INLINE_BYTES_MAX))))
        self._entries[index - 1] = Entry(entry.index, entry.term, encode(Batch(1, (envelope,))))

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        assert bytes_max > 0
        return self._entries[start - 1 : stop - 1]


async def test_entries_without_a_waiting_client_are_gathered_into_one_transaction(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    database, progress = GatedDatabase(), Progress()
    applier = Applier(ListLog(10), database, on_executed=lambda _: None, on_applied=progress.applied, linger_s=100.0)
    nursery.start_soon(applier.run)
    for index in range(1, 6):
        applier.advance_commit_index(index)
        await trio.sleep(10.0)
    assert database.calls == []
    await progress.until(applier, 5)
    assert database.calls == [5]


async def test_a_long_backlog_of_small_entries_is_applied_in_slices(nursery: trio.Nursery) -> None:
    database, progress = GatedDatabase(), Progress()
    count = 3 * SLICE_ENTRIES_MAX + 10
    log = ListLog(count + 1)
    applier = Applier(log, database, on_executed=lambda _: None, on_applied=progress.applied, linger_s=0.0)
    nursery.start_soon(applier.run)
    applier.advance_commit_index(count)
    with trio.fail_after(TIMEOUT_S):
        await progress.until(applier, count)
    assert database.calls == [SLICE_ENTRIES_MAX] * 3 + [10]


async def test_entries_with_a_waiting_client_are_applied_without_delay(nursery: trio.Nursery) -> None:
    database, progress = GatedDatabase(), Progress()
    applier = Applier(ListLog(10), database, on_executed=lambda _: None, on_applied=progress.applied, linger_s=1e6)
    nursery.start_soon(applier.run)
    applier.advance_commit_index(1)
    await trio.testing.wait_all_tasks_blocked()
    assert database.calls == []
    applier.apply_entries_without_delay(2)
    with trio.fail_after(TIMEOUT_S):
        await progress.until(applier, 1)
        applier.advance_commit_index(2)
        await progress.until(applier, 2)


async def test_a_quick_disk_is_waited_for_on_the_event_loop_if_the_slice_is_short(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    database, progress, here = GatedDatabase(), Progress(), threading.current_thread()
    # By the real clock, a stall of the process during a commit would count as a slow disk.
    monkeypatch.setattr("cluster.waits.time", SimpleNamespace(perf_counter=lambda: database.spent_s))
    database.commit_s = 0.0
    log = ListLog(100)
    log.make_long(61)
    applier = Applier(log, database, on_executed=lambda _: None, on_applied=progress.applied, linger_s=0.0)
    nursery.start_soon(applier.run)
    with trio.fail_after(TIMEOUT_S):
        for index in range(1, 61):
            applier.advance_commit_index(index)
            await progress.until(applier, index)
        assert database.threads[0] is not here  # the latency of the disk is not known yet
        assert database.threads[-1] is here
        applier.advance_commit_index(61)
        await progress.until(applier, 61)
        assert database.threads[-1] is not here
        database.commit_s = 20 * FAST_SYNC_S_MAX
        for index in range(62, 70):
            applier.advance_commit_index(index)
            await progress.until(applier, index)
        assert database.threads[-1] is not here


@pytest.mark.parametrize("quick", [True, False])
async def test_a_slow_sync_is_announced_while_it_lasts_even_if_it_blocks_the_event_loop(tmp_path, monkeypatch, quick):
    def sync_after_announcements():
        assert all(world.slow_syncs.acquire(timeout=TIMEOUT_S) for _ in range(4))
        sync()

    monkeypatch.setattr(LatencyEstimate, "is_fast", quick)
    async with leading(tmp_path) as world:
        await asleep(world)
        sync, world.journal.sync = world.journal.sync, sync_after_announcements
        await answered(world.commit())
        assert world.loop.longest_recent_sync_s > 0
