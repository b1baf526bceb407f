"""The verification of replicas on request and after reads: throttled, bounded, and from the disk once a day."""

import errno
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from chunkd import verifier as module
from chunkd.budget import DiskBudget
from chunkd.protocol.messages import VerifierStatus
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.verifier import REVERIFY_AFTER_S, SPOT_CHECKS_PER_REPLICA_MAX, SPOT_CHECKS_WAITING_MAX, TURN_S, Verifier
from cluster.errors import Unavailable
from cluster.limits import MIB, Limits
from tests.chunkd.chunk_files import corrupt, file_of, put
from tests.chunkd.daemon import make_config, open_disk
from tests.chunkd.sparse_disk import SparseDisk
from tests.seeded import random_bytes


class CachingDisk(SparseDisk):
    """A disk with a page cache for one file. Reading a header takes the time of a turn."""

    def __init__(self) -> None:
        self.cached = self.read_only = False
        self.from_disk = 0
        self.busy_s = 0.0

    def drop_cache(self, _fd: int) -> None:
        self.cached = False

    def read_nowait(self, fd: int, view: memoryview, offset: int) -> int:
        if not self.cached:
            raise BlockingIOError
        return super().read_into(fd, view, offset)

    def read_into(self, fd: int, view: memoryview, offset: int) -> int:
        self.from_disk += not self.cached
        self.cached = True
        self.busy_s += 1.001 * TURN_S * (offset == 0)
        return super().read_into(fd, view, offset)

    def rename(self, source: Path, target: Path) -> None:
        if self.read_only:
            raise OSError(errno.EROFS, "Read-only file system")
        super().rename(source, target)


class NoThreads:
    """Calls at once, so that virtual time can jump. A turn lasts as long as its call kept the disk busy."""

    def __init__(self) -> None:
        self.budget = DiskBudget()

    async def run_background(self, call, *arguments):
        async with self.budget.reserve_time_slice():
            began = module.time.monotonic()
            result = call(*arguments)
            await trio.sleep(module.time.monotonic() - began)
            return result


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> CachingDisk:
    disk = CachingDisk()
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: disk.busy_s))
    return disk


@pytest.fixture
def store(tmp_path: Path, disk: CachingDisk) -> Iterator[Store]:
    store = open_disk(tmp_path, disk)
    yield store
    store.close()


@asynccontextmanager
async def running(store: Store, folder: Path, **limits: int) -> AsyncIterator[Verifier]:
    """A verifier without its scrub."""
    verifier = Verifier(store, folder, make_config(folder, limits=Limits(**limits)), NoThreads())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(verifier._verify_after_reads_forever)
        nursery.start_soon(verifier._spot_check_forever)
        yield verifier
        nursery.cancel_scope.cancel()


def chunks(store: Store, count: int) -> list[ChunkName]:
    return [put(store, random_bytes(5000)) for _ in range(count)]


def read(verifier: Verifier, names: Sequence[ChunkName], *, is_young: bool = False) -> None:
    """Report reads as an API process without load does."""
    verifier.queue_recently_read_chunks([] if is_young else names)
    verifier.queue_spot_checks(names)


async def test_reads_evict_a_replica_from_the_cache_once_a_day_and_never_while_it_is_young(
    store: Store, disk: CachingDisk, tmp_path: Path, autojump_clock: MockClock
) -> None:
    names = chunks(store, 1)
    disk.cached = True
    async with running(store, tmp_path) as verifier:
        reads_from_disk = []
        for is_young, wait_s in ((True, 20), (False, REVERIFY_AFTER_S - 10), (False, 20), (False, 20)):
            read(verifier, names * 2, is_young=is_young)
            await trio.sleep(wait_s)
            reads_from_disk.append(disk.from_disk)
        assert reads_from_disk == [0, 1, 1, 2]
        assert verifier.status() == VerifierStatus(verified=4, after_read=4)


@pytest.mark.parametrize("is_young", [False, True])
async def test_a_read_finds_damage_that_happened_after_the_previous_read(
    store: Store, tmp_path: Path, autojump_clock: MockClock, is_young: bool
) -> None:
    names = chunks(store, 3)
    async with running(store, tmp_path) as verifier:
        read(verifier, names, is_young=is_young)
        await trio.sleep(20)
        corrupt(file_of(tmp_path, names[0]), "flip")
        read(verifier, names, is_young=is_young)
        await trio.sleep(20)
        assert verifier.status() == VerifierStatus(verified=6, corrupt=1, after_read=6)
        assert store.quarantined_chunks() == names[:1]


async def test_reads_beyond_the_daily_limit_get_only_a_spot_check(
    store: Store, disk: CachingDisk, tmp_path: Path, autojump_clock: MockClock
) -> None:
    names = chunks(store, 5)
    disk.cached = True
    async with running(store, tmp_path, verified_after_read_max=2) as verifier:
        read(verifier, names)
        await trio.sleep(20)
        assert (verifier.status(), disk.from_disk) == (VerifierStatus(verified=5, after_read=5, skipped=3), 2)
        await trio.sleep(REVERIFY_AFTER_S)
        verifier.queue_recently_read_chunks(names[4:])
        await trio.sleep(20)
        assert disk.from_disk == 3


