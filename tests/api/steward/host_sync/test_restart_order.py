"""The order in which API processes restart, with their reports in memory and a virtual clock."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from api.runtime.workers.states import WorkerStates
from api.steward.host_sync import restart_order
from cluster.config import ApiConfig, Config

NAMES = ("api-1", "api-2", "api-3")


@pytest.fixture
def reports():
    return {}


@pytest.fixture
def changed(monkeypatch, tmp_path, reports):
    """Yields the published phases, the processes whose host is up, and those that have left. A change reaches each
    process after its delay."""

    @asynccontextmanager
    async def change(delays_s, first="serving"):
        async def read(_nodes):
            found = dict(phases)
            await trio.sleep(0.1)
            return SimpleNamespace(phases=found)

        async def publish(nodes):
            await trio.sleep(0.1)
            phases[nodes.me.name] = nodes.workers.phase

        async def restart(name, delay_s):
            await trio.sleep(delay_s)
            nodes = SimpleNamespace(workers=WorkerStates(phase=phases[name]), me=SimpleNamespace(name=name))
            reports[name] = nodes.workers
            await restart_order.wait_for_restart_turn(config, nodes)
            del phases[name]
            left.append(name)

        config = Config(format=1, cluster_id="c", base=str(tmp_path), api=tuple(ApiConfig(name=one) for one in NAMES))
        phases, hosted, left = dict.fromkeys(NAMES[: len(delays_s)], "serving") | {"api-1": first}, {*NAMES}, []
        for name, function in (
            ("read_workers", read),
            ("publish_workers", publish),
            ("_apis_on_live_hosts", lambda _: {*hosted}),
        ):
            monkeypatch.setattr(restart_order, name, function)
        async with trio.open_nursery() as nursery:
            for name, delay_s in zip(NAMES, delays_s, strict=False):
                nursery.start_soon(restart, name, delay_s)
            await a_minute()
            yield phases, hosted, left
            nursery.cancel_scope.cancel()

    return change


async def a_minute():
    await trio.sleep(60)


@pytest.mark.slow
@pytest.mark.parametrize("delays_s", [(0, 0, 0), (0, 4, 8), (8, 4, 0), (0.3, 0.1, 0.2), (0, 0)])
async def test_each_process_waits_until_the_one_before_serves(changed, autojump_clock, delays_s):
    async with changed(delays_s) as (phases, _, left):
        for count in range(1, len(delays_s) + 1):
            for phase in ("starting", "serving"):
                assert left == [*NAMES[:count]]
                phases[left[-1]] = phase
                await a_minute()


async def test_a_host_that_goes_down_is_skipped(changed, autojump_clock):
    async with changed((0, 0, 0)) as (_, hosted, left):
        hosted.remove("api-1")
        await a_minute()
        assert left == ["api-1", "api-2"]


async def test_a_process_that_never_became_healthy_takes_a_correction(changed, autojump_clock):
    async with changed((20, 0, 0), first="starting") as (_, _, left):
        assert left == ["api-1"]


async def test_a_host_that_the_change_does_not_concern_only_delays_the_others(changed, autojump_clock):
    async with changed((3600, 0, 0)) as (_, _, left):
        assert left == ["api-2"]


async def test_the_restarts_are_stalled_while_no_process_becomes_healthy(changed, reports, autojump_clock):
    async with changed((0, 0, 0)) as (phases, _, _):
        assert not reports["api-3"].restarts_stalled
        for phase in ("starting", "serving"):
            phases["api-1"] = phase
            await trio.sleep(restart_order.STALLED_S - 30)
            assert reports["api-3"].restarts_stalled == (phase == "starting")
