"""A database on a full disk: what did not fit has no effect, and is applied once there is space."""

import errno
import itertools
import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, cast

import pytest
import trio

import metaraft.storage.applier as applier_module
from metaraft.raft.log import Entry
from metaraft.storage.applier import Applier, DiskFailed
from metaraft.storage.database import Store
from metaraft.storage.scrub import RowChange
from tests.metaraft.databases import Twin, new_store, run
from tests.metaraft.metadata import LogEntry
from tests.polling import TIMEOUT_S

LAST = 20


class Log:
    """A journal of empty entries."""

    def entries(self, start: int, stop: int, bytes_max: int) -> list[Entry]:
        assert bytes_max > 0
        return [Entry(index, 1, b"") for index in range(start, stop)]


class Tight:
    """A database whose disk has no space for a transaction of more than `fits` entries."""

    def __init__(self, code: int) -> None:
        self.fits = 0
        self.applied = 0
        self.tried: list[int] = []
        self.done: list[int] = []
        self.alone = threading.Event()
        """A transaction of one entry has failed and was repeated."""
        self._code = code
        self._entries: Sequence[Entry] = ()

    def execute(self, entries: Sequence[Entry]) -> list[list[bytes]]:
        """Accept them; only the commit finds that they do not fit."""
        self._entries = entries
        return [[] for _ in entries]

    def commit(self) -> None:
        self.tried.append(len(self._entries))
        if self.tried[-2:] == [1, 1]:
            self.alone.set()
        if len(self._entries) > self.fits:
            raise OSError(self._code, os.strerror(self._code))
        self.done += [entry.index for entry in self._entries]
        self.applied = self._entries[-1].index


async def test_a_slice_that_does_not_fit_is_halved_and_then_waits_for_space(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(applier_module, "FULL_DISK_RETRY_S", 0.01)
    database, there = Tight(errno.ENOSPC), trio.Event()
    applier = Applier(
        Log(),
        database,
        on_executed=lambda _: None,
        on_applied=lambda: there.set() if database.applied == LAST else None,
        linger_s=0.0,
    )
    nursery.start_soon(applier.run)
    applier.advance_commit_index(LAST)
    assert await trio.to_thread.run_sync(database.alone.wait, TIMEOUT_S)
    assert database.tried[0] == LAST
    assert applier.applied == 0
    database.fits = 3
    with trio.fail_after(TIMEOUT_S):
        await there.wait()
    assert database.done == list(range(1, LAST + 1))


async def test_another_disk_error_ends_the_applier(nursery: trio.Nursery) -> None:
    applier = Applier(Log(), Tight(errno.EIO), on_executed=lambda _: None, on_applied=lambda: None, linger_s=0.0)
    applier.advance_commit_index(1)
    with pytest.raises(DiskFailed):
        await applier.run()


def full_once(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next commit finds the disk full, as in LMDB, which writes some pages and then aborts the transaction."""

    def commit(transaction: Callable[[], None], changes: Sequence[RowChange], index: int, set_hash: int) -> None:
        monkeypatch.undo()
        cast("Any", transaction).args[0].abort()  # its argument is an LMDB transaction
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(store.scrub, "commit_and_track_changes", commit)


def test_a_transaction_that_did_not_fit_is_applied_later_as_if_for_the_first_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries: list[LogEntry] = list(itertools.islice(run(7), 120))
    store, twin = new_store(tmp_path / "s"), Twin()
    for start in range(0, len(entries), 10):
        some = entries[start : start + 10]
        full_once(store, monkeypatch)
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            store.apply(some)
        assert store.applied == start
        assert store.summarize().set_hash == twin.set_hash
        assert store.apply(some) == [twin.apply(entry) for entry in some]
    assert store.verify_rows().set_hash == twin.set_hash == store.summarize().set_hash
    store.close()


def test_a_transaction_of_several_slices_is_invisible_until_it_ends_and_is_undone_as_a_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries: list[LogEntry] = list(itertools.islice(run(8), 60))
    store, twin = new_store(tmp_path / "s"), Twin()
    for start in range(0, len(entries), 6):
        some, before = entries[start : start + 6], store.summarize()
        expected = [twin.apply(entry) for entry in some]
        for is_full in (True, False):
            assert [store.execute([entry])[0] for entry in some] == expected
            assert store.summarize() == before
            if is_full:
                full_once(store, monkeypatch)
                with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
                    store.commit()
        store.commit()
        assert (store.applied, store.summarize().set_hash) == (start + 6, twin.set_hash)
    assert store.verify_rows().set_hash == twin.set_hash
    store.close()
