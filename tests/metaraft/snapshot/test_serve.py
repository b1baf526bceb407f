"""A leader creates one snapshot for all members that need it, sends it at a limited rate, keeps the log after it, and
removes it."""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing
from blake3 import blake3

from cluster.config import UnixAddress
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import KIB, Limits
from cluster.rpc.frames import Frame, Kind
from cluster.rpc.server import Peer, Request
from metaraft.protocol.messages import Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.snapshot.log_retention import LogRetention
from metaraft.snapshot.serve import COPY_FILE, PIECE_BYTES_MAX, SnapshotServer
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.database import Store
from tests.metaraft.databases import new_store, run
from tests.metaraft.full_disk import files_of_at_most
from tests.polling import until

ENTRIES = 80
FAST = Limits(snapshot_bytes_per_s=1 << 40)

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


class World:
    """A leader's snapshots; the test sets `leads` and `first_index`."""

    def __init__(self, folder: Path, store: Store, limits: Limits, keep_s: float) -> None:
        self.store = store
        self.file = folder / COPY_FILE
        self.leads = True
        self.first_index = 1
        self.retention = LogRetention()
        self.snapshots = SnapshotServer(
            store,
            folder,
            limits,
            copying=trio.Lock(),
            slot_of=slot_of,
            leads=lambda: self.leads,
            first_index=lambda: self.first_index,
            retention=self.retention,
            keep_s=keep_s,
        )

    async def offer(self, last_index: int = 1, slot: int = 2, refused: str = "") -> SnapshotInfo:
        """Request until there is one; the first request reports a refused one."""

        async def ask() -> bytes | None:
            nonlocal refused
            wanted, refused = SnapshotRequest(last_index, refused), ""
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

    async def until_removed(self) -> None:
        """Wait until the file is removed."""
        await until(lambda: not self.file.exists())


@asynccontextmanager
async def leading(folder: Path, limits: Limits = FAST, keep_s: float = 60.0) -> AsyncIterator[World]:
    store = new_store(folder / "store")
    store.apply(list(itertools.islice(run(3), ENTRIES)))
    world = World(folder, store, limits, keep_s)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.snapshots.run)
        yield world
        nursery.cancel_scope.cancel()
    store.close()


