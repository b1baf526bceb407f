"""When the chunks of a long upload are renewed, in virtual time."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from api.core.data.nodes import NodeState
from api.core.data.pending_chunks import PendingChunks
from api.steward.horizon import Horizon, round_period_s
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.protocol.model import Replicated


class Renewals(PendingChunks):
    """Notes the times of renewals, which fail."""

    def __init__(self, nearly_full: list[bool | None], timings: Timings) -> None:
        nodes = SimpleNamespace(status=lambda: [SimpleNamespace(nearly_full=state) for state in nearly_full])
        shared = SimpleNamespace(nodes=nodes, config=SimpleNamespace(timings=timings))
        super().__init__(shared, Replicated(3), space=1, trace_id="")
        self.times: list[float] = []

    async def _renew_gc_protection(self) -> None:
        self.times.append(trio.current_time())
        raise Unavailable("NoQuorum", "no leader answered")


@pytest.mark.parametrize(
    ("states", "timings", "times"),
    [
        ([False, False], Timings(), [585, 1170, 1755]),
        ([False, True], Timings(), [45, 90, 135]),
        ([False, None], Timings(), [45, 90, 135]),
        ([False], Timings(renew_s=30), [30, 60, 90]),
        ([True], Timings(renew_s=30), [30, 60, 90]),
    ],
)
async def test_the_interval_of_renewals_depends_on_the_disks(
    autojump_clock: MockClock, states: list[bool | None], timings: Timings, times: list[float]
) -> None:
    pending = Renewals(states, timings)
    with trio.move_on_after(2000):
        await pending.keep_protected_from_gc()
    assert pending.times[:3] == times


async def test_renewals_are_frequent_from_the_moment_when_a_disk_is_nearly_full(autojump_clock: MockClock) -> None:
    states: list[bool | None] = [False]
    pending = Renewals(states, Timings())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pending.keep_protected_from_gc)
        await trio.sleep(100)
        assert pending.times == []
        states[0] = True
        await trio.sleep(100)
        states[0] = False
        await trio.sleep(500)
        nursery.cancel_scope.cancel()
    assert pending.times == [135, 180]


@pytest.mark.parametrize("full_from_s", [0, 1, 170, 584, 586, 1000])
@pytest.mark.exhaustive
async def test_the_horizon_never_passes_an_upload_in_progress(autojump_clock: MockClock, full_from_s: int) -> None:
    """Not even if one renewal fails. The revision is the time in seconds, and the steward's samples are its own."""
    timings = Timings()
    horizon = Horizon(int(timings.horizon_s * 1000), int(timings.horizon_full_s * 1000))
    states: list[bool | None] = [False]
    pending = Renewals(states, timings)
    passed = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pending.keep_protected_from_gc)
        while (now := trio.current_time()) < 5000:
            states[0] = full_from_s <= now < 4000
            if now % round_period_s(timings, nearly_full=True) == 0:
                horizon.add_revision_sample(int(now * 1000), int(now), nearly_full=states[0])
            last_but_one = pending.times[-2] if len(pending.times) > 1 else 0
            assert horizon.horizon_revision_at(int(now * 1000)) <= last_but_one
            passed = max(passed, horizon.horizon_revision_at(int(now * 1000)))
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert passed > 3800


def test_a_disk_without_a_status_may_be_nearly_full() -> None:
    node = NodeState("chunk-1", b"", "zone", connected=False, registered=True, unused=False, status=None)
    assert node.nearly_full is None
