"""Locks per chunk, and fsyncs shared by threads."""

import threading
from pathlib import Path

import pytest

from chunkd.store.locks import ChunkLocks, GroupFsync
from tests.polling import TIMEOUT_S, block_until


def waiting(syncs, folder):
    """The number of threads that wait for an fsync that has not begun."""
    following = syncs._next.get(str(folder))
    return 0 if following is None else following.users


def test_a_lock_excludes_other_holders_of_its_name_only() -> None:
    locks = ChunkLocks()
    inside: list[str] = []
    entered, leave = threading.Event(), threading.Event()

    def first() -> None:
        with locks.hold("a"):
            entered.set()
            leave.wait(TIMEOUT_S)
            inside.append("first")

    def second() -> None:
        with locks.hold("a"):
            inside.append("second")

    threads = [threading.Thread(target=first), threading.Thread(target=second)]
    threads[0].start()
    assert entered.wait(TIMEOUT_S)
    threads[1].start()
    with locks.hold("b"):
        assert inside == []
    leave.set()
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert inside == ["first", "second"]
    assert len(locks) == 0


def test_threads_that_ask_during_an_fsync_share_the_next_one() -> None:
    started: list[int] = []
    running, leave = threading.Event(), threading.Event()

    def sync_directory(_: Path) -> None:
        started.append(len(done))
        if len(started) == 1:
            running.set()
            leave.wait(TIMEOUT_S)

    syncs = GroupFsync(sync_directory)
    done: list[int] = []

    def sync(number: int) -> None:
        syncs.sync(Path("x"))
        done.append(number)

    first = threading.Thread(target=sync, args=(0,))
    first.start()
    assert running.wait(TIMEOUT_S)
    others = [threading.Thread(target=sync, args=(number,)) for number in range(1, 9)]
    for thread in others:
        thread.start()
    block_until(lambda: waiting(syncs, Path("x")) >= 8)
    assert done == []
    leave.set()
    for thread in (first, *others):
        thread.join(TIMEOUT_S)
    assert len(started) == 2
    assert sorted(done) == list(range(9))


@pytest.mark.parametrize("error", [OSError(5, "EIO"), ValueError("a bug")])
def test_a_failed_fsync_fails_for_all_threads_that_share_it(error: Exception) -> None:
    running, leave = threading.Event(), threading.Event()
    count = 0

    def sync_directory(_: Path) -> None:
        nonlocal count
        count += 1
        if count == 1:
            running.set()
            leave.wait(TIMEOUT_S)
            return
        raise error

    syncs = GroupFsync(sync_directory)
    failures: list[BaseException] = []

    def sync() -> None:
        try:
            syncs.sync(Path("x"))
        except (OSError, ValueError) as failure:
            failures.append(failure)

    threads = [threading.Thread(target=sync) for _ in range(4)]
    threads[0].start()
    assert running.wait(TIMEOUT_S)
    for thread in threads[1:]:
        thread.start()
    block_until(lambda: waiting(syncs, Path("x")) >= 3)
    leave.set()
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert len(failures) == 3
    assert count == 2


def test_after_a_failed_fsync_the_next_one_fails_without_being_tried() -> None:
    running, leave = threading.Event(), threading.Event()
    synced: list[Path] = []

    def sync_directory(folder: Path) -> None:
        synced.append(folder)
        running.set()
        leave.wait(TIMEOUT_S)
        if len(synced) == 1:
            raise OSError(5, "EIO")

    syncs = GroupFsync(sync_directory)
    failures: list[int | None] = []

    def sync() -> None:
        try:
            syncs.sync(Path("x"))
        except OSError as failure:
            failures.append(failure.errno)

    threads = [threading.Thread(target=sync) for _ in range(3)]
    threads[0].start()
    assert running.wait(TIMEOUT_S)
    for thread in threads[1:]:
        thread.start()
    block_until(lambda: waiting(syncs, Path("x")) >= 2)
    leave.set()
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert failures == [5, 5, 5]
    assert len(synced) == 1