async def test_all_members_get_the_same_snapshot(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        snapshot = await world.offer()
        assert (snapshot.index, snapshot.term) == (ENTRIES, 1)
        assert snapshot.blake3 == blake3(world.file.read_bytes()).hexdigest()
        world.store.apply(list(itertools.islice(run(3), ENTRIES, ENTRIES + 5)))
        assert await world.offer(slot=3) == snapshot
        pieces = [await world.read(snapshot, at, 9000) for at in range(0, snapshot.size, 9000)]
        assert b"".join(pieces) == world.file.read_bytes()


async def test_a_snapshot_that_is_too_old_for_a_member_is_replaced(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        first = await world.offer()
        world.store.apply(list(itertools.islice(run(3), ENTRIES, ENTRIES + 5)))
        world.first_index = ENTRIES + 1
        second = await world.offer()
        assert second.index == ENTRIES + 5
        assert (await world.offer(last_index=ENTRIES + 2)) == second
        with pytest.raises(Unavailable, match="no longer exists"):
            await world.read(first, 0, 10)


async def test_a_snapshot_that_became_corrupt_on_disk_is_replaced_once_reported(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        snapshot = await world.offer()
        with world.file.open("r+b") as file:
            file.seek(snapshot.size // 2)
            file.write(b"rot")
        assert await world.offer(slot=3) == snapshot  # no member has read it yet
        assert await world.offer(refused="00" * 32) == snapshot  # an older one, which is gone
        again = await world.offer(refused=snapshot.blake3)
        assert again == snapshot  # nothing was written between
        assert blake3(world.file.read_bytes()).hexdigest() == again.blake3


async def test_no_snapshot_is_created_for_a_member_that_has_all_applied_entries(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        with pytest.raises(Unavailable, match="nothing beyond"):
            await world.offer(last_index=ENTRIES)
        assert not world.file.exists()


async def test_only_members_are_served_and_only_the_leader_begins_a_snapshot(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        snapshot = await world.offer()
        for ask in (world.offer(slot=4), world.read(snapshot, 0, 1, slot=4), world.done(snapshot, slot=4)):
            with pytest.raises(Refused, match="no member"):
                await ask
        world.leads = False
        with pytest.raises(Unavailable, match="does not lead"):
            await world.offer(last_index=snapshot.index)
        assert await world.offer() == snapshot  # an existing snapshot is still sent to its end
        assert await world.read(snapshot, 0, 10)


async def test_a_former_leader_completes_the_snapshot_that_it_began(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        with pytest.raises(Unavailable, match="being created"):
            await world.snapshots.offer(request(encode(SnapshotRequest(1))))
        world.leads = False
        assert (await world.offer()).index == ENTRIES


@pytest.mark.parametrize(("offset", "length"), [(-1, 1), (0, -1), (0, PIECE_BYTES_MAX + 1), (1 << 40, 1)])
async def test_an_impossible_range_is_refused(tmp_path: Path, offset: int, length: int) -> None:
    async with leading(tmp_path) as world:
        with pytest.raises(Refused, match="cannot be read"):
            await world.read(await world.offer(), offset, length)


@pytest.mark.parametrize("method", [Method.SNAPSHOT_OFFER, Method.SNAPSHOT_READ])
async def test_an_undecodable_request_is_refused(tmp_path: Path, method: Method) -> None:
    async with leading(tmp_path) as world:
        handler = world.snapshots.offer if method == Method.SNAPSHOT_OFFER else world.snapshots.read
        for body in (b"", b"\xc1", encode("x"), b"\x91\xa1\xff"):
            with pytest.raises(TrilithError, match="cannot be decoded"):
                await handler(request(body))


async def test_pieces_are_sent_at_the_limited_rate_to_all_members_together(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        snapshot = await world.offer()
        world.snapshots._limits = Limits(snapshot_bytes_per_s=100 * KIB)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for at in range(6):
                nursery.start_soon(world.read, snapshot, at * 10 * KIB, 10 * KIB, 2 + at % 2)
        assert trio.current_time() - began >= 0.5


async def test_the_log_after_a_snapshot_is_kept_from_its_start_and_beyond_its_transfer(tmp_path: Path) -> None:
    async with leading(tmp_path, Limits(snapshot_bytes_per_s=1)) as world:
        assert world.retention.starts == {}
        with pytest.raises(Unavailable, match="being created"):
            await world.snapshots.offer(request(encode(SnapshotRequest(1))))
        assert world.retention.starts == {2: ENTRIES}
        assert world.snapshots._snapshot is None  # it is still being created, slowly, and is stopped at the end
    async with leading(tmp_path / "other") as world:
        await world.done(await world.offer())
        await world.until_removed()
        assert world.retention.starts == {2: ENTRIES}  # the member has the file, and may not have installed it


async def test_a_snapshot_is_removed_when_the_last_user_has_it_or_is_silent(tmp_path, clock) -> None:
    async with leading(tmp_path, keep_s=600) as world:
        snapshot = await world.offer()
        await world.offer(slot=3)
        await world.done(snapshot)
        await clock.settle()
        assert world.file.exists()
        await world.done(snapshot, slot=3)
        await world.until_removed()
        await world.offer()
        await clock.settle()
        clock.jump(601)
        await world.until_removed()


async def test_a_snapshot_requested_repeatedly_during_its_creation_is_offered_and_kept(tmp_path: Path) -> None:
    async with leading(tmp_path, Limits(snapshot_bytes_per_s=200 * KIB), keep_s=1.0) as world:
        made = [await world.offer() for _ in range(2)]
        assert made[0] == made[1]
        assert world.file.exists()
        await world.until_removed()


async def test_a_snapshot_not_requested_since_its_creation_began_is_kept_for_the_first_requester(
    tmp_path: Path,
) -> None:
    async with leading(tmp_path) as world:
        with pytest.raises(Unavailable, match="being created"):
            await world.snapshots.offer(request(encode(SnapshotRequest(1))))
        made = await until(lambda: world.snapshots._snapshot, lambda made: made is not None)
        world.snapshots._changed.set()
        await trio.testing.wait_all_tasks_blocked()
        assert world.snapshots._snapshot is made


async def test_the_file_of_an_earlier_process_is_removed(tmp_path: Path) -> None:
    (tmp_path / COPY_FILE).write_bytes(b"half of a copy")
    async with leading(tmp_path) as world:
        await world.until_removed()


async def test_a_failed_snapshot_is_reported_and_retried_only_after_a_while(tmp_path: Path) -> None:
    async with leading(tmp_path) as world:
        with files_of_at_most(10_000), pytest.raises(Unavailable, match="could not be created"):
            await world.offer()
        with pytest.raises(Unavailable, match="could not be created"):
            await world.offer()
