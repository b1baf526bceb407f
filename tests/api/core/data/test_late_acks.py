"""Late acknowledgements: reported in batches, retried, never more than the queue holds; dropped ones are named."""

from collections.abc import Sequence
from pathlib import Path

import pytest
import trio
import trio.testing

from api.core.data import late_acks
from api.core.data.late_acks import LateAckReporter
from cluster.errors import Unavailable
from metaraft.protocol.command_and_query import Command, Done, Query
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.results import Result
from tests.chunkd.daemon import make_config
from tests.steady import SteadyClock


class AckRecorder:
    """Metadata that records late acknowledgements, after this many failures."""

    def __init__(self, failures: int = 0) -> None:
        self.failures = failures
        self.dropped: list[bytes] = []
        self.received: list[tuple[float, AddHolders]] = []

    async def commit(self, command: Command, *, deadline: float, trace_id: str = "") -> Result:
        """Record it, with the time."""
        await trio.lowlevel.checkpoint()
        assert isinstance(command, AddHolders)
        if self.failures:
            self.failures -= 1
            raise Unavailable("NoQuorum", "not now")
        self.received.append((trio.current_time(), command))
        return Done(1)

    async def read(self, query: Query, *, deadline: float, trace_id: str = "") -> QueryResult:
        raise AssertionError(query)


def chunk(number: int) -> StoredChunk:
    return StoredChunk(number.to_bytes(32), 1, (Ack(b"d" * 16, 1),))


async def later(clock: SteadyClock, seconds: int) -> None:
    """Advance the clock in steps, each time until all tasks wait."""
    for _ in range(10 * seconds):
        clock.jump(0.1)
        await trio.testing.wait_all_tasks_blocked()


def start(nursery: trio.Nursery, meta: AckRecorder, numbers: Sequence[int] = ()) -> LateAckReporter:
    late = LateAckReporter(meta, make_config(Path("/nowhere")), meta.dropped.append)
    nursery.start_soon(late.run)
    for number in numbers:
        late.add(Replicated(3), chunk(number))
    return late


async def test_acks_that_come_together_are_reported_together(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    meta = AckRecorder()
    late = start(nursery, meta, range(5))
    await later(mock_clock, 1)
    late.add(Replicated(3), chunk(9))
    late.add(Replicated(2), chunk(10))
    await later(mock_clock, 1)
    reported = [(command.scheme, [int.from_bytes(c.chunk_id) for c in command.chunks]) for _, command in meta.received]
    assert reported == [(Replicated(3), [0, 1, 2, 3, 4]), (Replicated(3), [9]), (Replicated(2), [10])]
    assert 0.2 <= meta.received[0][0] < 0.4  # late_acks_s of virtual time, and a step


async def test_a_command_is_never_longer_than_a_batch(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_acks, "_BATCH_MAX", 3)
    meta = AckRecorder()
    start(nursery, meta, range(8))
    await later(mock_clock, 5)
    assert [len(command.chunks) for _, command in meta.received] == [3, 3, 2]


async def test_a_failed_report_is_retried_and_after_some_tries_left_to_repair(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    meta = AckRecorder(failures=2)
    late = start(nursery, meta, [1])
    await later(mock_clock, 10)
    assert len(meta.received) == 1
    meta.failures = 3
    late.add(Replicated(3), chunk(2))
    await later(mock_clock, 10)
    late.add(Replicated(3), chunk(3))
    await later(mock_clock, 10)
    assert [int.from_bytes(c.chunk_id) for _, command in meta.received for c in command.chunks] == [1, 3]
    assert meta.dropped == [chunk(2).chunk_id]


async def test_a_full_queue_drops_acks(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_acks, "_QUEUE_MAX", 4)
    meta = AckRecorder()
    start(nursery, meta, range(9))
    await later(mock_clock, 5)
    assert sum(len(command.chunks) for _, command in meta.received) == 4
    assert len(meta.dropped) == 5
