"""The journal after power cuts, kills, corruption and disk errors, on a disk that loses what was not synced."""

import contextlib
import errno

import pytest

from chaos.sim.cluster.disk import MemoryDisk
from cluster.errors import Corrupt, Refused
from metaraft.journal.journal import JournalFailed
from metaraft.journal.records import HEADER_BYTES
from tests.metaraft.journal.model import (
    FOLDER,
    FRESH,
    JournalModel,
    create,
    history,
    history_with_resets,
    open_on,
    same,
    state_of,
)
from tests.metaraft.power_cuts import cuts, moments


@pytest.mark.exhaustive
def test_a_power_cut_at_any_call_and_any_byte_loses_nothing_synced() -> None:
    twin = JournalModel()
    seen = moments(lambda: history(twin), twin.disk, lambda: twin.synced)
    assert len(seen) > 60
    for disk, synced in seen:
        wanted = twin.states[synced:]
        for after in cuts(disk):
            found = state_of(open_on(after))
            assert any(same(found, state) for state in wanted)


@pytest.mark.slow
def test_a_kill_at_any_call_loses_nothing_synced_and_a_later_power_cut_nothing_recovered() -> None:
    twin = JournalModel()
    for disk, synced in moments(lambda: history(twin), twin.disk, lambda: twin.synced):
        killed = disk.kill()
        found = state_of(open_on(killed))
        assert any(same(found, state) for state in twin.states[synced:])
        again = killed.power_cut(lambda length: 0)
        assert state_of(open_on(again)) == found  # recovered entries are durable


@pytest.mark.exhaustive
def test_a_crash_while_opening_loses_nothing() -> None:
    twin = JournalModel()
    history(twin)
    twin.add(b"not synced")
    torn = twin.disk.kill()
    for disk, _ in moments(lambda: open_on(torn).close(), torn):
        for after in cuts(disk):
            assert twin.certain(state_of(open_on(after)))


@pytest.mark.exhaustive
def test_a_restart_of_the_log_is_atomic_under_power_cuts() -> None:
    twin = JournalModel()
    seen = moments(lambda: history_with_resets(twin), twin.disk, lambda: twin.synced)
    for disk, synced in seen:
        wanted = twin.states[synced:]
        for after in cuts(disk):
            found = state_of(open_on(after))
            assert any(same(found, state) for state in wanted)
        killed = disk.kill()
        found = state_of(open_on(killed))
        assert any(same(found, state) for state in wanted)
        assert state_of(open_on(killed.power_cut(lambda length: 0))) == found
    assert state_of(open_on(twin.disk.kill())) == twin.state


def test_a_log_never_restarts_below_an_acknowledged_entry() -> None:
    twin = JournalModel()
    history(twin)
    for index in (0, 1, twin.journal.last_index):
        with pytest.raises(Refused, match="cannot restart"):
            twin.journal.reset(index, 9)
    assert not twin.journal.dirty
    assert state_of(open_on(twin.disk.kill())) == state_of(twin.journal)


def test_a_restarted_log_keeps_term_and_vote_and_can_drop_the_older_segments() -> None:
    twin = JournalModel()
    twin.set_term(8, 1)
    for at in range(40):
        twin.add(b"%d" % at * 100)
        twin.sync()
    twin.reset(1000, 5)
    twin.sync()
    twin.journal.compact(1000)
    assert len([path for path in twin.disk.names_cached if path.suffix == ".segment"]) == 1
    journal = open_on(twin.disk.kill())
    assert (journal.term, journal.voted_for) == (8, 1)
    assert (journal.first_index, journal.last_index, journal.term_at(1000)) == (1000, 1000, 5)
    assert journal.entry(1000).data == b""
    journal.add(1001, 8, b"goes on")
    journal.sync()
    assert journal.entries(1000, 1002, 1000)[1].data == b"goes on"
    with pytest.raises(AssertionError):
        journal.truncate_from(1000)


