"""The pauses of periodic tasks, in a process that is active and in one that is idle."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from cluster import idle
from cluster.config import FILE_NAME, Identity
from cluster.idle import DOZE_S, DRIFT_SHARE_MAX, TICK_S, allow_idling, doze, is_idle, note_activity, tick


@pytest.fixture
def idling(tmp_path, monkeypatch):
    monkeypatch.setattr(idle, "time", SimpleNamespace(monotonic=trio.current_time, time=trio.current_time))

    @asynccontextmanager
    async def become_idle():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                allow_idling, SimpleNamespace(base=tmp_path, path=tmp_path.joinpath, identity=Identity())
            )
            await trio.sleep(3.5 * TICK_S)
            assert is_idle()
            yield nursery
            nursery.cancel_scope.cancel()
        assert not is_idle()

    return become_idle


async def duration(pause, seconds):
    began = trio.current_time()
    await pause(seconds)
    return trio.current_time() - began


@pytest.mark.parametrize(("pause", "idle_s"), [(tick, TICK_S), (doze, DOZE_S)])
async def test_only_the_short_pauses_of_an_idle_process_are_extended(autojump_clock, idling, pause, idle_s):
    async with idling():
        await pause(0.5)
        assert await duration(pause, 0.5) == idle_s
        assert await duration(pause, 45) == 45
        note_activity()
        assert await duration(pause, 0.5) == 0.5


@pytest.mark.parametrize("pause", [tick, doze])
async def test_activity_ends_a_pause_at_once(autojump_clock, idling, pause):
    async def act():
        await trio.sleep(0.75)
        note_activity()

    async with idling() as nursery:
        nursery.start_soon(act)
        assert await duration(pause, 0.5) == 0.75


async def test_a_changed_configuration_is_activity(autojump_clock, idling, tmp_path):
    async with idling():
        (tmp_path / FILE_NAME).touch()
        assert await duration(doze, 0.5) < TICK_S


async def test_a_jump_of_the_clock_is_activity(autojump_clock, idling):
    async with idling():
        idle.time.time = lambda: trio.current_time() + 3600
        assert await duration(doze, 0.5) < TICK_S


@pytest.mark.parametrize("pause", [tick, doze])
@pytest.mark.parametrize("phase_s", [0.1, 0.45, 0.7])
@pytest.mark.parametrize(("interval_s", "grid_s"), [(0.5, 0.5), (1, 1), (5, 1)])
async def test_the_polls_of_an_active_process_drift_together(
    autojump_clock, idling, pause, phase_s, interval_s, grid_s
):
    async with idling():
        autojump_clock.jump(phase_s)
        for _ in range(5):
            autojump_clock.jump(0.02)
            note_activity()
            assert round(abs(await duration(pause, interval_s) / interval_s - 1), 6) <= DRIFT_SHARE_MAX
        assert round(trio.current_time(), 6) % grid_s == 0
