"""Where missing replicas are made, and from which sources."""

from collections import Counter
from typing import Any

import pytest
import trio
import trio.testing

from api.steward.repair.located import LocatedChunk
from api.steward.repair.repair import CALLS_PER_DISK, CopyTask, Repair
from cluster.errors import Unavailable
from cluster.limits import MIB, Timings
from metaraft.protocol.model import Disk, Replicated, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace, ListedChunk, SpaceFound

ZONES = {"a1": "a", "a2": "a", "b1": "b", "b2": "b", "c1": "c", "c2": "c"}


class Daemon:
    """A chunk daemon that copies every chunk, unless it or the source `stalls`. `sources` counts its tries."""

    def __init__(self, name: str, *, stalls: bool = False) -> None:
        self.name, self.disk_id = name, name.encode()
        self.stalls = stalls
        self.connected = True
        self.sources = Counter[str]()
        self.batches = []

    async def copy_many(self, chunk_ids, source, seen, *, deadline):
        """Succeed, or fail after a long time."""
        self.sources[source.name] += len(chunk_ids)
        self.batches.append(len(chunk_ids))
        if self.stalls or source.stalls:
            await trio.sleep(10)
            return [Unavailable("TransferStalled", "no progress")] * len(chunk_ids)
        await trio.lowlevel.checkpoint()
        return [None] * len(chunk_ids)


class Metadata:
    """The disks of the zones."""

    async def read(self, query: GetSpace, *, deadline: float) -> SpaceFound:
        """The space."""
        await trio.lowlevel.checkpoint()
        return SpaceFound(SpaceInfo(1, 5, 0, tuple(Disk(name.encode(), name, zone, 1) for name, zone in ZONES.items())))

    async def commit(self, command: Any, *, deadline: float) -> None:
        """Succeed."""
        await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("there", [("a1",), ("b2",), ("a1", "c1")])
async def test_a_new_replica_is_made_in_a_zone_without_one(there: tuple[str, ...]) -> None:
    daemons: Any = [Daemon(name) for name in ZONES]
    metadata: Any = Metadata()
    scheme = Replicated(len(there) + 1)
    disks = {name.encode() for name in there}
    chunks = [ListedChunk(scheme, bytes([number]) * 32, 1000, tuple(disks)) for number in range(50)]
    located = [LocatedChunk.of(chunk, {disk: {chunk.chunk_id} for disk in disks}) for chunk in chunks]
    assert await Repair(metadata, Timings()).restore(located, daemons) == 50
    used = {ZONES[disk.decode()] for one in located for disk in one.files[0].made}
    assert used == {"a", "b", "c"} - {ZONES[name] for name in there}


async def test_a_replica_waits_if_its_only_source_has_stopped_responding_since_it_was_located() -> None:
    daemons: Any = [Daemon(name) for name in ZONES if name != "a1"]
    metadata: Any = Metadata()
    chunk = ListedChunk(Replicated(3), bytes(32), 1000, (b"a1",))
    assert await Repair(metadata, Timings()).restore([LocatedChunk.of(chunk, {b"a1": {chunk.chunk_id}})], daemons) == 0


async def make(*, stalling: str = "", size: int = MIB) -> tuple[Counter[bytes], dict[bytes, Any]]:
    """Copy 100 chunks from a1 or a2 to b1, or else to b2. The new replicas by disk, and the daemons."""
    daemons: Any = {name.encode(): Daemon(name, stalls=name == stalling) for name in ZONES}
    metadata: Any = Metadata()
    sources = (b"a1", b"a2")
    chunks = [ListedChunk(Replicated(3), number.to_bytes(32), size, sources) for number in range(100)]
    tasks = [CopyTask(chunk, frozenset(sources), (b"b1", b"b2"), 1) for chunk in chunks]
    made = await Repair(metadata, Timings()).create_files(tasks, daemons)
    return Counter(disk for new in made.values() for disk in new), daemons


async def test_all_sources_share_the_work() -> None:
    _, daemons = await make()
    assert daemons[b"b1"].sources == {"a1": 50, "a2": 50}


@pytest.mark.parametrize("stalling", ["a1", "a2"])
async def test_a_source_that_stalls_is_passed_over_and_the_target_is_kept(
    autojump_clock: trio.testing.MockClock, stalling: str
) -> None:
    made, daemons = await make(stalling=stalling)
    assert made == {b"b1": 100}
    assert daemons[b"b1"].sources[stalling] <= CALLS_PER_DISK


async def test_a_target_that_stalls_with_all_sources_is_given_up(autojump_clock: trio.testing.MockClock) -> None:
    made, daemons = await make(stalling="b1")
    assert made == {b"b2": 100}
    assert daemons[b"b1"].sources.total() <= 2 * CALLS_PER_DISK


@pytest.mark.parametrize(("size", "batches"), [(1000, [50]), (MIB // 4, [16, 16, 16, 2]), (MIB // 4 + 1, [1] * 50)])
async def test_small_chunks_of_one_source_are_copied_in_batches(size, batches):
    made, daemons = await make(size=size)
    assert made == {b"b1": 100}
    assert sorted(daemons[b"b1"].batches) == sorted(2 * batches)
