"""A member verifies each snapshot: a corrupt, stale, foreign or truncated one is refused and fetched again or resumed;
after a valid one the process ends with a marker."""

import contextlib
import copy
import errno
import itertools
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from cluster.disk import Disk
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.limits import Limits
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import (
    Method,
    SnapshotPiece,
    decode_snapshot_piece,
    decode_snapshot_request,
    encode,
)
from metaraft.rows.lmdb import LmdbReader
from metaraft.snapshot import fetch
from metaraft.snapshot.batches import RowBatch
from metaraft.snapshot.fetch import SnapshotFetcher
from metaraft.snapshot.install import MARKER_FILE, RestartToInstall, fetched_snapshot_path, finish_snapshot_install
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.applier import DiskFailed
from metaraft.storage.inspect import read_database_identity
from tests.metaraft.databases import CLUSTER, new_store, open_store, run
from tests.metaraft.full_disk import files_of_at_most
from tests.metaraft.snapshot.snapshot_files import create_snapshot

ENTRIES = 80


class Leader:
    """A leader that sends batches of rows. `spoil` may change or withhold a batch (by the number of its request);
    `offers` are used one after the other, the last one repeatedly."""

    def __init__(self, folder: Path) -> None:
        store = new_store(folder / "leader")
        store.apply(list(itertools.islice(run(3), ENTRIES)))
        self.snapshot = create_snapshot(store, file := folder / "copy")
        with open_snapshot(file) as txn:
            rows, stored = list(txn.cursor()), read_database_identity(LmdbReader(txn), file)
        groups = list(itertools.batched(rows, len(rows) // 20, strict=False))
        self.batches = [RowBatch([], list(group), stored, 0.0, group is groups[-1]) for group in groups]
        self.facts = store.summarize()
        store.close()
        self.offers = [self.snapshot]
        self.spoil: Callable[[int, RowBatch], RowBatch] = lambda number, piece: piece
        self.asked = 0
        self.refused: list[str] = []
        self.under_way: set[int] = set()  # numbers of the offers that are not ready yet
        self.read: list[SnapshotPiece] = []
        self.done = 0

    async def call(self, slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        """As the channel's `call`."""
        await trio.lowlevel.checkpoint()
        assert slot == 2
        match method:
            case Method.SNAPSHOT_OFFER:
                wanted = decode_snapshot_request(body)
                assert wanted.last_index >= 1
                self.asked += 1
                self.refused.append(wanted.refused)
                if self.asked in self.under_way:
                    raise Unavailable("CopyUnderWay", "the copy is being created")
                return encode(self.offers.pop(0) if len(self.offers) > 1 else self.offers[0])
            case Method.SNAPSHOT_READ:
                self.read.append(piece := decode_snapshot_piece(body))
                return encode(self.spoil(len(self.read), self.batches[piece.offset]))
            case _:
                self.done += 1
                return b""


class Lagging:
    """A member with a fresh journal and an empty database."""

    def __init__(self, folder: Path, leader: Leader) -> None:
        self.folder = folder
        new_store(folder / "store").close()
        Journal.create(folder / "journal", cluster_id=CLUSTER, slot=1, incarnation="i")
        self.journal = self.open_journal()
        self.fetcher = SnapshotFetcher(folder, self.journal, cluster_id=CLUSTER, call=leader.call)

    def open_journal(self) -> Journal:
        """The journal, open for one process."""
        return Journal.open(self.folder / "journal", cluster_id=CLUSTER, slot=1, incarnation="i", limits=Limits())

    @property
    def marked(self) -> bool:
        """Whether a snapshot is to be installed."""
        return (self.folder / MARKER_FILE).exists()

    async def fetch(self) -> None:
        """Fetch until the process would end."""
        self.fetcher.set_snapshot_needed(2, needed=True)
        with pytest.raises(RestartToInstall):
            await self.fetcher.run()

    async def fetch_in_vain(self, attempts: Callable[[], bool]) -> None:
        """Fetch until `attempts` is true; the process must not end before."""
        self.fetcher.set_snapshot_needed(2, needed=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.fetcher.run)
            while not attempts():  # noqa: ASYNC110 - no event has the count
                await trio.sleep(0.5)
            nursery.cancel_scope.cancel()
        assert not self.marked

    def install(self, leader: Leader) -> None:
        """Do what the next start does; the database must then be the leader's, and the log continue after it."""
        self.journal.close()
        journal = self.open_journal()
        assert finish_snapshot_install(self.folder, journal, Disk()).set_hash == leader.snapshot.set_hash
        assert (journal.first_index, journal.last_index, journal.term_at(ENTRIES)) == (ENTRIES, ENTRIES, 1)
        store = open_store(self.folder / "store")
        facts = store.summarize()
        assert (facts.applied, facts.set_hash) == (leader.facts.applied, leader.facts.set_hash)
        store.apply(list(itertools.islice(run(3), ENTRIES, ENTRIES + 20)))
        store.verify_rows()
        store.close()
        journal.close()


def with_changed_row(batch: RowBatch) -> RowBatch:
    *others, (key, value) = batch.rows
    return msgspec.structs.replace(batch, rows=[*others, (key, value[:-1] + bytes([value[-1] ^ 4]))])


@pytest.fixture
def leader(tmp_path: Path) -> Leader:
    return Leader(tmp_path)


@pytest.fixture
def lagging(tmp_path: Path, leader: Leader) -> Lagging:
    """A member that needs it."""
    (tmp_path / "lagging").mkdir()
    return Lagging(tmp_path / "lagging", leader)


async def test_a_snapshot_is_fetched_marked_and_installed_by_the_next_start(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    await lagging.fetch()
    assert leader.done == 1
    assert [piece.offset for piece in leader.read] == list(range(len(leader.batches)))
    lagging.install(leader)


async def test_a_snapshot_corrupted_in_transfer_is_refused_and_fetched_again(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    leader.spoil = lambda number, batch: with_changed_row(batch) if number == 5 else batch
    leader.under_way = {2}
    await lagging.fetch()
    assert (leader.asked, leader.done) == (3, 1)
    assert leader.refused == ["", leader.snapshot.blake3, ""]
    assert [piece.offset for piece in leader.read].count(0) == 2
    lagging.install(leader)


async def test_the_leader_is_informed_of_a_refused_snapshot_until_it_responds(
    leader: Leader, lagging: Lagging, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    real, lost = leader.call, [2]

    async def call(slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        answer = await real(slot, method, body, deadline)
        if method == Method.SNAPSHOT_OFFER and leader.asked in lost:
            raise OutcomeUnknown("ConnectionLost", "the connection was lost")
        return answer

    leader.spoil = lambda number, batch: with_changed_row(batch) if number == 5 else batch
    monkeypatch.setattr(lagging.fetcher, "_call", call)
    await lagging.fetch()
    blake3 = leader.snapshot.blake3
    assert leader.refused == ["", blake3, blake3]


async def test_a_disk_error_during_verification_ends_the_member(
    leader: Leader, lagging: Lagging, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    def unreadable(*_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(fetch, "verify_snapshot_in_thread", unreadable)
    lagging.fetcher.set_snapshot_needed(2, needed=True)
    with pytest.raises(DiskFailed, match="Input/output error"):
        await lagging.fetcher.run()


async def test_an_interrupted_transfer_is_resumed(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    def cut(number: int, piece: RowBatch) -> RowBatch:
        if number == 8:
            raise OutcomeUnknown("ConnectionLost", "the connection was lost")
        return piece

    leader.spoil = cut
    await lagging.fetch()
    assert leader.asked == 2
    offsets = [piece.offset for piece in leader.read]
    assert offsets.count(0) == 1
    assert len(offsets) <= len(leader.batches) + fetch.BATCHES_PER_WRITE  # unwritten batches are read again
    lagging.install(leader)


async def test_a_member_turns_to_the_new_leader_only_when_the_previous_one_fails_repeatedly(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    asked = []

    async def call(slot: int, method: Method, body: bytes, deadline: float) -> bytes:
        lagging.fetcher.set_snapshot_needed(2, needed=True)
        if slot == 2:
            return await leader.call(slot, method, body, deadline)
        asked.append(method)
        raise Unavailable("CopyUnderWay" if len(asked) <= 10 else "NotConnected", "of the previous leader")

    lagging.fetcher = SnapshotFetcher(lagging.folder, lagging.journal, cluster_id=CLUSTER, call=call)
    lagging.fetcher.set_snapshot_needed(3, needed=True)
    with pytest.raises(RestartToInstall):
        await lagging.fetcher.run()
    assert asked == [Method.SNAPSHOT_OFFER] * (10 + fetch.FAILURES_MAX)


async def test_a_transfer_that_filled_the_disk_restarts_when_there_is_space(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    with contextlib.ExitStack() as full:

        def emptied(number: int, piece: RowBatch) -> RowBatch:
            if leader.asked == 2:
                full.close()
            return piece

        leader.spoil = emptied
        full.enter_context(files_of_at_most(leader.snapshot.size // 2))
        await lagging.fetch()
    assert leader.refused == ["", ""]
    assert [piece.offset for piece in leader.read].count(0) == 2
    lagging.install(leader)


async def test_a_sync_that_found_the_disk_full_is_not_repeated_on_the_same_file(
    leader: Leader, lagging: Lagging, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    real, errors = fetch.write_row_batches_to_file, [OSError(errno.ENOSPC, "No space left on device")]

    def write(file: Path, batches: list[RowBatch]) -> int:
        size = real(file, batches)
        if batches[-1].is_last and errors:
            raise errors.pop()
        return size

    monkeypatch.setattr(fetch, "write_row_batches_to_file", write)
    await lagging.fetch()
    assert [piece.offset for piece in leader.read].count(0) == 2
    assert leader.refused == ["", ""]
    lagging.install(leader)


async def test_another_snapshot_is_fetched_from_its_start(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    def gone(number: int, piece: RowBatch) -> RowBatch:
        if number == 8:
            raise Unavailable("NoSuchCopy", "this copy is not kept here any more")
        return piece

    leader.spoil = gone
    leader.offers.insert(0, msgspec.structs.replace(leader.snapshot, blake3="00" * 32))
    await lagging.fetch()
    assert [piece.offset for piece in leader.read].count(0) == 2
    lagging.install(leader)


@pytest.mark.parametrize(
    "wrong",
    [{"index": 1}, {"index": 0}, {"cluster_id": "another"}, {"size": 1 << 60}],
    ids=["of the log's last entry", "of one before it", "of another cluster", "for which there is no free space"],
)
async def test_a_snapshot_that_cannot_be_installed_is_not_read(
    leader: Leader, lagging: Lagging, wrong: dict[str, object], autojump_clock: trio.testing.MockClock
) -> None:
    leader.offers = [msgspec.structs.replace(leader.snapshot, **wrong)]
    await lagging.fetch_in_vain(lambda: leader.asked > 2)
    assert not leader.read


@pytest.mark.parametrize("wrong", [{"index": ENTRIES + 1}, {"term": 2}, {"set_hash": bytes(16)}])
@pytest.mark.exhaustive
async def test_a_snapshot_that_differs_from_its_description_is_never_marked(
    leader: Leader, lagging: Lagging, wrong: dict[str, object], autojump_clock: trio.testing.MockClock
) -> None:
    last = leader.batches[-1]
    leader.batches[-1] = msgspec.structs.replace(last, stored=copy.replace(last.stored, **wrong))
    await lagging.fetch_in_vain(lambda: leader.asked > 2)
    assert leader.read
    assert not leader.done


async def test_rows_missing_at_the_leader_are_detected_by_the_receiver(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    leader.batches[5].rows.pop()
    await lagging.fetch_in_vain(lambda: leader.asked > 2)
    assert not leader.done


async def test_a_member_that_has_caught_up_by_the_log_installs_no_snapshot(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    def caught_up(number: int, piece: RowBatch) -> RowBatch:
        if number == 8:
            lagging.fetcher.set_snapshot_needed(2, needed=False)
        return piece

    leader.spoil = caught_up
    await lagging.fetch_in_vain(lambda: leader.done > 0)
    assert not fetched_snapshot_path(lagging.folder).exists()


async def test_entries_acknowledged_during_the_transfer_are_kept(
    leader: Leader, lagging: Lagging, autojump_clock: trio.testing.MockClock
) -> None:
    def acknowledge(number: int, piece: RowBatch) -> RowBatch:
        if number == 8:
            for index in range(2, ENTRIES + 2):
                lagging.journal.add(index, 0, b"from another leader")
            lagging.journal.sync()
        return piece

    leader.spoil = acknowledge
    await lagging.fetch_in_vain(lambda: leader.asked > 1)
    assert leader.done


async def test_followers_are_asked_before_the_leader(leader, lagging, autojump_clock):
    asked = []

    async def call(slot, *rest):
        asked.append(slot)
        if slot != 2:
            raise Unavailable("CopyFailed", "no free space")
        return await leader.call(slot, *rest)

    fetcher = SnapshotFetcher(lagging.folder, lagging.journal, cluster_id=CLUSTER, call=call)
    fetcher.set_snapshot_needed(2, needed=True, followers=(3, 4))
    with pytest.raises(RestartToInstall):
        await fetcher.run()
    assert asked[:3] == [3, 4, 2]


async def test_a_snapshot_whose_log_was_released_is_given_up_with_a_reason(leader, lagging, autojump_clock):
    def release(number, piece):
        lagging.fetcher.set_snapshot_needed(2, needed=True, index_min=ENTRIES + 1)
        return piece

    leader.spoil = release
    await lagging.fetch_in_vain(lambda: leader.asked > 1)
    assert not any(leader.refused)
    assert "too little space to keep its log" in lagging.fetcher.progress(0).failure
