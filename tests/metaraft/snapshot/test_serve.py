"""A member sends each requester a snapshot while it makes it, at the allowed rate, and ends an unused one."""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing
from blake3 import blake3
from structlog.testing import capture_logs

from cluster.config import UnixAddress
from cluster.disk import Disk
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import KIB, Limits
from cluster.rpc.frames import Frame, Kind
from cluster.rpc.server import Peer, Request
from metaraft.journal.journal import Journal
from metaraft.protocol.messages import Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.rows.schema import STATE_KEY
from metaraft.snapshot import fetch, serve
from metaraft.snapshot.batches import RowBatch
from metaraft.snapshot.copier import DatabaseCopier, DatabaseCopy
from metaraft.snapshot.install import RestartToInstall, finish_snapshot_install
from metaraft.snapshot.serve import COPY_FILE, PIECE_BYTES_MAX, SnapshotServer
from metaraft.snapshot.snapshot_file import SnapshotInfo, verify_snapshot
from metaraft.storage.database import Store
from tests.metaraft.databases import CLUSTER, new_store, open_store, run
from tests.polling import until

ENTRIES = 80
FAST = Limits()
PIECE = 4 * KIB

_decode_copied = msgspec.msgpack.Decoder(SnapshotInfo).decode


def request(body: bytes, slot: int = 2) -> Request:
    """A request of a member."""
    frame = Frame(Kind.REQUEST, 0, 1, 1000, b"", 1, body)
    return Request(frame, float("inf"), Peer(f"meta-{slot}", UnixAddress("/s")))


def slot_of(asked: Request) -> int:
    """Slots 1 to 3 are members."""
    slot = int(asked.peer.name.removeprefix("meta-"))
    if slot > 3:
        raise Refused("NotAMember", "no member")
    return slot


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(serve, "PIECE_BYTES_MAX", PIECE)


class World:
    """A member's snapshots."""

    def __init__(self, folder: Path, store: Store, limits: Limits) -> None:
        self.store = store
        self.snapshots = SnapshotServer(DatabaseCopier(store, limits), folder, slot_of=slot_of)

    async def offer(self, last_index=1, slot=2, refused="", *, in_batches=True) -> SnapshotInfo:
        """Request until there is one; the first request reports a refused one."""

        async def ask() -> bytes | None:
            nonlocal refused
            wanted, refused = SnapshotRequest(last_index, refused, takes_batches=in_batches), ""
            try:
                return await self.snapshots.handle_snapshot_offer(request(encode(wanted), slot))
            except Unavailable as error:
                if error.code != "CopyUnderWay":
                    raise
                return None

        return _decode_copied(await until(ask))

    async def read(self, snapshot: SnapshotInfo, offset: int, length: int, slot: int = 2) -> bytes:
        return await self.snapshots.handle_snapshot_read(
            request(encode(SnapshotPiece(snapshot.blake3, offset, length)), slot)
        )

    async def done(self, snapshot: SnapshotInfo, slot: int = 2) -> None:
        """The member has all of it."""
        await self.snapshots.handle_snapshot_done(request(encode(SnapshotPiece(snapshot.blake3)), slot))

    async def read_metrics_of_all_processes(self, snapshot, slot=2):
        return b"".join([await self.read(snapshot, at, 3000, slot) for at in range(0, snapshot.size, 3000)])

    def write(self):
        self.store.apply(list(itertools.islice(run(3), self.store.applied, self.store.applied + 5)))

    async def until_copies(self, count):
        """Wait until this many copies run."""
        await until(lambda: len(self.store.spools.open) == count)

    async def call(self, _slot, method, body, _deadline):
        handlers = {
            Method.SNAPSHOT_OFFER: self.snapshots.handle_snapshot_offer,
            Method.SNAPSHOT_READ: self.snapshots.handle_snapshot_read,
        }
        return await handlers.get(method, self.snapshots.handle_snapshot_done)(request(body))


