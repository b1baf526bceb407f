"""The journal on a real disk: contents, locking, concurrency with a sync, and full disks."""

import errno
import os
import threading
import tracemalloc
from pathlib import Path
from random import Random
from typing import Any

import pytest

from cluster.disk import Disk
from cluster.errors import Corrupt, Refused
from cluster.limits import GIB, KIB, Limits
from metaraft.journal.entry_cache import EntryCache
from metaraft.journal.journal import Entry, Journal, JournalFailed
from tests.descriptors import watch_descriptors
from tests.disk import FaultyDisk
from tests.polling import TIMEOUT_S

OWNER: dict[str, Any] = {"cluster_id": "a-cluster", "slot": 1, "incarnation": "ef" * 16}
SMALL = Limits(journal_segment_bytes=4096, journal_cache_bytes=2000)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a new journal."""
    Journal.create(tmp_path / "journal", **OWNER)
    return tmp_path / "journal"


def opened(folder: Path, limits: Limits = SMALL, disk: FaultyDisk | None = None) -> Journal:
    """Open the folder's journal."""
    return Journal.open(folder, **OWNER, limits=limits, disk=disk)


def filled(journal: Journal, count: int, size: int = 100) -> None:
    """Add entries of term 1, with a sync after each."""
    for index in range(journal.last_index + 1, journal.last_index + 1 + count):
        journal.add(index, 1, index.to_bytes(4) * (size // 4))
        journal.sync()


def segments(folder: Path) -> list[str]:
    """Names of the segment files."""
    return sorted(path.name for path in folder.glob("*.segment"))


def test_a_tail_is_the_fewest_newest_segments_with_that_many_bytes(folder: Path) -> None:
    journal = opened(folder)
    assert journal.compaction_index_keeping_bytes(0) == journal.compaction_index_keeping_bytes(1 << 40) == 1
    filled(journal, 200)
    whole = len(segments(folder))
    for wanted in (1, 4096, 10_000):
        journal.compact(journal.compaction_index_keeping_bytes(wanted))
        left = len(segments(folder))
        assert journal.bytes >= wanted
        assert left - 1 <= -(-wanted // 4096) < whole
        journal.compact(journal.last_index)
        filled(journal, 200)
    journal.close()


def test_a_new_journal_has_an_empty_first_entry_and_no_vote(folder: Path) -> None:
    journal = opened(folder)
    assert (journal.first_index, journal.last_index, journal.term, journal.voted_for) == (1, 1, 0, None)
    assert journal.entry(1) == Entry(1, 0, b"")
    assert not journal.dirty
    journal.close()


def test_a_restart_keeps_synced_changes_and_loses_pending_ones(folder: Path) -> None:
    journal = opened(folder)
    journal.set_term(3, 2)
    journal.add(2, 3, b"kept")
    assert journal.dirty
    journal.sync()
    assert not journal.dirty
    journal.add(3, 3, b"not kept")
    journal.set_term(4, None)
    journal.close()
    journal = opened(folder)
    assert (journal.term, journal.voted_for, journal.last_index) == (3, 2, 2)
    assert journal.entry(2) == Entry(2, 3, b"kept")
    journal.close()


def test_entries_of_many_segments_are_read_from_memory_and_disk(folder: Path) -> None:
    journal = opened(folder)
    filled(journal, 300)
    assert len(segments(folder)) > 8
    for _ in range(2):
        found = journal.entries(1, 302, 1 << 30)
        assert found == [Entry(1, 0, b""), *[Entry(index, 1, index.to_bytes(4) * 25) for index in range(2, 302)]]
        journal.close()
        journal = opened(folder)
    assert len(journal.entries(5, 200, 10 * (100 + EntryCache.OVERHEAD_BYTES))) == 10
    assert len(journal.entries(5, 200, 99)) == 1
    assert journal.bytes == pytest.approx(sum(path.stat().st_size for path in folder.glob("*.segment")), abs=6000)
    for start, stop in ((0, 5), (302, 310), (5, 5)):
        with pytest.raises(IndexError):
            journal.entries(start, stop, 100)
    assert [journal.term_at(index) for index in (0, 1, 2, 301, 302)] == [None, 0, 1, 1, None]
    journal.close()


def test_a_truncation_into_an_older_segment_holds_after_a_restart(folder: Path) -> None:
    journal = opened(folder)
    filled(journal, 200)
    journal.truncate_from(20)
    assert journal.last_index == 19
    journal.set_term(5, 1)
    journal.add(20, 5, b"other")
    journal.sync()
    assert journal.entry(19) == Entry(19, 1, (19).to_bytes(4) * 25)
    journal.close()
    journal = opened(folder)
    assert journal.last_index == 20
    assert journal.entries(19, 21, 1000) == [Entry(19, 1, (19).to_bytes(4) * 25), Entry(20, 5, b"other")]
    assert journal.term_at(20) == 5
    journal.close()


def test_a_cut_drops_whole_segments_and_keeps_term_vote_and_the_last_entry(folder: Path) -> None:
    journal = opened(folder)
    journal.set_term(7, 3)
    filled(journal, 200)
    before, size = segments(folder), journal.bytes
    journal.compact(100)
    assert 70 < journal.first_index <= 100
    assert len(segments(folder)) < len(before)
    assert journal.bytes < size
    journal.compact(10_000)
    first = journal.first_index
    assert 2 < first <= journal.last_index == 201
    journal.close()
    journal = opened(folder)
    assert (journal.first_index, journal.last_index, journal.term, journal.voted_for) == (first, 201, 7, 3)
    assert journal.entry(201).data == (201).to_bytes(4) * 25
    with pytest.raises(IndexError):
        journal.entry(first - 1)
    journal.close()


def test_a_cut_can_be_made_segment_by_segment(folder: Path) -> None:
    journal = opened(folder)
    filled(journal, 200)
    whole = len(segments(folder))
    rounds = 1
    while journal.compact(150, 1):
        rounds += 1
        assert len(segments(folder)) == whole - rounds + 1
    first = journal.first_index
    assert rounds > 2
    assert not journal.compact(150)
    assert journal.first_index == first
    assert len(segments(folder)) == whole - rounds
    journal.close()


def test_a_cut_keeps_entries_until_those_that_replace_them_are_synced(folder: Path) -> None:
    journal = opened(folder)
    filled(journal, 200)
    journal.truncate_from(20)
    journal.add(20, 2, b"not synced")
    journal.compact(20)
    assert journal.first_index < 20
    journal.close()
    journal = opened(folder)
    assert journal.last_index == 201
    journal.close()


def test_a_mark_is_written_once_and_changes_no_state(folder: Path) -> None:
    journal = opened(folder)
    size = journal.bytes
    journal.write_sync_proof_record()
    assert journal.bytes == size  # the opening left a mark
    filled(journal, 1)
    size = journal.bytes
    journal.write_sync_proof_record()
    assert journal.bytes > size
    assert not journal.dirty
    size = journal.bytes
    journal.write_sync_proof_record()
    assert journal.bytes == size
    journal.add(3, 1, b"")
    journal.write_sync_proof_record()
    assert journal.dirty
    journal.close()


def test_changes_that_raft_never_makes_are_assertion_errors(folder: Path) -> None:
    journal = opened(folder)
    journal.set_term(2, 1)
    filled(journal, 3)
    with pytest.raises(AssertionError):
        journal.add(7, 2, b"gap")
    with pytest.raises(AssertionError):
        journal.add(5, 0, b"older term")
    with pytest.raises(AssertionError):
        journal.truncate_from(1)
    with pytest.raises(AssertionError):
        journal.set_term(1, None)
    with pytest.raises(AssertionError):
        journal.set_term(2, 3)
    assert not journal.dirty
    journal.close()


def test_a_journal_is_opened_by_one_process_at_a_time(folder: Path) -> None:
    journal = opened(folder)
    with pytest.raises(Refused, match="another process"):
        opened(folder)
    journal.close()
    opened(folder).close()


def test_opening_never_creates_a_journal_and_creating_never_replaces_one(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(Refused) as refusal:
        Journal.create(folder, **OWNER)
    assert refusal.value.code == "JournalExists"
    (tmp_path / "empty").mkdir()
    for missing in ("nowhere", "empty"):
        with pytest.raises(Refused) as refusal:
            opened(tmp_path / missing)
        assert refusal.value.code == "NoJournal"
    assert not (tmp_path / "nowhere").exists()


@pytest.mark.parametrize("other", [{"cluster_id": "another"}, {"slot": 2}, {"incarnation": "00" * 16}])
def test_the_journal_of_another_member_is_refused(folder: Path, other: dict[str, Any]) -> None:
    with pytest.raises(Refused) as refusal:
        Journal.open(folder, **(OWNER | other), limits=SMALL)
    assert refusal.value.code == "ForeignJournal"
    opened(folder).close()


def test_an_error_of_corruption_names_the_file_and_the_offset(folder: Path) -> None:
    journal = opened(folder)
    filled(journal, 100)
    journal.close()
    path = folder / segments(folder)[0]
    with path.open("r+b") as file:
        file.seek(1000)
        file.write(b"\xff")
    with pytest.raises(Corrupt, match=r"0000000000000001\.segment: invalid record at offset \d+") as corrupt:
        opened(folder)
    assert corrupt.value.code == "JournalRot"
    assert path.stat().st_size > 0


def test_a_closed_journal_refuses_calls_and_leaks_no_descriptor(folder: Path) -> None:
    left_open = watch_descriptors()
    journal = opened(folder)
    filled(journal, 200)
    journal.entries(1, 300, 1 << 20)
    journal.close()
    journal.close()
    assert left_open() == []
    with pytest.raises(JournalFailed, match="closed"):
        journal.sync()


def test_only_the_newest_entries_are_cached_and_all_pending_ones(folder: Path) -> None:
    journal = opened(folder, Limits(journal_segment_bytes=100_000, journal_cache_bytes=20_000))
    filled(journal, 1000)
    assert sum(journal._cache.get(index) is not None for index in range(1, 1002)) < 80
    for index in range(1002, 1502):
        journal.add(index, 1, bytes(100))
    assert all(journal._cache.get(index) for index in range(1002, 1502))  # not synced: they can be read nowhere else
    journal.sync()
    assert sum(journal._cache.get(index) is not None for index in range(1, 1502)) < 80
    assert len(journal.entries(1, 1502, 1 << 30)) == 1501
    journal.close()


def test_offsets_over_four_gibibytes(folder: Path) -> None:
    limits = Limits(journal_segment_bytes=16 * GIB, journal_cache_bytes=0)
    journal = opened(folder, limits)
    # A hole replaces the earlier records: writing 5 GiB would take minutes.
    journal._tail = journal._synced = journal._active.allocated = 5 * GIB
    filled(journal, 50)
    journal.truncate_from(40)
    filled(journal, 10)
    assert journal._index.find_entry_run(49)[0].position > 5 * GIB
    assert journal.bytes > 5 * GIB
    assert [entry.data[:4] for entry in journal.entries(2, 50, 1 << 20)] == [n.to_bytes(4) for n in range(2, 50)]
    journal.close()


@pytest.mark.parametrize("segment_bytes", [600, 1 << 20])
def test_changes_during_a_sync_belong_to_the_next_one(folder: Path, segment_bytes: int) -> None:
    disk = FaultyDisk()
    begun, ended = threading.Event(), threading.Event()
    journal = opened(folder, Limits(journal_segment_bytes=segment_bytes, journal_cache_bytes=0), disk)
    journal.set_term(2, 1)
    journal.add(2, 2, b"first")
    journal.add(3, 2, b"void soon")

    def wait(call: str, _: Path) -> None:
        if call == "fdatasync":
            begun.set()
            assert ended.wait(TIMEOUT_S)

    disk.fault = wait
    syncing = threading.Thread(target=journal.sync)
    syncing.start()
    assert begun.wait(TIMEOUT_S)
    journal.truncate_from(3)
    journal.add(3, 2, b"second")
    journal.set_term(3, None)
    assert [entry.data for entry in journal.entries(1, 4, 1000)] == [b"", b"first", b"second"]
    assert journal.dirty
    ended.set()
    syncing.join()
    assert journal.dirty
    assert [entry.data for entry in journal.entries(1, 4, 1000)] == [b"", b"first", b"second"]
    journal.sync()
    assert not journal.dirty
    journal.close()
    journal = opened(folder)
    assert [entry.data for entry in journal.entries(1, 4, 1000)] == [b"", b"first", b"second"]
    assert (journal.term, journal.voted_for) == (3, None)
    journal.close()


def test_concurrent_adding_reading_cutting_and_syncing(folder: Path) -> None:
    journal = opened(folder)
    done = threading.Event()
    errors: list[BaseException] = []

    def writes() -> None:
        try:
            while not done.is_set():
                journal.sync()
                journal.compact(journal.last_index - 300)
                journal.write_sync_proof_record()
        except BaseException as error:  # noqa: BLE001 - checked in the test's own thread
            errors.append(error)

    thread = threading.Thread(target=writes)
    thread.start()
    for index in range(2, 1500):
        journal.add(index, 1, index.to_bytes(4) * 20)
        if index % 50 == 0:
            start = max(journal.first_index + 40, index - 200)
            found = journal.entries(start, index, 10_000)
            assert [entry.data for entry in found] == [entry.index.to_bytes(4) * 20 for entry in found]
        if index % 350 == 0:
            journal.truncate_from(index - 5)
            for again in range(index - 5, index + 1):
                journal.add(again, 1, again.to_bytes(4) * 20)
    done.set()
    thread.join()
    assert errors == []
    journal.sync()
    first = journal.first_index
    journal.close()
    journal = opened(folder)
    assert (journal.first_index, journal.last_index) == (first, 1499)
    assert all(entry.data == entry.index.to_bytes(4) * 20 for entry in journal.entries(max(first, 2), 1500, 1 << 30))
    journal.close()


def fill(disk: FaultyDisk, code: int = errno.ENOSPC, *, makes_files: bool = False, is_quota: bool = False) -> None:
    """Fill the disk, or a quota, which statvfs(3) does not show; empty files can still be created if `makes_files`."""
    failing = ["allocate"] if makes_files else ["allocate", "create"]
    disk.fault = lambda call, path: OSError(code, os.strerror(code)) if call in failing else None
    disk.free_bytes = None if is_quota else 0


def clear(disk: FaultyDisk) -> None:
    """Make space again."""
    disk.fault = lambda call, path: None
    disk.free_bytes = None


def test_entries_fit_into_preallocated_space_when_the_disk_is_full(folder: Path) -> None:
    disk = FaultyDisk()
    limits = Limits(journal_segment_bytes=64 * KIB)
    journal = opened(folder, limits, disk)
    filled(journal, 40, 1000)
    journal.preallocate()
    fill(disk)
    journal.preallocate()  # there is no space, and nothing fails
    filled(journal, 20, 1000)
    clear(disk)
    journal.preallocate()
    filled(journal, 20, 1000)
    assert journal.last_index == 81
    journal.close()
    again = opened(folder, limits)
    assert again.last_index == 81
    again.close()


def test_preallocation_for_a_known_size_succeeds_or_reports_a_full_disk(folder: Path) -> None:
    disk = FaultyDisk()
    journal = opened(folder, Limits(journal_segment_bytes=64 * KIB), disk)
    assert journal.preallocate(200 * KIB)
    assert journal.preallocated.left >= 200 * KIB
    fill(disk)
    assert journal.preallocate(200 * KIB)
    assert not journal.preallocate(300 * KIB)
    journal.close()


def test_a_journal_opens_on_a_full_disk_and_uses_its_preallocated_space(folder: Path) -> None:
    filled(journal := opened(folder), 20)
    journal.close()
    disk, names = FaultyDisk(), set(folder.iterdir())
    for last, makes_files, code in ((21, False, errno.ENOSPC), (22, True, errno.ENOSPC), (23, True, errno.EDQUOT)):
        fill(disk, code, makes_files=makes_files)
        journal = opened(folder, disk=disk)
        assert journal.last_index == last
        journal.add(last + 1, journal.last_term, b"delete")
        journal.sync()
        journal.close()
        assert set(folder.iterdir()) == names


def test_a_start_on_a_full_disk_rewrites_the_last_batch_and_erases_its_torn_rest(folder: Path) -> None:
    class Recording(FaultyDisk):
        def write(self, fd, buffers, offset):
            written.extend(map(bytes, buffers))
            return super().write(fd, buffers, offset)

    journal, written = opened(folder, Limits()), []
    for index, data in enumerate((b"kept", b"torn", b"after"), 2):
        journal.add(index, 0, data)
    journal.sync()
    journal.close()
    (file,) = folder.glob("*.segment")
    file.write_bytes(file.read_bytes().replace(b"torn", bytes(4)))
    fill(disk := Recording())
    opened(folder, Limits(), disk).close()
    assert b"kept" in written[0]
    assert b"after" not in file.read_bytes()


def test_a_used_up_quota_is_treated_as_a_full_disk(folder: Path) -> None:
    disk = FaultyDisk()
    journal = opened(folder, Limits(journal_segment_bytes=64 * KIB), disk)
    fill(disk, errno.EDQUOT)
    journal.preallocate()
    filled(journal, 1)
    journal.close()


def test_a_disk_error_during_preallocation_fails_the_journal(folder: Path) -> None:
    disk = FaultyDisk()
    journal = opened(folder, Limits(journal_segment_bytes=64 * KIB), disk)
    filled(journal, 40, 1000)
    disk.fault = lambda call, path: OSError(errno.EIO, "injected") if call == "allocate" else None
    with pytest.raises(JournalFailed):
        journal.preallocate()
    with pytest.raises(JournalFailed):
        journal.sync()


@pytest.mark.parametrize("is_quota", [False, True])
@pytest.mark.parametrize("makes_files", [False, True])
def test_on_a_full_disk_the_journal_continues_in_the_last_segment(
    folder: Path, is_quota: bool, makes_files: bool
) -> None:
    disk = FaultyDisk()
    journal = opened(folder, Limits(journal_segment_bytes=64 * KIB, journal_cache_bytes=4096), disk)
    filled(journal, 300)
    journal.preallocate()
    fill(disk, makes_files=makes_files, is_quota=is_quota)
    before = segments(folder)
    filled(journal, 200)  # 140 bytes each: beyond the segment's size
    assert journal.bytes > 64 * KIB
    assert segments(folder) == before
    clear(disk)
    filled(journal, 1)
    assert len(segments(folder)) == len(before) + 1
    journal.close()
    journal = opened(folder)
    assert journal.entry(400).data == (400).to_bytes(4) * 25
    journal.close()


@pytest.mark.parametrize("segment_bytes", [4096, 600 * KIB])
def test_padding_changes_no_byte_of_a_segment_that_matters(folder: Path, segment_bytes: int) -> None:
    limits = Limits(journal_segment_bytes=segment_bytes)
    for _ in range(2):
        journal = opened(folder, limits)
        journal.pads_with_zeros = True
        filled(journal, 200, size=3000)
        active = journal._active
        assert active.padded <= active.allocated == active.path.stat().st_size
        assert active.padded >= active.end or segment_bytes == 4096
        journal.close()
    journal = opened(folder, limits)
    assert [entry.data for entry in journal.entries(2, 402, GIB)] == [
        index.to_bytes(4) * 750 for index in range(2, 402)
    ]
    journal.close()


class CountingDisk(Disk):
    bytes_read = 0

    def read(self, *arguments):
        self.bytes_read += len(data := super().read(*arguments))
        return data


LONG = Limits(journal_segment_bytes=256 * KIB, journal_cache_bytes=0)


def write_long_log(folder, count):
    journal = opened(folder, LONG)
    for index in range(2, count):
        journal.add(index, 1 + index // 3000, index.to_bytes(4) * (index % 9))
        if index % 1000 == 0:
            journal.sync()
    journal.sync()
    journal.close()


def test_a_skimmed_journal_reads_no_sealed_records_needs_no_memory_for_them_and_finds_each(folder):
    write_long_log(folder, 30_010)
    disk = CountingDisk()
    tracemalloc.start()
    journal = Journal.open(folder, **OWNER, limits=LONG, disk=disk, skim=True)
    traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/metaraft/journal/*")]).traces
    tracemalloc.stop()
    journal.verify_segments_from_index(30_005)
    assert disk.bytes_read < 3.1 * LONG.journal_segment_bytes < journal.bytes / 2  # the newest one is read three times
    assert sum(trace.size for trace in traces) < journal.last_index  # less than a byte for each entry
    for index in Random(1).sample(range(2, 30_010), 30):
        assert journal.entry(index) == Entry(index, 1 + index // 3000, index.to_bytes(4) * (index % 9))
    assert journal.estimate_bytes_after_index(journal.last_index) == 0
    assert journal.estimate_bytes_after_index(17_000) == pytest.approx(13_009 * 56, rel=0.01)
    journal.close()


def test_damage_in_a_skimmed_segment_is_found_where_its_entries_are_needed(folder):
    write_long_log(folder, 11_000)
    file = folder / segments(folder)[0]
    file.write_bytes(file.read_bytes().replace((800).to_bytes(4) * 8, bytes(32)))
    journal = Journal.open(folder, **OWNER, limits=LONG, skim=True)
    journal.verify_segments_from_index(7000)
    assert [journal.entry(index).index for index in (801, 799)] == [801, 799]
    for read in (journal.entry, journal.verify_segments_from_index):
        with pytest.raises(Corrupt, match="invalid record"):
            read(800)
    journal.close()


def test_a_segment_with_too_many_terms_for_a_summary_is_read_in_full(folder):
    journal = opened(folder)
    for index in range(2, 100):
        journal.add(index, index, bytes(50))
    journal.sync()
    journal.close()
    journal = Journal.open(folder, **OWNER, limits=SMALL, skim=True)
    assert len(segments(folder)) == 2
    assert [journal.term_at(index) for index in range(2, 100)] == list(range(2, 100))
    journal.close()
