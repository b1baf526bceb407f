"""Which entries are applied on the event loop, and which in a thread."""

import errno
import threading
from collections.abc import Sequence
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.steward import RaiseLevel, Touch
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.raft.log import Entry
from metaraft.storage.applier import (
    INLINE_BYTES_MAX,
    LARGE_TRANSACTION_BYTES_MIN,
    LINGER_ENTRIES_MAX,
    LINGER_S,
    SLICE_ENTRIES_MAX,
    Applier,
)
from metaraft.storage.drive_thread import DriveThread
from metaraft.storage.latency import LatencyEstimate
from tests.metaraft.metadata import START_MS, batch, envelope, key_of, put, put_chunks
from tests.polling import TIMEOUT_S, until

LIGHT = Touch()
CASES: dict[str, tuple[Command, bool]] = {
    "small": (LIGHT, True),
    "long": (Touch(bytes(INLINE_BYTES_MAX)), False),
    "a small object": (put("k", bytes(INLINE_BYTES_MAX)), True),
    "many chunks": (put_chunks("k", range(640), ()), False),
    "named like a heavy command": (DeleteObject("b", "copy_object"), True),
    "copy": (CopyObject("b", "large", "b", "copy"), False),
    "complete": (CompleteUpload("b", "k", b"12345678", 1, (1,), "etag"), True),
    "complete one of many parts": (CompleteUpload("b", "k", b"12345678", 1000, (1,), "etag"), False),
    "dereference": (ReleaseChunkReferences(1000), False),
}