@asynccontextmanager
async def serving(folder: Path, limits: Limits = FAST) -> AsyncIterator[World]:
    store = new_store(folder / "store")
    store.apply(list(itertools.islice(run(3), ENTRIES)))
    world = World(folder, store, limits)
    async with trio.open_nursery() as nursery:
        await nursery.start(world.snapshots.run)
        yield world
        nursery.cancel_scope.cancel()
    store.close()


@pytest.mark.parametrize("fault", ["none", "lost response", "damaged row", "no batch"])
async def test_a_member_gets_the_batches_of_a_changing_database_and_installs_them(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(fetch, "RETRY_S", 0)
    numbers, shares = [], []

    async def call(slot, method, body, deadline):
        response = await world.call(slot, method, body, deadline)
        if method == Method.SNAPSHOT_READ and (piece := msgspec.msgpack.decode(body, type=SnapshotPiece)).length:
            numbers.append(piece.offset)
            shares.append(fetcher.progress(0).bytes_done)
            if len(numbers) == 1:
                await until(lambda: world.snapshots._transfers[2]._made > serve.PIECES_AHEAD)  # the copy waits
                world.write()
            if len(numbers) == 6 and fault == "lost response":
                raise OutcomeUnknown("ConnectionLost", "the connection was lost")
            batch = msgspec.msgpack.decode(response, type=RowBatch)
            if batch.is_last and numbers.count(0) == 1 and fault == "damaged row":
                batch.changes.append((STATE_KEY, b"no valid row"))
                return encode(batch)
            if len(numbers) == 6 and fault == "no batch":
                return b"?"
        return response

    async with serving(tmp_path) as world:
        new_store((folder := tmp_path / "lagging") / "store").close()
        Journal.create(folder / "journal", cluster_id=CLUSTER, slot=1, incarnation="i")
        journal = Journal.open(folder / "journal", cluster_id=CLUSTER, slot=1, incarnation="i", limits=FAST)
        fetcher = fetch.SnapshotFetcher(folder, journal, cluster_id=CLUSTER, call=call)
        fetcher.set_snapshot_needed(2, needed=True)
        with pytest.raises(RestartToInstall):
            await fetcher.run()
        wanted = world.store.verify_rows()
    assert numbers.count(0) == (1 if fault in ("none", "lost response") else 2)
    assert max(shares) > 0
    with closing(journal):
        assert finish_snapshot_install(folder, journal, Disk()).index == ENTRIES + 5
    with closing(open_store(folder / "store")) as installed:
        assert installed.verify_rows() == wanted


async def test_a_standby_gets_a_file_with_its_hash_in_the_offer(tmp_path):
    async with serving(tmp_path) as world:
        snapshot = await world.offer(in_batches=False)
        assert (snapshot.index, snapshot.term) == (ENTRIES, 1)
        assert [file.name for file in tmp_path.iterdir()] == ["store"]
        world.write()
        assert await world.offer(in_batches=False) == snapshot
        content = await world.read_metrics_of_all_processes(snapshot)
        assert snapshot.blake3 == blake3(content).hexdigest()
        assert (await world.offer(ENTRIES, in_batches=False)).index == ENTRIES + 5
    (tmp_path / "received").write_bytes(content)
    verify_snapshot(tmp_path / "received", snapshot)


async def test_recent_pieces_can_be_read_again_and_an_older_one_needs_a_new_snapshot(tmp_path, monkeypatch):
    monkeypatch.setattr(serve, "PIECE_BYTES_MAX", 200)
    async with serving(tmp_path) as world:
        snapshot = await world.offer()
        assert await world.read(snapshot, 16, 1)
        assert await world.read(snapshot, 8, 1)
        with pytest.raises(Unavailable, match="no longer exists"):
            await world.read(snapshot, 0, 1)
        assert await world.read(await world.offer(), 0, 1)


async def test_only_a_refused_snapshot_is_replaced(tmp_path: Path) -> None:
    async with serving(tmp_path) as world:
        first = await world.offer()
        world.write()
        assert await world.offer(last_index=ENTRIES) == first  # it ends at a later entry than its offer
        assert await world.offer(refused=first.blake3) != first
        with pytest.raises(Unavailable, match="no longer exists"):
            await world.read(first, 0, 10)


async def test_no_snapshot_is_created_for_a_member_that_has_all_applied_entries(tmp_path: Path) -> None:
    async with serving(tmp_path) as world:
        with pytest.raises(Unavailable, match="nothing beyond"):
            await world.offer(last_index=ENTRIES)


async def test_only_members_are_served(tmp_path: Path) -> None:
    async with serving(tmp_path) as world:
        snapshot = await world.offer()
        for ask in (world.offer(slot=4), world.read(snapshot, 0, 1, slot=4), world.done(snapshot, slot=4)):
            with pytest.raises(Refused, match="no member"):
                await ask


@pytest.mark.parametrize(("offset", "length"), [(-1, 1), (0, -1), (0, PIECE_BYTES_MAX + 1), (1 << 40, 1)])
async def test_an_impossible_range_is_refused(tmp_path: Path, offset: int, length: int) -> None:
    async with serving(tmp_path) as world:
        with pytest.raises(Refused, match="cannot read"):
            await world.read(await world.offer(), offset, length)


@pytest.mark.parametrize("method", [Method.SNAPSHOT_OFFER, Method.SNAPSHOT_READ])
async def test_an_undecodable_request_is_refused(tmp_path: Path, method: Method) -> None:
    async with serving(tmp_path) as world:
        handler = (
            world.snapshots.handle_snapshot_offer
            if method == Method.SNAPSHOT_OFFER
            else world.snapshots.handle_snapshot_read
        )
        for body in (b"", b"\xc1", encode("x"), b"\x91\xa1\xff"):
            with pytest.raises(TrilithError, match="cannot be decoded"):
                await handler(request(body))


async def test_pieces_are_sent_at_the_limited_rate_to_all_members_together(tmp_path: Path) -> None:
    async with serving(tmp_path, Limits(snapshot_bytes_per_s=20 * PIECE)) as world:
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for slot in (2, 3):
                nursery.start_soon(world.read, await world.offer(slot=slot), 2, 1, slot)
        assert trio.current_time() - began >= 0.29


async def test_a_snapshot_ends_when_its_requester_has_it_or_is_silent(tmp_path, clock) -> None:
    async with serving(tmp_path) as world:
        snapshot = await world.offer()
        await world.read(snapshot, 0, 1)
        await world.read(await world.offer(slot=3), 0, 1, slot=3)
        await world.until_copies(2)
        with capture_logs() as logs:
            await world.done(snapshot)
            await world.until_copies(1)
            clock.jump(serve.NO_PROGRESS_TIMEOUT_S)
            await world.until_copies(0)
        assert [line["event"] for line in logs] == ["snapshot_fetched"]


async def test_the_file_that_a_killed_member_left_is_removed(tmp_path: Path) -> None:
    (tmp_path / COPY_FILE).write_bytes(b"half of a copy")
    async with serving(tmp_path):
        await until(lambda: not (tmp_path / COPY_FILE).exists())


async def test_a_failed_snapshot_is_reported_and_retried_only_after_a_while(tmp_path, monkeypatch, clock) -> None:
    def full(*_):
        raise Unavailable("NoRoom", "the drive is full")

    async with serving(tmp_path) as world:
        with monkeypatch.context() as patch:
            patch.setattr(DatabaseCopy, "send_batches", full)
            with pytest.raises(Unavailable, match=r"could not be created.*the drive is full"):
                await world.read(await world.offer(), 0, 1)
        with pytest.raises(Unavailable, match="could not be created"):
            await world.offer()
        clock.jump(serve.RETRY_S)
        await clock.settle()
        assert await world.read(await world.offer(), 0, 1)
