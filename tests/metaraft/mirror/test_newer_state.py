"""When a member knows that no drive has a newer state."""

import time
from pathlib import Path

import pytest

from metaraft.mirror.newer_state import UNREAD_DRIVE_WAIT_S, NewerMirrorTracker

MIRROR = Path("/a/mirrors/one")


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch):
    monkeypatch.setattr("metaraft.mirror.newer_state._SAVE_TIMEOUT_S", 120)


def started(folder, index):
    state = NewerMirrorTracker(folder, index)
    state.mark_disks_unchecked_for_mirrors(["a", "b"])
    assert {*state.disks_awaiting_mirror_check} >= {"b"}
    state.record_drive_mirrors_checked("b", [])
    return state


async def test_a_late_drive_is_compared_with_the_journal_of_the_start_that_missed_it(tmp_path):
    await started(tmp_path, 10).save()
    state = started(tmp_path, 500)
    state.record_matching_mirror()
    assert state.disks_awaiting_mirror_check == ("a",)
    assert [state.is_mirror_newer_than_member("a", MIRROR, index) for index in (10, 11)] == [False, True]
    state.record_drive_mirrors_checked("a", [MIRROR])
    await state.save()
    state = started(tmp_path, 600)
    assert state.mirrors_newer_than_member == (str(MIRROR),)
    assert not state.is_mirror_newer_than_member("a", MIRROR.with_name("later"), 600)
    state.record_drive_mirrors_checked("a", [])
    await state.save()
    assert (state.mirrors_newer_than_member, state.disks_awaiting_mirror_check, [*tmp_path.iterdir()]) == ((), (), [])


async def test_a_dead_drive_is_not_awaited_for_good(tmp_path, monkeypatch):
    continued, removed, dead = (started(tmp_path, 10) for _ in range(3))
    continued.record_matching_mirror()
    removed.forget_disks_except(["b"])
    assert (
        continued.disks_awaiting_mirror_check,
        removed.disks_awaiting_mirror_check,
        dead.disks_awaiting_mirror_check,
    ) == ((), (), ("a",))
    await dead.save()
    later_s = time.time() + UNREAD_DRIVE_WAIT_S + 1
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert started(tmp_path, 20).disks_awaiting_mirror_check == ()