class Watched:
    """A journal of `entries`, and a database that records which thread applies them."""

    def __init__(self, entries: list[bytes]) -> None:
        self.applied = 0
        self.on_loop: list[bool] = []
        self._entries = [Entry(index, 1, data) for index, data in enumerate(entries, 1)]
        self._loop = threading.get_ident()

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        """One entry at a time."""
        assert start < stop
        assert bytes_max > 0
        return [self._entries[start - 1]]

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Record the thread."""
        self.on_loop.append(threading.get_ident() == self._loop)
        return [[] for _ in entries]

    def commit(self) -> None:
        self.applied += 1


@pytest.mark.parametrize("case", CASES)
async def test_little_work_runs_on_the_event_loop_and_possibly_heavy_work_in_a_thread(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    # By the real clock, a stall of the process during a commit would count as a slow disk.
    monkeypatch.setattr("cluster.waits.time", SimpleNamespace(perf_counter=lambda: 0.0))
    command, on_loop = CASES[case]
    light = batch(START_MS, [envelope(LIGHT, key_of(1), START_MS)])
    data = batch(START_MS, [envelope(command, key_of(2), START_MS)])
    watched = Watched([light] * 20 + [data, light])  # the first ones show that the disk is quick
    done = trio.Event()
    applier = Applier(
        watched,
        watched,
        on_executed=lambda _: None,
        on_applied=lambda: done.set() if watched.applied == 22 else None,
        linger_s=0.0,
    )
    nursery.start_soon(applier.run)
    applier.advance_commit_index(22)
    with trio.fail_after(30):
        await done.wait()
    assert watched.on_loop[-3:] == [True, on_loop, True]


class Backlog:
    """A journal of empty entries, and a database that accepts them."""

    def __init__(self) -> None:
        self.applied = 0
        self._taken = 0

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        assert bytes_max > 0
        return [Entry(index, 1, b"") for index in range(start, stop)]

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        self._taken = entries[-1].index
        return [[] for _ in entries]

    def commit(self) -> None:
        self.applied = self._taken


async def test_a_backlog_that_fills_a_slice_is_applied_without_delay(nursery: trio.Nursery) -> None:
    backlog, twice = Backlog(), trio.Event()
    applier = Applier(
        backlog,
        backlog,
        on_executed=lambda _: None,
        on_applied=lambda: twice.set() if backlog.applied == 2 * SLICE_ENTRIES_MAX else None,
        linger_s=3600.0,
    )
    nursery.start_soon(applier.run)
    applier.advance_commit_index(2 * SLICE_ENTRIES_MAX + 1)
    with trio.fail_after(30):
        await twice.wait()
    assert applier.applied == 2 * SLICE_ENTRIES_MAX


async def test_a_backlog_of_entries_that_each_fill_a_slice_is_delayed_only_once(nursery, monkeypatch, mock_clock):
    monkeypatch.setattr(LatencyEstimate, "is_fast", True)
    backlog = Backlog()
    backlog.entries = lambda start, _stop, _bytes_max: [Entry(start, 1, b"")]
    applier = Applier(backlog, backlog, on_executed=lambda _: None, on_applied=lambda: None)
    nursery.start_soon(applier.run)
    applier.advance_commit_index(100)
    await trio.testing.wait_all_tasks_blocked()
    assert 100 - applier.applied == LINGER_ENTRIES_MAX - 1
    mock_clock.jump(LINGER_S)
    await trio.testing.wait_all_tasks_blocked()
    assert applier.applied == 100


class Transactions:
    """A journal of `commands`, one in each entry, and a database that records the entries of each transaction."""

    def __init__(self, commands: list[Command]) -> None:
        self.applied = 0
        self.open: list[int] = []
        self.committed: list[list[int]] = []
        data = [batch(START_MS, [envelope(command, key_of(1), START_MS)]) for command in commands]
        self._entries = [Entry(index, 1, one) for index, one in enumerate(data, 1)]

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        assert bytes_max > 0
        return self._entries[start - 1 : stop - 1]

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        self.open += [entry.index for entry in entries]
        return [[] for _ in entries]

    def commit(self) -> None:
        self.committed.append(self.open)
        self.applied, self.open = self.open[-1], []


WRITE = DeleteObject("b", "k")
SHARED = {
    "writes share one": ([WRITE] * 3, None, True, [[1, 2, 3]]),
    "a read ends it": ([WRITE] * 3, 2, True, [[1, 2], [3]]),
    "a new level is not delayed": ([WRITE, RaiseLevel(2), WRITE], None, True, [[1], [2], [3]]),
    "space is short": ([WRITE] * 3, None, True, [[1], [2], [3]]),
    "a follower gathers entries before it begins": ([WRITE] * 3, None, False, [[1, 2, 3]]),
}


@pytest.mark.parametrize("case", SHARED)
async def test_a_transaction_stays_open_while_objects_are_only_written(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock, case: str
) -> None:
    monkeypatch.setattr(LatencyEstimate, "is_fast", True)
    commands, read_at, leads, expected = SHARED[case]
    database, executed = Transactions(commands), []
    applier = Applier(
        database, database, on_executed=executed.extend, on_applied=lambda: None, has_space=lambda: "short" not in case
    )
    nursery.start_soon(applier.run)
    for index in (1, 2, 3):
        if leads:
            applier.apply_entries_without_delay(index)
        applier.advance_commit_index(index)
        await trio.testing.wait_all_tasks_blocked()
        assert len(executed) == (index if leads else 0)
        if index == read_at:
            applier.record_pending_read(index)
            await trio.testing.wait_all_tasks_blocked()
            assert applier.applied == index
    mock_clock.jump(LINGER_S)
    await trio.testing.wait_all_tasks_blocked()
    assert (database.committed, applier.applied) == (expected, 3)


async def test_many_entries_end_the_delay_of_a_follower(nursery, monkeypatch, mock_clock):
    monkeypatch.setattr(LatencyEstimate, "is_fast", True)
    database = Transactions([WRITE] * LINGER_ENTRIES_MAX)
    applier = Applier(database, database, on_executed=lambda _: None, on_applied=lambda: None)
    nursery.start_soon(applier.run)
    for committed, applied in ((LINGER_ENTRIES_MAX - 1, 0), (LINGER_ENTRIES_MAX, LINGER_ENTRIES_MAX)):
        applier.advance_commit_index(committed)
        await trio.testing.wait_all_tasks_blocked()
        assert applier.applied == applied


@pytest.fixture
def after_stalled_sync(nursery, monkeypatch):
    async def execute(database, count, open_s=2 * TIMEOUT_S):
        """Let a leader execute entries, each after the result of the previous one."""
        monkeypatch.setattr("metaraft.storage.applier.TRANSACTION_OPEN_S", open_s)
        executed = []
        applier = Applier(
            database,
            database,
            on_executed=executed.extend,
            on_applied=lambda: None,
            linger_s=open_s,
            may_block=lambda: False,
        )
        nursery.start_soon(applier.run)
        for index in range(1, count + 1):
            applier.apply_entries_without_delay(index)
            applier.advance_commit_index(index)
            await until(lambda: len(executed) == applier.commit)
        return applier

    return execute


@pytest.mark.parametrize(
    ("second", "expected"),
    [(WRITE, [[1, 2, 3]]), (CASES["many chunks"][0], [[1, 2, 3]]), (RaiseLevel(2), [[1], [2], [3]])],
)
async def test_a_transaction_in_a_thread_takes_writes_until_a_read(after_stalled_sync, second, expected):
    database = Transactions([WRITE, second, WRITE])
    applier = await after_stalled_sync(database, 3)
    applier.record_pending_read(3)
    await until(lambda: applier.applied == 3)
    assert database.committed == expected


async def test_a_transaction_in_a_thread_also_ends_by_time(after_stalled_sync):
    applier = await after_stalled_sync(Transactions([WRITE]), 1, open_s=0.001)
    await until(lambda: applier.applied == 1)


async def test_all_slices_of_a_transaction_that_did_not_fit_are_executed_again(after_stalled_sync):
    class FullOnce(Transactions):
        undone = ()

        def commit(self):
            if not self.undone:
                self.undone, self.open = self.open, []
                raise OSError(errno.ENOSPC, "full")
            super().commit()

    database = FullOnce([WRITE] * 3)
    applier = await after_stalled_sync(database, 3)
    applier.record_pending_read(3)
    await until(lambda: applier.applied == 3)
    assert [database.undone] == database.committed == [[1, 2, 3]]


@pytest.fixture
async def on_quick_disk(nursery, monkeypatch, mock_clock):
    def start(database):
        """A leader's applier, whose transactions stay open because the clock stands still."""
        monkeypatch.setattr(LatencyEstimate, "is_fast", True)
        applier = Applier(database, database, on_executed=lambda _: None, on_applied=lambda: None)
        nursery.start_soon(applier.run)
        applier.apply_entries_without_delay(SLICE_ENTRIES_MAX)
        return applier

    return start


