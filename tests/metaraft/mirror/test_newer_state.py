"""When a member knows that no drive has a newer state."""

import time
from pathlib import Path

import pytest

from metaraft.mirror.newer_state import AWAITED_S, NewerState

MIRROR = Path("/a/mirrors/one")


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr("metaraft.mirror.newer_state._SAVE_S", 120)


def started(folder, index):
    state = NewerState(folder, index)
    state.expect(["a", "b"])
    assert {*state.awaited} >= {"b"}
    state.note_read("b", [])
    return state


async def test_a_late_drive_is_compared_with_the_journal_of_the_start_that_missed_it(tmp_path):
    await started(tmp_path, 10).save()
    state = started(tmp_path, 500)
    state.note_continued()
    assert state.awaited == ("a",)
    assert [state.is_ahead("a", MIRROR, index) for index in (10, 11)] == [False, True]
    state.note_read("a", [MIRROR])
    await state.save()
    state = started(tmp_path, 600)
    assert state.ahead == (str(MIRROR),)
    assert not state.is_ahead("a", MIRROR.with_name("later"), 600)
    state.note_read("a", [])
    await state.save()
    assert (state.ahead, state.awaited, [*tmp_path.iterdir()]) == ((), (), [])


async def test_a_dead_drive_is_not_awaited_for_good(tmp_path, monkeypatch):
    continued, removed, dead = (started(tmp_path, 10) for _ in range(3))
    continued.note_continued()
    removed.keep_only(["b"])
    assert (continued.awaited, removed.awaited, dead.awaited) == ((), (), ("a",))
    await dead.save()
    later_s = time.time() + AWAITED_S + 1
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert started(tmp_path, 20).awaited == ()