@pytest.mark.slow
def test_a_crash_during_create_leaves_no_journal_or_a_new_one() -> None:
    made = MemoryDisk()
    for disk, _ in moments(lambda: create(made), made):
        for after in cuts(disk):
            with contextlib.suppress(Refused):  # it exists already
                create(after)
            assert state_of(open_on(after.kill())) == FRESH


def test_an_interrupted_cut_leaves_a_log_that_begins_earlier() -> None:
    twin = JournalModel()
    for at in range(30):
        twin.add(b"%d" % at * 60)
        twin.sync()
    last = twin.journal.last_index
    for disk, _ in moments(lambda: twin.journal.compact(last), twin.disk):
        for after in cuts(disk):
            found = state_of(open_on(after))
            assert same(found, twin.state)
            assert found.log[-1][0] == last


def flipped(disk: MemoryDisk) -> list[tuple[str, int, MemoryDisk]]:
    """(file, offset, disk) for each flipped bit; in segment headers for one bit of each byte."""
    found = []
    for path, file in disk.names_cached.items():
        for offset in range(len(file.cache)):
            for bit in range(8) if offset >= HEADER_BYTES else (offset % 8,):
                other = disk.kill()
                other.names_cached[path].cache[offset] ^= 1 << bit
                found.append((path.name, offset, other))
    return found


def short_history(twin: JournalModel) -> None:
    """Two segments and a few batches, small enough to flip every bit."""
    twin.set_term(1, 2)
    twin.add(b"one")
    twin.sync()
    twin.add(b"two" * 120)
    twin.sync()
    twin.add(b"three")
    twin.add(b"four")
    twin.truncate_from(5)
    twin.sync()
    twin.set_term(3, None)
    twin.add(b"five")
    twin.sync()


@pytest.mark.exhaustive
@pytest.mark.parametrize("marked", [True, False])
def test_a_flipped_bit_is_detected_unless_it_is_in_the_last_unmarked_batch(marked: bool) -> None:
    twin = JournalModel()
    short_history(twin)
    if marked:
        twin.write_sync_proof_record()
    assert (twin.marked == twin.synced) == marked
    refused = 0
    for name, offset, disk in flipped(twin.disk):
        try:
            found = state_of(open_on(disk))
        except Corrupt as error:
            refused += error.code == "JournalRot" and name in error.message
        else:
            assert any(same(found, state) for state in twin.states[twin.marked :]), (name, offset)
    assert refused > 2 * HEADER_BYTES


@pytest.mark.parametrize("lost", ["older", "newest"])
def test_a_missing_segment_is_refused(lost: str) -> None:
    twin = JournalModel()
    history(twin)
    disk = twin.disk.kill()
    paths = sorted(path for path in disk.names_cached if path.suffix == ".segment")
    assert len(paths) > 2
    del disk.names_cached[paths[1] if lost == "older" else paths[-1]]
    with pytest.raises(Corrupt, match="segment"):
        open_on(disk)


@pytest.mark.parametrize("segment", [0, 1])
@pytest.mark.exhaustive
def test_a_truncated_segment_is_refused_or_loses_only_the_tail_of_the_newest_one(segment: int) -> None:
    twin = JournalModel()
    short_history(twin)
    twin.write_sync_proof_record()
    twin.add(b"proves that the mark was synced")
    twin.sync()
    path = sorted(path for path in twin.disk.names_cached if path.suffix == ".segment")[segment]
    whole = len(twin.disk.names_cached[path].cache)
    for size in range(whole):
        disk = twin.disk.kill()
        del disk.names_cached[path].cache[size:]
        if segment == 0:
            with pytest.raises(Corrupt):
                open_on(disk)
            continue
        try:  # the newest one may lose its end; the rest must be an earlier state
            found = state_of(open_on(disk))
        except Corrupt:
            assert size < HEADER_BYTES + 40
        else:
            assert any(same(found, state) for state in twin.states)


