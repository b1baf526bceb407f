"""The pauses of periodic tasks, in a process that is active and in one that is idle."""

import re
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest
import trio

from cluster import idle
from cluster.config import FILE_NAME, Identity
from cluster.idle import (
    DRIFT_SHARE_MAX,
    IDLE_CHECK_INTERVAL_S,
    TICK_S,
    is_idle,
    record_activity,
    run_idle_tracker,
    sleep_until_next_poll,
    sleep_while_idle,
)
from cluster.process import set_database_pages_locked


@pytest.fixture
def idling(tmp_path, monkeypatch):
    monkeypatch.setattr(idle, "time", SimpleNamespace(monotonic=trio.current_time, time=trio.current_time))

    @asynccontextmanager
    async def become_idle():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                run_idle_tracker, SimpleNamespace(base=tmp_path, unresolved_path=tmp_path.joinpath, identity=Identity())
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


@pytest.mark.parametrize(
    ("pause", "idle_s"), [(sleep_until_next_poll, TICK_S), (sleep_while_idle, IDLE_CHECK_INTERVAL_S)]
)
async def test_only_the_short_pauses_of_an_idle_process_are_extended(autojump_clock, idling, pause, idle_s):
    async with idling():
        await pause(0.5)
        assert await duration(pause, 0.5) == idle_s
        assert await duration(pause, 45) == 45
        record_activity()
        assert await duration(pause, 0.5) == 0.5


@pytest.mark.parametrize("pause", [sleep_until_next_poll, sleep_while_idle])
async def test_activity_ends_a_pause_at_once(autojump_clock, idling, pause):
    async def act():
        await trio.sleep(0.75)
        record_activity()

    async with idling() as nursery:
        nursery.start_soon(act)
        assert await duration(pause, 0.5) == 0.75


async def test_an_idle_process_sleeps_until_midnight_or_use(autojump_clock, idling, monkeypatch):
    monkeypatch.setattr(idle.time, "time", lambda: 86_000 + trio.current_time())
    async with idling():
        assert not idle.is_avoiding_drive_access()
        await trio.sleep(idle.SLEEP_AFTER_S)
        assert idle.is_avoiding_drive_access()
        await idle.wait_until_drives_in_use()
        assert 400 <= trio.current_time() <= 400 + IDLE_CHECK_INTERVAL_S
        await trio.sleep(idle.AWAKE_AFTER_MIDNIGHT_S + TICK_S)
        assert idle.is_avoiding_drive_access()
        record_activity()
        assert idle.is_avoiding_drive_access()
        idle.record_drive_use()
        assert not idle.is_avoiding_drive_access()


@pytest.mark.parametrize(
    ("active_s", "is_used", "waited_s"), [(0, False, 3 * TICK_S), (0, True, 0), (100, False, idle.STALL_ACTIVITY_S_MAX)]
)
async def test_only_a_short_activity_without_drive_use_is_waited_out(
    autojump_clock, idling, monkeypatch, active_s, is_used, waited_s
):
    async def stay_active():
        for _ in range(active_s):
            await trio.sleep(1)
            record_activity()

    monkeypatch.setattr(idle.time, "time", lambda: 43_200 + trio.current_time())
    async with idling() as nursery:
        await trio.sleep(idle.SLEEP_AFTER_S)
        record_activity()
        nursery.start_soon(stay_active)
        if is_used:
            idle.record_drive_use()
        assert await duration(lambda _: idle.wait_out_stall(), 0) == pytest.approx(waited_s, abs=TICK_S)
        assert is_idle() == (not active_s and not is_used)


async def test_a_changed_configuration_is_activity(autojump_clock, idling, tmp_path):
    async with idling():
        (tmp_path / FILE_NAME).touch()
        assert await duration(sleep_while_idle, 0.5) < TICK_S


async def test_a_jump_of_the_clock_is_activity(autojump_clock, idling):
    async with idling():
        idle.time.time = lambda: trio.current_time() + 3600
        assert await duration(sleep_while_idle, 0.5) < TICK_S


@pytest.mark.parametrize("pause", [sleep_until_next_poll, sleep_while_idle])
@pytest.mark.parametrize("phase_s", [0.1, 0.45, 0.7])
@pytest.mark.parametrize(("interval_s", "grid_s"), [(0.5, 0.5), (1, 1), (5, 1)])
async def test_the_polls_of_an_active_process_drift_together(
    autojump_clock, idling, pause, phase_s, interval_s, grid_s
):
    async with idling():
        autojump_clock.jump(phase_s)
        for _ in range(5):
            autojump_clock.jump(0.02)
            record_activity()
            assert round(abs(await duration(pause, interval_s) / interval_s - 1), 6) <= DRIFT_SHARE_MAX
        assert round(trio.current_time(), 6) % grid_s == 0


def test_a_sleeping_member_keeps_only_the_pages_that_it_reads(tmp_path):
    def locked_kib():
        return int(re.search(r"Locked: +(\d+)", Path("/proc/self/smaps_rollup").read_text())[1])

    with lmdb.open(str(tmp_path), map_size=1 << 30) as database:
        with database.begin(write=True) as rows:
            for number in range(500):
                rows.put(b"%d" % number, bytes(3000))
        with database.begin() as rows:
            assert len(list(rows.cursor())) == 500
        set_database_pages_locked(True)
        try:
            before = locked_kib()
            with database.begin() as rows:
                rows.get(b"7")
            assert before == 0 < locked_kib()
        finally:
            set_database_pages_locked(False)
        assert locked_kib() == 0
