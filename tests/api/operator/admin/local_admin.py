"""Runs the actions of `api.operator.admin` on the disks and the metadata of `LocalOperations`."""

from pathlib import Path

import trio

from api.client.progress import ProgressMeter
from api.operator.admin.action import Admin
from api.operator.admin.check.comparison import MetadataDiskComparison
from api.operator.admin.check.consistency import check_consistency
from api.operator.admin.check.verification import Verification
from api.operator.admin.disks.remove import plan_removal
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.chunks import DropHolder
from metaraft.protocol.model import Disk, Replicated, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.local_operations import LocalOperations
from tests.replicas import Replica, replicas_below


class Counting(ProgressMeter):
    """Remembers the progress."""

    def __init__(self):
        super().__init__(None)
        self.counts = []

    def add(self, count):
        self.counts.append(count)


def admin_of(o):
    return Admin(o.disks.config, o.meta, o.disks.nodes, Counting())


async def compare(o, counters=None, *, repair=False):
    """As `trilith check`."""
    return await MetadataDiskComparison(admin_of(o), counters or WrongCounters()).run(repair=repair)


async def read_and_compare(o, scope=None, *, repair=False):
    """As `trilith check --read`."""
    reading = Verification(admin_of(o), scope)
    await reading.run()
    return (await MetadataDiskComparison(admin_of(o), WrongCounters(), reading).run(repair=repair)).report


async def check(o, *, repair=False, disks=3):
    """As `trilith backup check`, while this many disks are up."""
    admin = admin_of(o)
    assert len(admin.nodes.up()) == disks
    found = await check_consistency(admin, repair=repair)
    assert sum(admin.progress.counts) == found.chunks
    return found


async def removal(o, number=0):
    """The plan to remove a daemon's disk."""
    return await plan_removal(admin_of(o), o.disks.clients[number].name)


def files_of(o: LocalOperations, chunk: str) -> list[Replica]:
    """A chunk's replicas on all disks, in the order of the daemons."""
    return [replica for replica in replicas_below(Path(o.disks.config.base)) if replica.name == chunk]


async def chunk_of(o: LocalOperations, key: str) -> str:
    """The id of an object's only chunk."""
    (chunk,) = (await o.find(key)).holders
    return chunk.hex()


async def space_of(o: LocalOperations) -> SpaceInfo:
    return (await o.meta.read(GetSpace(), deadline=trio.current_time() + 5)).space


async def disks_of(o: LocalOperations) -> tuple[Disk, ...]:
    return (await space_of(o)).disks


async def leave_on(o: LocalOperations, number: int, chunk: str) -> None:
    """Drop all other holders of a chunk."""
    for client in o.disks.clients:
        if client is not o.disks.clients[number]:
            drop = DropHolder(Replicated(3), bytes.fromhex(chunk), client.disk_id)
            await o.meta.commit(drop, deadline=trio.current_time() + 5)
            o.disks.chunk_file(o.disks.clients.index(client), bytes.fromhex(chunk)).unlink()