async def test_a_slice_that_does_not_fit_into_an_open_transaction_has_all_executed_again(on_quick_disk):
    class FullOnce(Transactions):
        undone = ()

        def execute(self, entries):
            if self.open and not self.undone:
                self.undone, self.open = self.open, []
                raise OSError(errno.ENOSPC, "full")
            return super().execute(entries)

    applier = on_quick_disk(database := FullOnce([WRITE] * 3))
    applier.advance_commit_index(1)
    await trio.testing.wait_all_tasks_blocked()
    applier.advance_commit_index(2)
    applier.advance_commit_index(3)
    assert (database.undone, database.open) == ([1], [])
    await trio.testing.wait_all_tasks_blocked()
    assert database.committed == [[1, 2, 3]]


async def test_after_a_large_transaction_the_next_is_committed_while_the_event_loop_runs(on_quick_disk):
    class Gated(Transactions):
        def begin_in_thread(self):
            return thread

        def commit(self):
            assert not self.applied or gate.wait(TIMEOUT_S)
            super().commit()

    gate = threading.Event()
    with closing(DriveThread()) as thread:
        applier = on_quick_disk(Gated([put("k", bytes(LARGE_TRANSACTION_BYTES_MIN))] * 2))
        for index in (1, 2):
            applier.advance_commit_index(index)
            await trio.testing.wait_all_tasks_blocked()
            applier.record_pending_read(index)
            await trio.testing.wait_all_tasks_blocked()
            assert applier.applied == 1
        gate.set()
        await applier.wait_until_index_applied(2)


async def test_on_a_slow_disk_a_leader_executes_on_the_event_loop_and_commits_in_a_thread(on_quick_disk, monkeypatch):
    class Recording(Transactions):
        def begin_in_thread(self):
            return thread

        def execute(self, entries):
            on_loop.append(trio.lowlevel.in_trio_run())
            return super().execute(entries)

        def commit(self):
            on_loop.append(trio.lowlevel.in_trio_run())
            super().commit()

    on_loop = []
    with closing(DriveThread()) as thread:
        applier = on_quick_disk(Recording([WRITE] * 2))
        monkeypatch.setattr(LatencyEstimate, "is_fast", False)
        for index in (1, 2):
            applier.advance_commit_index(index)
            await trio.testing.wait_all_tasks_blocked()
        await applier.wait_until_index_applied(2)
    assert on_loop == [True, True, False]
