"""A scrub verifies every replica once in its interval, and continues where the last process stopped."""

import errno
from pathlib import Path

import pytest

from chunkd.store import drive_order
from chunkd.store.layout import SCRUB
from chunkd.store.scrub import Scrub
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.sorted_records import SortedRecords
from tests.chunkd.chunk_files import corrupt, file_of, put
from tests.chunkd.daemon import open_disk
from tests.seeded import random_bytes

DAY_S = 86_400.0


class Clock:
    """Time that passes only while a scrub waits."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now

    def run(self, scrub: Scrub, seconds: float) -> None:
        """Run the scrub for this long."""
        end = self.now + seconds
        while self.now < end:
            self.now += scrub.step()


def test_each_replica_is_verified_once_in_the_interval(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, clock = open_disk(tmp_path), Clock()
    names = sorted(put(store, random_bytes(5000)) for _ in range(20))
    verified: list[ChunkName] = []
    report = store.verify_and_quarantine
    monkeypatch.setattr(store, "verify_and_quarantine", lambda name: verified.append(name) or report(name))
    scrub = Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S, clock)
    clock.run(scrub, DAY_S - 1)
    assert verified == names
    for name in names[3:18:7]:
        corrupt(file_of(tmp_path, name), "flip")
    clock.run(scrub, 1.3 * DAY_S)  # corrupt replicas do not count, so the others are verified later
    assert verified[20:40] == names
    assert store.quarantined_chunks() == names[3:18:7]
    store.close()


def test_a_disk_that_fills_is_verified_in_the_same_interval(tmp_path: Path) -> None:
    store, clock = open_disk(tmp_path), Clock()
    scrub = Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S, clock)
    put(store, random_bytes(5000))
    clock.run(scrub, 1)
    names = sorted(put(store, random_bytes(5000)) for _ in range(20))
    for name in names:
        corrupt(file_of(tmp_path, name), "flip")
    clock.run(scrub, 3 * DAY_S)  # the last ones are slower, because corrupt ones do not count
    assert store.quarantined_chunks() == names
    store.close()


def test_a_scrub_pauses_for_a_repair_but_not_for_long(tmp_path: Path) -> None:
    store, clock = open_disk(tmp_path), Clock()
    corrupt(file_of(tmp_path, put(store, random_bytes(5000))), "flip")
    scrub = Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S, clock)
    for corrupt_count in (0, 1):
        clock.now += 0.04 * DAY_S
        scrub.step(is_repairing=True)
        assert len(store.quarantined_chunks()) == corrupt_count
    store.close()


def test_a_scrub_continues_in_the_next_process(tmp_path: Path) -> None:
    store = open_disk(tmp_path)
    names = sorted(put(store, random_bytes(5000)) for _ in range(4))
    scrub = Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S)
    scrub.step()
    scrub.save()
    store.close()
    for name in names:
        corrupt(file_of(tmp_path, name), "flip")
    store = open_disk(tmp_path)
    following = Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S)
    following.step()
    assert store.quarantined_chunks() == [names[1]]
    store.close()


@pytest.mark.parametrize("content", [b"", b"{", b'{"space":"x"}', b"\xff"])
def test_an_unreadable_position_starts_the_scrub_again(tmp_path: Path, content: bytes) -> None:
    store = open_disk(tmp_path)
    (name,) = [put(store, random_bytes(5000))]
    corrupt(file_of(tmp_path, name), "flip")
    (tmp_path / "disk" / SCRUB).write_bytes(content)
    Scrub(store, store.verify_and_quarantine, tmp_path / "disk", DAY_S).step()
    assert store.quarantined_chunks() == [name]
    store.close()


@pytest.mark.parametrize("event", ["nothing", "copied to another drive", "full"])
def test_a_hard_drive_is_scrubbed_in_the_order_of_its_files_across_a_restart(tmp_path, monkeypatch, event):
    def locate_file(path):
        return 0, offsets[path.name]

    def run_until(condition):
        scrub = Scrub(store, lambda name: verified.append(name) or "good", tmp_path / "disk", DAY_S, clock)
        while not condition(scrub):
            clock.now += scrub.step()
        scrub.save()
        return scrub.progress

    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    store, clock, verified = open_disk(tmp_path), Clock(), []
    names = [put(store, random_bytes(5000)) for _ in range(20)]
    offsets = {"format": 1} | {name[1].hex(): -number for number, name in enumerate(names)}
    names.sort(key=lambda name: (file_of(tmp_path, name).stat().st_ino // 8, offsets[name[1].hex()]))
    monkeypatch.setattr(Store, "is_on_hard_drive", True)
    monkeypatch.setattr(drive_order, "GROUP_INODES", 8)
    monkeypatch.setattr(drive_order, "locate_file", locate_file)
    monkeypatch.setattr("chunkd.store.scrub.locate_file", locate_file)
    assert run_until(lambda _: len(verified) == 5) == 0.25
    offsets["format"] += event == "copied to another drive"
    if event == "full":
        monkeypatch.setattr(SortedRecords, "add", fail)
    run_until(lambda scrub: scrub.done_ms)
    rest = {"nothing": names[5:], "full": sorted(names)}.get(event, names)
    assert verified[:-1] == names[:5] + rest  # the last step has begun the next scrub
    store.close()


@pytest.mark.parametrize("boots_in_1970", [False, True])
def test_a_scrub_keeps_its_period_on_a_server_that_runs_two_minutes_a_day(tmp_path, boots_in_1970):
    store, verified, date = open_disk(tmp_path), [], Clock()
    names = {put(store, random_bytes(5000)) for _ in range(30)}
    for day in range(11):
        date.now, clock = 0 if boots_in_1970 and day else 2e9 + day * DAY_S, Clock()
        scrub = Scrub(store, verified.append, tmp_path / "disk", 10 * DAY_S, clock, date)
        clock.run(scrub, 60)
        date.now = 2e9 + day * DAY_S + 60
        clock.run(scrub, 60)
    assert {*verified} == names
    assert len(verified) < 2 * len(names)
