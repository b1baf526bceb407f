"""No referenced replica is deleted, whatever the horizon is, and however late or often messages arrive.

The state machine and the memory of the daemons (`SeenRevisions`) are the real ones; each disk has one chunk, or not.
"""

from contextlib import suppress
from random import Random

import pytest

from chunkd.store.seen_revisions import SeenRevisions
from cluster.errors import Refused, Unavailable
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.chunks import (
    Ack,
    AddHolders,
    DropHolder,
    MarkGarbage,
    ReleaseChunkReferences,
    StoredChunk,
)
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.queries.chunks import FindOrphans, GetHolders
from metaraft.protocol.results import GarbageMarked
from tests.metaraft.metadata import COPIES, chunk_id, disk_id, put_chunks, with_bucket

CHUNK = chunk_id("x")
NAME = (1, CHUNK)
DISKS = (1, 2, 3)
STEPS = 3000


class Disk:
    """One disk, and the process of its daemon."""

    def __init__(self) -> None:
        self.has_chunk = False
        self.boots = 0
        self.restart()

    def restart(self) -> None:
        self.boots += 1
        self.seen = SeenRevisions(str(self.boots).encode())

    def put(self, seen: int) -> None:
        self.has_chunk = True
        self.seen.record(NAME, seen)

    def delete(self, horizon: int) -> bool:
        """As `chunkd.store.store.Store.delete`; False also if the daemon refuses."""
        self.seen.record_gc_horizon(1, horizon)
        try:
            if self.seen.upper_bound(NAME) >= horizon:
                return False
        except Unavailable:
            return False
        self.has_chunk = False
        return True


class World:
    """Writers, stewards and daemons whose messages are late, repeated or lost."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.metadata = with_bucket(disks=len(DISKS))
        self.disks = {number: Disk() for number in DISKS}
        self.acks: dict[int, Ack] = {}
        self.deletions: list[tuple[int, int]] = []
        self.deleted: list[Command] = []
        self.presented: list[tuple[int, bytes, int]] = []
        self.commits = self.refusals = self.erased = 0

    def old_revision(self) -> int:
        """The newest revision, or one of the last few."""
        return max(0, self.metadata.machine.revision() - self.random.choice((0, 0, 1, 2, 5)))

    def recent[T](self, messages: list[T]) -> list[T]:
        """One of the last messages, if there is one; it stays, and may arrive again."""
        return [self.random.choice(messages[-5:])] if messages else []

    def put_or_renew(self) -> None:
        seen = self.old_revision()
        for number in self.random.sample(DISKS, self.random.randint(1, 3)):
            self.disks[number].put(seen)
            self.acks[number] = Ack(disk_id(number), seen)

    def commit(self) -> None:
        done = self.metadata.do(put_chunks("key", ["x"], tuple(self.acks.values())))
        refused = getattr(done, "code", "") == "PutAgain"
        self.commits += not refused
        self.refusals += refused

    def report_late_acknowledgement(self) -> None:
        for ack in self.recent(list(self.acks.values())):
            self.metadata.do(AddHolders(COPIES, (StoredChunk(CHUNK, 100, (ack,)),)))

    def delete_object(self) -> None:
        self.metadata.do(DeleteObject("b", "key"))
        self.metadata.do(ReleaseChunkReferences(1000))

    def mark_garbage(self) -> None:
        marked = self.metadata.do(MarkGarbage(self.old_revision(), 1000))
        assert isinstance(marked, GarbageMarked)
        self.deletions += [(disk[0], marked.horizon) for chunk in marked.chunks for disk in chunk.holders]

    def find_orphans(self) -> None:
        for number in DISKS:
            found = self.metadata.ask(FindOrphans(disk_id(number), (CHUNK,)))
            self.deletions += [(number, found.horizon) for _ in found.chunk_ids]

    def delete_replica(self) -> None:
        for number, horizon in self.recent(self.deletions):
            self.erased += self.disks[number].has_chunk
            if self.disks[number].delete(horizon):
                self.deleted.append(DropHolder(COPIES, CHUNK, disk_id(number), horizon))
            self.erased -= self.disks[number].has_chunk

    def report_deletion(self) -> None:
        for command in self.recent(self.deleted):
            self.metadata.do(command)

    def restart_daemon(self) -> None:
        number = self.random.choice(DISKS)
        self.disks[number].restart()
        self.read_revision_for_daemons()

    def read_revision_for_daemons(self) -> None:
        newest = self.metadata.machine.revision()
        self.presented += [(number, disk.seen.boot, newest) for number, disk in self.disks.items()]

    def present_revision(self) -> None:
        for number, boot, revision in self.recent(self.presented):
            with suppress(Refused):  # StaleBoot: it has restarted since
                self.disks[number].seen.set_current_revision(1, boot, revision)

    def check(self) -> None:
        """Every holder of a referenced chunk has it."""
        chunk = self.metadata.ask(GetHolders(COPIES, (CHUNK,))).chunks.get(CHUNK)
        if chunk is not None and chunk.count:
            assert len(chunk.holders) >= 2
            assert all(self.disks[holder[0]].has_chunk for holder in chunk.holders)


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("seed", range(3))
def test_no_referenced_replica_is_deleted_under_any_horizon(seed: int) -> None:
    world = World(seed)
    steps = {
        world.put_or_renew: 4,
        world.commit: 4,
        world.report_late_acknowledgement: 1,
        world.delete_object: 3,
        world.mark_garbage: 3,
        world.find_orphans: 2,
        world.delete_replica: 6,
        world.report_deletion: 3,
        world.restart_daemon: 0.3,
        world.present_revision: 2,
    }
    for step in world.random.choices(list(steps), list(steps.values()), k=STEPS):
        step()
        world.check()
    assert min(world.commits, world.refusals, world.erased) > 20
