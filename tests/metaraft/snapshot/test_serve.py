"""A member sends each requester a snapshot while it makes it, at the allowed rate, and ends an unused one."""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing
from blake3 import blake3
from structlog.testing import capture_logs

from cluster.config import UnixAddress
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import KIB, Limits
from cluster.rpc.frames import Frame, Kind
from cluster.rpc.server import Peer, Request
from metaraft.protocol.messages import Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.snapshot import serve
from metaraft.snapshot.serve import COPY_FILE, PIECE_BYTES_MAX, SnapshotServer
from metaraft.snapshot.snapshot_file import SnapshotInfo, verify_snapshot
from metaraft.storage.database import Store
from metaraft.storage.frozen_database import FrozenDatabase
from tests.metaraft.databases import new_store, run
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
        self.slowdown = 1
        self.snapshots = SnapshotServer(store, folder, limits, slot_of=slot_of, slowdown=lambda: self.slowdown)

    async def offer(self, last_index=1, slot=2, refused="", *, hash_first=False) -> SnapshotInfo:
        """Request until there is one; the first request reports a refused one."""

        async def ask() -> bytes | None:
            nonlocal refused
            wanted, refused = SnapshotRequest(last_index, refused, hash_first), ""
            try:
                return await self.snapshots.offer(request(encode(wanted), slot))
            except Unavailable as error:
                if error.code != "CopyUnderWay":
                    raise
                return None

        return _decode_copied(await until(ask))

    async def read(self, snapshot: SnapshotInfo, offset: int, length: int, slot: int = 2) -> bytes:
        return await self.snapshots.read(request(encode(SnapshotPiece(snapshot.blake3, offset, length)), slot))

    async def done(self, snapshot: SnapshotInfo, slot: int = 2) -> None:
        """The member has all of it."""
        await self.snapshots.done(request(encode(SnapshotPiece(snapshot.blake3)), slot))

    async def read_all(self, snapshot, slot=2):
        return b"".join([await self.read(snapshot, at, 3000, slot) for at in range(0, snapshot.size, 3000)])

    def write(self):
        self.store.apply(list(itertools.islice(run(3), self.store.applied, self.store.applied + 5)))

    async def until_copies(self, count):
        """Wait until this many read transactions are open."""
        await until(lambda: self.store._read_ahead._scans == count)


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


@pytest.mark.parametrize("hash_first", [False, True])
async def test_a_snapshot_is_of_one_entry_and_is_sent_while_it_is_made(tmp_path, hash_first):
    async with serving(tmp_path) as world:
        snapshot = await world.offer(hash_first=hash_first)
        assert (snapshot.index, snapshot.term) == (ENTRIES, 1)
        assert await world.read(snapshot, 0, 10)
        await world.until_copies(1)
        world.write()
        assert await world.offer(hash_first=hash_first) == snapshot
        content = await world.read_all(snapshot)
        found = snapshot.blake3 if hash_first else (await world.read(snapshot, snapshot.size, 64)).decode()
        assert found == blake3(content).hexdigest()
        await world.until_copies(0)
    assert [file.name for file in tmp_path.iterdir()] == ["store"]
    (tmp_path / "received").write_bytes(content)
    verify_snapshot(tmp_path / "received", snapshot)


async def test_recent_pieces_can_be_read_again_and_an_older_one_needs_a_new_snapshot(tmp_path):
    async with serving(tmp_path) as world:
        snapshot = await world.offer()
        assert await world.read(snapshot, 16 * PIECE, 1)
        assert await world.read(snapshot, 8 * PIECE, 1)
        with pytest.raises(Unavailable, match="no longer exists"):
            await world.read(snapshot, 0, 1)
        assert await world.read(await world.offer(), 0, 1)


async def test_a_snapshot_that_is_too_old_or_was_refused_is_replaced(tmp_path: Path) -> None:
    async with serving(tmp_path) as world:
        first = await world.offer()
        world.write()
        second = await world.offer(last_index=ENTRIES)
        assert second.index == ENTRIES + 5
        assert await world.offer(last_index=ENTRIES + 2, refused=first.blake3) == second
        with pytest.raises(Unavailable, match="no longer exists"):
            await world.read(first, 0, 10)
        assert await world.offer(refused=second.blake3) != second
        await world.until_copies(1)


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
        with pytest.raises(Refused, match="cannot be read"):
            await world.read(await world.offer(), offset, length)


@pytest.mark.parametrize("method", [Method.SNAPSHOT_OFFER, Method.SNAPSHOT_READ])
async def test_an_undecodable_request_is_refused(tmp_path: Path, method: Method) -> None:
    async with serving(tmp_path) as world:
        handler = world.snapshots.offer if method == Method.SNAPSHOT_OFFER else world.snapshots.read
        for body in (b"", b"\xc1", encode("x"), b"\x91\xa1\xff"):
            with pytest.raises(TrilithError, match="cannot be decoded"):
                await handler(request(body))


async def test_pieces_are_sent_at_the_limited_rate_to_all_members_together(tmp_path: Path) -> None:
    async with serving(tmp_path, Limits(snapshot_bytes_per_s=20 * PIECE)) as world:
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for slot in (2, 3):
                nursery.start_soon(world.read, await world.offer(slot=slot), 2 * PIECE, 1, slot)
        assert trio.current_time() - began >= 0.29


async def test_pieces_take_longer_by_the_factor_of_the_slowdown(tmp_path, monkeypatch, autojump_clock):
    times = []

    async def copy_in_pieces(_frozen, size, take):
        for factor in (1, 1, 8, 8):
            world.slowdown = factor
            await trio.sleep(0.125)
            await take(0, bytes(size))
            times.append(trio.current_time())
        ended.set()
        return "0" * 64

    monkeypatch.setattr(serve, "copy_in_pieces", copy_in_pieces)
    async with serving(tmp_path) as world:
        ended = trio.Event()
        await world.offer()
        await ended.wait()
    assert times == [0.125, 0.25, 1.25, 2.25]


async def test_a_snapshot_ends_when_its_requester_has_it_or_is_silent(tmp_path, clock) -> None:
    async with serving(tmp_path) as world:
        snapshot = await world.offer()
        await world.offer(slot=3)
        await world.until_copies(2)
        with capture_logs() as logs:
            await world.done(snapshot)
            await world.until_copies(1)
            clock.jump(serve.KEEP_S)
            await world.until_copies(0)
        assert [line["event"] for line in logs] == ["snapshot_fetched"]


async def test_the_file_of_an_earlier_release_is_removed(tmp_path: Path) -> None:
    (tmp_path / COPY_FILE).write_bytes(b"half of a copy")
    async with serving(tmp_path):
        await until(lambda: not (tmp_path / COPY_FILE).exists())


async def test_a_failed_snapshot_is_reported_and_retried_only_after_a_while(tmp_path, monkeypatch, clock) -> None:
    def full(_frozen):
        raise Unavailable("NoRoom", "the drive is full")

    async with serving(tmp_path) as world:
        with monkeypatch.context() as patch:
            patch.setattr(FrozenDatabase, "require_room", full)
            with pytest.raises(Unavailable, match=r"could not be created.*the drive is full"):
                await world.read(await world.offer(), 0, 1)
        with pytest.raises(Unavailable, match="could not be created"):
            await world.offer()
        clock.jump(serve.RETRY_S)
        await clock.settle()
        assert await world.read(await world.offer(), 0, 1)
