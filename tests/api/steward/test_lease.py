"""The lease: one process works and the others wait; one that cannot renew it is replaced."""

import math
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from api.runtime.workers import worker as workers
from api.runtime.workers.throttle import SharedBandwidthLimiter
from api.steward.lease import IDLE_RENEW_INTERVAL_S, RENEW_INTERVAL_S, StewardLease
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.steward import RenewShare, ReserveRateLimitTime
from metaraft.protocol.model import STEWARD_LEASE_MS
from tests.api.local_metadata import FakeMetadata
from tests.metaraft.metadata import START_MS

LEASE_S = STEWARD_LEASE_MS / 1000


class Clocked(FakeMetadata):
    """Its state time is trio's. Holders named in `cut_off` cannot reach it."""

    def __init__(self) -> None:
        super().__init__()
        self.cut_off: set[str] = set()
        self.before = self._arrive_now

    async def _arrive_now(self, command: Command | Query) -> None:
        assert isinstance(command, RenewShare | ReserveRateLimitTime)
        if not isinstance(command, ReserveRateLimitTime) and command.holder in self.cut_off:
            await trio.sleep(Timings().metadata_deadline_s)
            raise Unavailable("NoQuorum", "cut off")
        self.state.now_ms = START_MS + math.ceil(trio.current_time() * 1000)


class Worker:
    """Holds the lease, and records when it worked under which epoch."""

    def __init__(self, name: str, meta: Clocked) -> None:
        self.spans: list[tuple[int, float, float]] = []
        self.lost = trio.Event()
        self._lease = StewardLease(name, meta, Timings())
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        with self.scope:
            await self._lease.hold(self._work, lambda _share: [workers.Worker("idle", trio.sleep_forever, 1.0)])

    async def _work(self, epoch: int) -> None:
        began = trio.current_time()
        try:
            await self.lost.wait()
        finally:
            self.spans.append((epoch, began, trio.current_time()))
            self.lost = trio.Event()


async def test_another_process_takes_over_after_the_lease(autojump_clock: MockClock) -> None:
    meta = Clocked()
    first, second = Worker("a", meta), Worker("b", meta)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.run)
        await trio.sleep(1)
        nursery.start_soon(second.run)
        await trio.sleep(100)
        first.scope.cancel()
        await trio.sleep(LEASE_S + RENEW_INTERVAL_S)
        second.scope.cancel()
    [(epoch, began, ended)] = first.spans
    assert (epoch, began) == (1, 0)
    [(epoch, began, _)] = second.spans
    assert epoch == 2
    assert LEASE_S - RENEW_INTERVAL_S <= began - ended <= LEASE_S + RENEW_INTERVAL_S


async def test_an_idle_steward_stores_the_time_at_midnight_when_restores_end(autojump_clock, monkeypatch):
    monkeypatch.setattr("api.steward.lease.is_idle", lambda: True)
    monkeypatch.setattr("api.steward.lease.sleep_while_idle", lambda _: trio.Event().wait())
    meta, midnight_s = Clocked(), 86_400 + -START_MS / 1000 % 86_400
    await trio.sleep_until(midnight_s - 100)
    with trio.move_on_at(midnight_s + IDLE_RENEW_INTERVAL_S):
        await Worker("a", meta).run()
    last_command_s = (meta.state.machine.state_time_ms - START_MS) / 1000
    assert midnight_s < last_command_s < midnight_s + 2 * RENEW_INTERVAL_S


async def test_a_holder_that_cannot_renew_works_until_it_learns_of_its_successor(autojump_clock: MockClock) -> None:
    meta = Clocked()
    first, second = Worker("a", meta), Worker("b", meta)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.run)
        await trio.sleep(20)
        meta.cut_off.add("a")
        await trio.sleep(60)
        meta.cut_off.clear()
        await trio.sleep(60)
        assert first.spans == [], "a late renewal suffices without a successor"

        meta.cut_off.add("a")
        await trio.sleep(60)
        assert first.spans == [], "there is no other process"
        nursery.start_soon(second.run)
        await trio.sleep(1)
        meta.cut_off.clear()
        await trio.sleep(LEASE_S)
        assert [epoch for epoch, _, _ in first.spans] == [1]
        second.scope.cancel()
        await trio.sleep(LEASE_S + 2 * RENEW_INTERVAL_S)
        first.scope.cancel()
    assert [epoch for epoch, _, _ in second.spans] == [2]
    assert [epoch for epoch, _, _ in first.spans] == [1, 3]


async def test_work_that_returns_as_stale_waits_for_the_lease(autojump_clock: MockClock) -> None:
    meta = Clocked()
    worker = Worker("a", meta)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        await trio.sleep(20)
        worker.lost.set()
        await trio.sleep(LEASE_S + 2 * RENEW_INTERVAL_S)
        worker.scope.cancel()
    assert [epoch for epoch, _, _ in worker.spans] == [1, 2]
    assert worker.spans[1][1] - worker.spans[0][2] > LEASE_S - RENEW_INTERVAL_S - 0.01


async def test_the_lease_is_acquired_as_soon_as_there_is_a_quorum(autojump_clock: MockClock) -> None:
    meta = Clocked()
    meta.cut_off.add("a")
    worker = Worker("a", meta)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        await trio.sleep(60)
        meta.cut_off.clear()
        await trio.sleep(10)
        worker.scope.cancel()
    assert [epoch for epoch, _, _ in worker.spans] == [1]


@pytest.mark.slow
@pytest.mark.parametrize("busy", ["", "b", "abc"])
async def test_the_busy_stewards_get_one_rate_together_and_each_renews_with_one_command(busy, autojump_clock):
    meta, sent = Clocked(), []

    def share_workers(name, share):
        pace = SharedBandwidthLimiter(MetaCalls(meta, Timings()), share, "rate")

        async def send():
            await pace.wait(100, 1000)
            sent.append(name)
            return 0.0

        return [workers.Worker("send", send if name in busy else trio.sleep_forever, 1.0)]

    async with trio.open_nursery() as nursery:
        for name in "abc":
            lease = StewardLease(name, meta, Timings())
            nursery.start_soon(lease.hold, lambda _epoch: trio.Event().wait(), partial(share_workers, name))
        await trio.sleep(LEASE_S + 1)
        sent.clear()
        meta.commits.clear()
        await trio.sleep(30)
        nursery.cancel_scope.cancel()
    assert (len(sent), set(sent)) == (pytest.approx(300 if busy else 0, rel=0.03), set(busy))
    assert sum(not isinstance(one, ReserveRateLimitTime) for one in meta.commits) == 3 * round(30 / RENEW_INTERVAL_S)
