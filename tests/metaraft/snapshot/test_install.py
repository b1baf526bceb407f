"""Installing a snapshot, interrupted at any call by a kill or a power failure: the member has its old log and database,
or the snapshot and a log that starts there, and the next start completes it; term and vote stay."""

import itertools
from pathlib import Path

import msgspec
import pytest

from chaos.sim.cluster.disk import MemoryDisk
from cluster.disk import Disk, write_all
from cluster.errors import Corrupt, Refused
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot.install import MARKER_FILE, fetched_snapshot_path, finish_snapshot_install, write_install_marker
from metaraft.snapshot.snapshot_file import SnapshotInfo
from tests.metaraft.journal.model import FOLDER, JournalModel, State, open_on, state_of
from tests.metaraft.power_cuts import cuts, moments

MEMBER = FOLDER.parent
DATABASE = MEMBER / "store" / DATA_FILE
COPY = SnapshotInfo("a-cluster", 50, 6, "00" * 16, 4, "11" * 32)
OLD, NEW = b"old!", b"copy"


def put(disk: Disk, path: Path, content: bytes) -> None:
    """Write a file, synced."""
    descriptor = disk.create(path)
    write_all(disk, descriptor, content, 0)
    disk.fsync(descriptor)
    disk.close(descriptor)
    disk.sync_directory(path.parent)


def content(disk: MemoryDisk, path: Path) -> bytes | None:
    """The content of a file; None if it is missing."""
    file = disk.names_cached.get(path)
    return None if file is None else bytes(file.cache)


def lagging() -> JournalModel:
    """A member's journal, and its database, on a disk."""
    twin = JournalModel()
    put(twin.disk, DATABASE, OLD)
    twin.set_term(7, 1)
    for at in range(12):
        twin.add(b"entry %d" % at * 20)
        twin.sync()
    twin.write_sync_proof_record()
    return twin


def marked(snapshot: SnapshotInfo = COPY) -> JournalModel:
    """The same, with a marked snapshot."""
    twin = lagging()
    put(twin.disk, fetched_snapshot_path(MEMBER), NEW)
    write_install_marker(MEMBER, snapshot, twin.journal, twin.disk)
    return twin


def start(disk: MemoryDisk) -> tuple[State, bytes | None]:
    """What a complete start finds: the journal's state and the database."""
    journal = open_on(disk)
    finish_snapshot_install(MEMBER, journal, disk)
    found = state_of(journal)
    journal.close()
    assert state_of(open_on(disk.kill())) == found
    leftovers = {path.name for path in disk.names_cached if not path.name.endswith(".segment")}
    assert leftovers <= {DATA_FILE, "lock"}
    return found, content(disk, DATABASE)


BEGUN_AGAIN = State(((50, 6, b""),), 7, 1), NEW


def test_a_start_installs_a_marked_snapshot_and_the_next_one_does_nothing() -> None:
    twin = marked()
    disk = twin.disk.kill()
    assert start(disk) == start(disk) == BEGUN_AGAIN
    assert finish_snapshot_install(MEMBER, open_on(disk.kill()), disk) is None


@pytest.mark.exhaustive
def test_a_start_interrupted_anywhere_is_completed_by_the_next_one() -> None:
    twin = marked()
    disk = twin.disk.kill()
    seen = moments(lambda: start(disk), disk)
    assert len(seen) > 10
    for moment, _ in seen:
        for crashed in (moment.kill(), *cuts(moment)):
            assert start(crashed) == BEGUN_AGAIN


def test_repeatedly_interrupted_starts_lead_to_the_same_state() -> None:
    twin = marked()
    disk = twin.disk.kill()

    class Killed(BaseException):
        pass

    for calls in itertools.count(1):
        left = calls

        def count(name: str) -> None:
            nonlocal left
            left -= 1
            if not left:
                raise Killed

        disk = disk.power_cut(lambda length: 0)
        disk.on_call = count
        try:
            assert start(disk) == BEGUN_AGAIN
        except Killed:
            continue
        break
    assert calls > 10


@pytest.mark.slow
def test_an_interrupted_marker_is_complete_or_missing() -> None:
    twin = lagging()
    put(twin.disk, fetched_snapshot_path(MEMBER), NEW)
    as_before = state_of(twin.journal), OLD
    seen = moments(lambda: write_install_marker(MEMBER, COPY, twin.journal, twin.disk), twin.disk)
    ends = [start(crashed) for moment, _ in seen for crashed in (moment.kill(), *cuts(moment))]
    assert all(end in (as_before, BEGUN_AGAIN) for end in ends)
    assert ends[0] == as_before
    assert ends[-1] == BEGUN_AGAIN


def test_an_unmarked_snapshot_is_removed() -> None:
    twin = lagging()
    put(twin.disk, fetched_snapshot_path(MEMBER), b"half of a co")
    put(twin.disk, MEMBER / f"{MARKER_FILE}.new", b"half of a mark")
    assert start(twin.disk.kill()) == (state_of(twin.journal), OLD)


@pytest.mark.parametrize("index", [1, 12, 13])
def test_a_snapshot_that_does_not_go_beyond_the_log_is_not_marked(index: int) -> None:
    twin = lagging()
    assert twin.journal.last_index == 13
    put(twin.disk, fetched_snapshot_path(MEMBER), NEW)
    with pytest.raises(Refused, match="but this member's log already reaches"):
        write_install_marker(MEMBER, msgspec.structs.replace(COPY, index=index), twin.journal, twin.disk)
    assert MEMBER / MARKER_FILE not in twin.disk.names_cached


def test_entries_acknowledged_after_the_marker_are_kept_and_a_stale_snapshot_is_dropped() -> None:
    twin = marked(SnapshotInfo("a-cluster", 14, 7, "00" * 16, 4, "11" * 32))
    twin.add(b"acknowledged before the process ended")
    twin.sync()
    assert start(twin.disk.kill()) == (state_of(twin.journal), OLD)


def test_a_member_takes_over_the_snapshots_term_without_a_vote_in_it() -> None:
    twin = marked(SnapshotInfo("a-cluster", 50, 9, "00" * 16, 4, "11" * 32))
    assert start(twin.disk.kill()) == (State(((50, 9, b""),), 9, None), NEW)


@pytest.mark.exhaustive
def test_a_corrupt_marker_prevents_the_start() -> None:
    twin = marked()
    whole = content(twin.disk, MEMBER / MARKER_FILE)
    assert whole is not None
    for bit in range(8 * len(whole)):
        disk = twin.disk.kill()
        disk.names_cached[MEMBER / MARKER_FILE].cache[bit // 8] ^= 1 << bit % 8
        with pytest.raises(Corrupt, match="install is corrupt"):
            start(disk)


def test_a_marker_without_its_snapshot_prevents_the_start_and_leaves_the_log_as_it_is() -> None:
    twin = marked()
    disk = twin.disk.kill()
    del disk.names_cached[fetched_snapshot_path(MEMBER)]
    with pytest.raises(Corrupt, match="is missing"):
        start(disk)
    assert state_of(open_on(disk.kill())) == state_of(twin.journal)