async def test_a_polled_object_lets_the_drive_sleep_for_most_of_each_day(
    store: Store, tmp_path: Path, autojump_clock: MockClock
) -> None:
    names = chunks(store, 1)
    async with running(store, tmp_path) as verifier:
        for day in (1, 2):
            for _ in range(3 * SPOT_CHECKS_PER_REPLICA_MAX):
                verifier.queue_spot_checks(names)
                await trio.sleep(60)
            assert verifier.status().after_read == day * SPOT_CHECKS_PER_REPLICA_MAX
            await trio.sleep(REVERIFY_AFTER_S)


async def test_a_daily_limit_of_zero_also_disables_spot_checks(store: Store, tmp_path: Path) -> None:
    names = chunks(store, 2)
    async with running(store, tmp_path, verified_after_read_max=0) as verifier:
        read(verifier, names)
        assert verifier.status().waiting == 0


@pytest.mark.parametrize(("size", "checks"), [(5000, 128 + 2 * 100), (8 * MIB, (128 + 2 * 100) // 8)])
async def test_spot_checks_stay_within_their_budget_under_load_and_begin_with_the_latest_read(
    store: Store, tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, size: int, checks: int
) -> None:
    checked: list[ChunkName] = []
    async with running(store, tmp_path) as verifier:
        monkeypatch.setattr(verifier, "_spot_check", lambda name: (checked.append(name) or "good", size, 0.0))
        for second in range(100):
            verifier.queue_spot_checks([(1, bytes([second, number]) * 16) for number in range(200)])
            assert verifier.status().waiting == SPOT_CHECKS_WAITING_MAX
            await trio.sleep(1)
        assert len(checked) == pytest.approx(checks, abs=1)
        verifier.queue_spot_checks([latest := (1, b"z" * 32)])
        await trio.sleep(5)
        assert latest in checked


@pytest.mark.parametrize("is_young", [False, True])
async def test_a_replica_is_missing_unless_it_was_deleted(
    store: Store, tmp_path: Path, autojump_clock: MockClock, is_young: bool
) -> None:
    names = missing, deleted = (1, bytes(32)), (1, b"d" * 32)
    async with running(store, tmp_path) as verifier:
        read(verifier, names, is_young=is_young)
        verifier.record_deleted_replicas([deleted])
        await trio.sleep(20)
        assert store.missing_chunks() == [missing]


async def test_the_scrub_goes_on_after_a_drive_that_did_not_respond(store, tmp_path, autojump_clock):
    steps = Mock(side_effect=[Unavailable("DriveHangs", "no response"), 1, inf])
    threads = NoThreads()
    threads.read = AsyncMock(return_value=SimpleNamespace(step=steps, postpone=bool))
    with trio.move_on_after(10 * module.STEP_WAIT_S_MAX):
        await Verifier(store, tmp_path, make_config(tmp_path), threads)._scrub_forever()
    assert steps.call_count == 3


async def test_the_scrub_of_an_unused_drive_waits_for_midnight_and_then_catches_up(
    store, tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("cluster.idle.time", SimpleNamespace(time=lambda: 3600 + trio.current_time()))
    chunks(store, 28)
    threads = NoThreads()
    threads.read = AsyncMock(side_effect=lambda call, *given: call(*given, trio.current_time))
    verifier = Verifier(store, tmp_path, make_config(tmp_path), threads)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(verifier._scrub_forever)
        await trio.sleep(100)
        at_start = verifier.status().verified
        await trio.sleep_until(23 * 3600 - 1)
        assert (verifier.status().verified, verifier.status().scrub_per_s) == (at_start, None)
        await trio.sleep(300)
        assert (verifier.status().verified, verifier.status().scrub_late_s) == (2, 0)  # a day's share of 14 days
        nursery.cancel_scope.cancel()


async def test_all_callers_share_one_budget(store: Store, tmp_path: Path, autojump_clock: MockClock) -> None:
    names = chunks(store, 11)
    async with running(store, tmp_path) as verifier:
        verifier.queue_recently_read_chunks(names)
        await trio.sleep(5.5 * 10 * TURN_S)
        assert verifier.status().after_read == 6
        await trio.sleep(20)
        with verifier._threads.budget.client_waiting():
            assert await verifier.verify(names) == ["good"]  # the turn is over
            began = trio.current_time()
            async with trio.open_nursery() as nursery:
                for name in names:
                    nursery.start_soon(verifier.verify, [name])
        assert trio.current_time() - began == pytest.approx(len(names) * 4 * TURN_S, rel=0.01)


async def test_a_corrupt_replica_is_bad_also_on_a_read_only_disk(
    store: Store, disk: CachingDisk, tmp_path: Path
) -> None:
    (name,) = chunks(store, 1)
    corrupt(file_of(tmp_path, name), "flip")
    disk.read_only = True
    async with running(store, tmp_path) as verifier:
        assert await verifier.verify([name]) == ["bad"]
    assert store.has_chunks([name]) == [False]


@pytest.mark.parametrize("cached", [False, True])
def test_verification_reads_the_disk_and_leaves_the_cache_as_it_was(
    store: Store, disk: CachingDisk, cached: bool
) -> None:
    (name,) = chunks(store, 1)
    disk.cached = cached
    assert store.verify_and_quarantine(name) == "good"
    assert (disk.from_disk, disk.cached) == (1, cached)