FAILURES = ["write", "fdatasync", "allocate", "create", "rename", "sync_directory", "truncate", "unlink"]


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("failing", FAILURES)
@pytest.mark.exhaustive
def test_a_failed_disk_call_is_never_retried_and_loses_nothing_synced(failing: str, code: int) -> None:
    times, codes = 0, set()
    while True:
        twin = JournalModel()
        twin.disk.calls.clear()
        left = times

        def fail(name: str, twin: JournalModel = twin) -> None:
            nonlocal left
            if name == failing:
                left -= 1
                if left == -1:
                    raise OSError(code, "injected")

        twin.disk.on_call = fail
        try:
            history(twin)
        except JournalFailed as error:
            codes.add(error.errno)
        else:
            if left >= 0:  # there are no more such calls
                break
            times += 1  # it only checked for free space
            continue
        times += 1
        count = len(twin.disk.calls)
        for call in (
            twin.journal.sync,
            twin.journal.write_sync_proof_record,
            lambda twin=twin: twin.journal.compact(3),
            lambda twin=twin: twin.journal.add(twin.journal.last_index + 1, 9, b""),
            lambda twin=twin: twin.journal.set_term(9, None),
            lambda twin=twin: twin.journal.truncate_from(twin.journal.last_index),
            lambda twin=twin: twin.journal.entry(twin.journal.last_index),
        ):
            with pytest.raises(JournalFailed):
                call()
        assert len(twin.disk.calls) == count
        twin.disk.on_call = lambda name: None
        twin.journal.close()
        killed = twin.disk.kill()
        found = state_of(open_on(killed))
        assert twin.certain(found)
        assert state_of(open_on(killed.power_cut(lambda length: 0))) == found
        assert twin.certain(state_of(open_on(twin.disk.power_cut(lambda length: 0))))
    assert times > 0
    assert codes == {code}


def test_a_disk_error_while_opening_is_raised_and_releases_the_lock() -> None:
    twin = JournalModel()
    history(twin)
    twin.journal.close()
    failed = 0
    for at in range(100):
        disk = twin.disk.kill()
        left = at

        def fail(name: str) -> None:
            nonlocal left
            left -= 1
            if left == -1:
                raise OSError(errno.EIO, "injected")

        disk.on_call = fail
        try:
            open_on(disk).close()
        except JournalFailed:
            failed += 1
            disk.on_call = lambda name: None
            assert twin.certain(state_of(open_on(disk)))
        else:
            break
    assert failed > 10


def test_a_read_error_of_an_older_entry_fails_the_journal() -> None:
    twin = JournalModel()
    history(twin)
    twin.journal.close()
    journal = open_on(twin.disk)

    def fail(name: str) -> None:
        if name == "read":
            raise OSError(errno.EIO, "injected")

    twin.disk.on_call = fail
    with pytest.raises(JournalFailed):
        journal.entry(journal.first_index)
    with pytest.raises(JournalFailed):
        journal.sync()


def test_corruption_of_an_older_entry_is_detected_when_it_is_read() -> None:
    twin = JournalModel()
    for at in range(20):
        twin.add(b"entry %d " % at * 10)
        twin.sync()
    oldest = min(path for path in twin.disk.names_cached if path.suffix == ".segment")
    content = twin.disk.names_cached[oldest].cache
    content[content.index(b"entry 1 ")] ^= 1
    assert twin.journal.entry(2).data == b"entry 0 " * 10
    with pytest.raises(Corrupt, match=oldest.name):
        twin.journal.entry(3)
    with pytest.raises(Corrupt, match="offset"):
        twin.journal.entries(2, 20, 1 << 20)


def test_short_writes_are_continued() -> None:
    disk = MemoryDisk()
    disk.write_bytes_max = 7
    create(disk)
    twin = JournalModel(disk)
    history(twin)
    assert same(state_of(open_on(disk.power_cut(lambda length: 0))), twin.state)


def test_temporary_files_of_a_crash_are_removed() -> None:
    twin = JournalModel()
    twin.journal.close()
    twin.disk.create(FOLDER / "0000000000000002.segment.new")
    assert state_of(open_on(twin.disk)) == FRESH
    assert not any(path.suffix == ".new" for path in twin.disk.names_cached)
