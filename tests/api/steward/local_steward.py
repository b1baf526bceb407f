"""Garbage collection over real daemons and the real state machine, in state time that the test advances."""

from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import trio

from api.runtime.http.conditions import NO_CONDITION
from api.steward.garbage_collector import GarbageCollector
from api.steward.garbage_round import GarbageRoundCounts
from api.steward.horizon import Horizon
from cluster.errors import Unavailable
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.model import Chunk
from metaraft.protocol.results import LeaseGranted
from metaraft.rows.schema import Kind
from tests.api.local_operations import LocalOperations, running_operations
from tests.polling import until
from tests.replicas import replicas_below
from tests.seeded import random_bytes
from tests.steady import skip_idle_time

HOUR_MS = 3_600_000
DATA_BYTES = 20_000


class Steward:
    """Rounds of garbage collection, and the time between them."""

    def __init__(self, o: LocalOperations, epoch: int) -> None:
        self._o = o
        self.epoch = epoch
        self.horizon = Horizon(HOUR_MS)
        self.collector = self.with_timings()

    def with_timings(self, **timings: float) -> GarbageCollector:
        """A collector of this steward with other timings."""
        changed = msgspec.structs.replace(self._o.disks.config.timings, **timings)
        return GarbageCollector(self._o.meta, self._o.disks.nodes, self.horizon, changed)

    async def round(self) -> GarbageRoundCounts:
        """One round."""
        tally = GarbageRoundCounts()
        await self.collector.run_round(self.epoch, tally)
        return tally

    async def later(self) -> None:
        """Write something unrelated, and advance the time by an hour."""
        await self._o.put(f"unrelated-{self._o.meta.state.machine.revision()}", b"small")
        state = self._o.meta.state
        self.horizon.add_revision_sample(state.now_ms, state.machine.revision())
        state.now_ms += HOUR_MS

    async def rounds(self, count: int = 3) -> GarbageRoundCounts:
        """Rounds with an hour between them; the tally of the last one."""
        tally = await self.round()
        for _ in range(count - 1):
            await self.later()
            tally = await self.round()
        return tally


@asynccontextmanager
async def steward(root: Path, nodes: int = 3, zones: str = "") -> AsyncGenerator[tuple[LocalOperations, Steward]]:
    """Operations over some daemons, and the steward of epoch 1."""
    skip_idle_time()  # the polls of daemons, and the pauses of the throttle
    async with running_operations(root, nodes=nodes, zones=zones) as o:
        await introduced(o)
        yield o, Steward(o, await acquire_lease(o, "s"))


async def introduced(o: LocalOperations) -> None:
    """Wait until every daemon has the current revision."""
    with trio.fail_after(60):
        while True:
            deadline = trio.current_time() + 5
            try:
                for client in o.disks.clients:
                    await client.delete([bytes(32)], 0, deadline=deadline)
            except Unavailable:
                await trio.lowlevel.checkpoint()
            else:
                return


async def acquire_lease(o: LocalOperations, holder: str) -> int:
    """Acquire the lease; its epoch."""
    done = await o.meta.commit(AcquireLease(holder, 0), deadline=trio.current_time() + 5)
    assert isinstance(done, LeaseGranted)
    return done.epoch


def replicas(o: LocalOperations, state="live") -> Counter[str]:
    """The number of replicas of each chunk."""
    return Counter(replica.name for replica in replicas_below(Path(o.disks.config.base), state))


def rows(o: LocalOperations) -> dict[str, Chunk]:
    """The chunk rows."""
    return {
        key[8:].hex(): msgspec.msgpack.decode(value, type=Chunk)
        for key, value in o.meta.state.rows.items()
        if key[0] == Kind.CHUNK
    }


async def stored(o: LocalOperations, key: str, data: bytes | None = None) -> bytes:
    """Store an object of one chunk; all three disks have it, and are in its row."""
    data = random_bytes(DATA_BYTES) if data is None else data
    await o.put(key, data)
    await settled(o)
    return data


async def settled(o: LocalOperations, disks: int = 3) -> None:
    """Wait until all replicas have arrived, and are in the rows of referenced chunks."""
    await until(
        lambda: (
            not o.disks.budget.lent_bytes
            and not any(row.count and len(row.holders) < disks for row in rows(o).values())
        )
    )


async def stop_daemon(o: LocalOperations, number: int) -> None:
    """Stop a daemon, and wait until its client has noticed."""
    await o.disks.stop(number)
    await until(lambda: not o.disks.clients[number].connected)


async def delete(o: LocalOperations, *keys: str) -> None:
    """Delete objects."""
    for key in keys:
        await o.do.objects.delete("bucket", key, NO_CONDITION, o.call())


def once(kind: type[Command], do: Callable[[], Awaitable[object]]) -> Callable[[Command | Query], Awaitable[None]]:
    """A hook for `before` and `after` that runs `do` at the first command of a kind."""
    left = [do]

    async def hook(command: Command | Query) -> None:
        if isinstance(command, kind) and left:
            await left.pop()()

    return hook


async def assert_whole(o: LocalOperations, key: str, data: bytes, disks: int = 3) -> None:
    """An object can be read, and all holders of its chunks have them."""
    await settled(o, disks)
    found = await o.find(key)
    for chunk_id, holders in found.holders.items():
        row = rows(o)[chunk_id.hex()]
        assert row.count
        assert not row.garbage
        assert len(holders) >= 2
        for number, client in enumerate(o.disks.clients):
            if client.disk_id in holders:
                assert o.disks.chunk_file(number, chunk_id).exists()
    assert await o.get(key) == data
