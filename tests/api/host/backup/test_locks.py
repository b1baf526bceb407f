"""A removal never runs beside another use of a destination."""

import os
import shutil
import time
from types import SimpleNamespace

import pytest

from api.host.backup import locks, termination
from api.host.backup.locks import EXPIRY_S, Lock
from api.host.backup.stores import FolderStore
from cluster.errors import Unavailable


def can_lock(folder, exclusive):
    try:
        with Lock(FolderStore(folder), exclusive=exclusive).held():
            return True
    except Unavailable:
        return False


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
def test_only_shared_locks_are_held_together(tmp_path, first, second):
    with Lock(FolderStore(tmp_path), exclusive=first).held():
        assert can_lock(tmp_path, second) == (not first and not second)
    assert can_lock(tmp_path, True)


def test_a_lock_ends_with_its_process_on_this_machine_and_otherwise_by_its_age(tmp_path):
    store = FolderStore(tmp_path)
    store.write(f"locks/exclusive-{locks._pid_namespace_id()}-{os.getpid()}-1-0", [b"held"])
    assert can_lock(tmp_path, False)
    store.write(name := f"locks/exclusive-0-{os.getpid()}-1-0", [b"held"])
    assert not can_lock(tmp_path, False)
    os.utime(tmp_path / name, (0, (tmp_path / name).stat().st_mtime - EXPIRY_S - 1))
    assert can_lock(tmp_path, False)


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
@pytest.mark.parametrize("are_local", [(True, True), (True, False), (False, True)])
def test_the_lock_of_another_container_ends_with_its_holder_if_both_have_the_drive(
    tmp_path, monkeypatch, first, second, are_local
):
    monkeypatch.setattr("api.host.backup.stores.is_on_local_file_system", lambda _: are_local[0])
    store, are_shared = FolderStore(tmp_path / "new"), not first and not second
    with Lock(store, exclusive=first).held():
        [held] = store.files("locks")
        monkeypatch.setattr(locks, "_pid_namespace_id", lambda: "0")
        monkeypatch.setattr("api.host.backup.stores.is_on_local_file_system", lambda _: are_local[1])
        assert can_lock(tmp_path / "new", second) == are_shared
        assert [*store.files("locks")] == [held]
    store.write(held.name, [b"left by a kill"])
    assert can_lock(tmp_path / "new", second) == (are_shared or all(are_local))


def test_the_lock_of_a_frozen_holder_expires(tmp_path):
    with Lock(FolderStore(tmp_path), exclusive=True).held():
        os.utime(next(tmp_path.glob("locks/*")), (0, 0))
        assert can_lock(tmp_path, True)


def test_a_refusal_says_when_a_foreign_lock_ends_and_which_files_end_it_at_once(tmp_path):
    FolderStore(tmp_path).write(name := "locks/exclusive-abc-7-1-0a0b0c0d000000", [b"x"])
    os.utime(tmp_path / name, (then := time.time() - 17.5 * 60, then))
    with (
        pytest.raises(Unavailable, match="expires in 3 minutes") as raised,
        Lock(FolderStore(tmp_path), exclusive=False).held(),
    ):
        pass
    for file in tmp_path.glob(raised.value.message.split()[-1]):
        file.unlink()
    assert can_lock(tmp_path, False)


def test_a_late_renewal_does_not_revive_a_lock(tmp_path, monkeypatch):
    with Lock(FolderStore(tmp_path), exclusive=True).held() as lock:
        later = locks._now() + 0.6 * EXPIRY_S
        monkeypatch.setattr(locks, "_now", lambda: later)
        lock._renew()
        with pytest.raises(Unavailable, match="not renewed"):
            lock.require_still_held()


@pytest.mark.parametrize("deletes", [False, True])
def test_a_lock_is_renewed_and_released_without_replacing_a_file(tmp_path, monkeypatch, deletes):
    def write_once(store, name, pieces, write=FolderStore.write):
        assert not (tmp_path / name).exists()
        write(store, name, pieces)

    monkeypatch.setattr(FolderStore, "write", write_once)
    monkeypatch.setattr(FolderStore, "delete", FolderStore.delete if deletes else lambda *_, **__: False)
    with Lock(FolderStore(tmp_path), exclusive=True).held() as lock:
        for _ in range(5):
            for file in tmp_path.glob("locks/*"):
                os.utime(file, (0, file.stat().st_mtime - 0.4 * EXPIRY_S))
            lock._written_at -= 0.4 * EXPIRY_S
            lock._renew()
        lock.require_still_held()
        assert len([*tmp_path.glob("locks/*")]) == (2 if deletes else 6)
        assert not can_lock(tmp_path, False)
    assert can_lock(tmp_path, True)


def test_a_folder_that_vanishes_during_a_run_is_not_created_again(tmp_path):
    store = FolderStore(tmp_path / "drive")
    store.write("packs/a", [b"a"])
    shutil.rmtree(tmp_path / "drive")
    with pytest.raises(FileNotFoundError):
        store.write("runs/b", [b"b"])


def test_a_command_waits_without_its_lock_until_the_other_has_ended(tmp_path, monkeypatch):
    def end_other(_seconds):
        assert [file.name for file in store.files("locks")] == [name]
        store.delete(name)

    (store := FolderStore(tmp_path)).write(name := "locks/exclusive-0-1-1-0", [b"held"])
    monkeypatch.setattr(locks, "ACQUIRE_TIMEOUT_S", 60)
    monkeypatch.setattr(locks, "time", SimpleNamespace(**vars(time) | {"sleep": end_other}))
    assert can_lock(tmp_path, True)


def test_a_pause_of_the_machine_leaves_a_stopped_run_time_to_release_its_lock(monkeypatch):
    steps = []
    monkeypatch.setattr(termination, "time", SimpleNamespace(sleep=steps.append))
    monkeypatch.setattr(termination, "os", SimpleNamespace(_exit=steps.append))
    termination._exit_after_timeout()
    *waits, code = steps
    assert (code, sum(waits), max(waits) <= 1) == (1, pytest.approx(10), True)  # a pause uses up one wait at most
