"""Two clusters that run the same script: PySyncObj as shipped (unguarded), and the core built on it (guarded).

Both run in virtual time over FIFO queues that the script delivers from, and both hold elections only when told
(`campaign`), so a test can run one scenario on both and compare the results. `UnguardedCluster` is PySyncObj as shipped
except for clock and randomness: its own class, journal and messages, with a queue as its `Transport`, which is a public
extension point. Messages are received at the end of a tick, as from its own poller.
"""

import contextlib
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from random import Random
from typing import Any, Protocol

import msgspec
import pysyncobj.syncobj as library
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.syncobj import SyncObj, replicated
from pysyncobj.transport import Transport

from cluster.limits import Limits, Timings
from metaraft.raft.core import RaftCore, Ready
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, Change, Membership, SlotAssignment
from metaraft.raft.messages import Message, get_requester_incarnation
from tests.metaraft.raft.memory_journal import MemoryJournal

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
ROUND_S = 0.11  # above a heartbeat: the library sends by its timer


class Cluster(Protocol):
    """The interface of both clusters."""

    now: float
    queues: dict[tuple[int, int], deque[Any]]

    def tick(self, slot: int) -> None:
        """Let one member step."""

    def deliver(self, sender: int, to: int, count: int | None = None) -> None:
        """Deliver queued messages."""

    def propose(self, slot: int, value: int) -> None:
        """Propose a value at a member."""

    def campaign(self, slot: int) -> None:
        """Let a member's election timer expire, and step."""

    def release_elections(self) -> None:
        """Let election timers run from now on."""

    def leads(self, slot: int) -> bool:
        """Whether a member considers itself the leader."""

    def term(self, slot: int) -> int:
        """A member's term."""

    def values(self, slot: int) -> list[int]:
        """The values that a member has applied."""

    def log(self, slot: int) -> list[tuple[int, int]]:
        """A member's log as (index, term)."""

    @property
    def acknowledged(self) -> list[int]:
        """Values that were reported as committed to their clients."""


def settle(cluster: Cluster, *slots: int, rounds: int = 6, held: tuple[tuple[int, int], ...] = ()) -> None:
    """Let members step and exchange messages; in the `held` directions messages stay queued."""
    for _ in range(rounds):
        cluster.now += ROUND_S
        for slot in slots:
            cluster.tick(slot)
        for sender in slots:
            for to in slots:
                if sender != to and (sender, to) not in held:
                    cluster.deliver(sender, to)
    for slot in slots:
        cluster.tick(slot)


def drop(cluster: Cluster, *slots: int) -> None:
    """Lose all messages in flight from or to the members."""
    for pair, queue in cluster.queues.items():
        if pair[0] in slots or pair[1] in slots:
            queue.clear()


def elect(cluster: Cluster, slot: int, *voters: int, held: tuple[tuple[int, int], ...] = ()) -> None:
    """Make a member the leader with the others' votes; their logs become equal."""
    cluster.now += 2.0
    cluster.campaign(slot)
    settle(cluster, slot, *voters, held=held)
    assert cluster.leads(slot)


# ---- PySyncObj as shipped


class UnguardedTransport(Transport):
    """Queues messages."""

    def __init__(self, cluster: UnguardedCluster, slot: int) -> None:
        super().__init__(None, None, [])
        self._cluster = cluster
        self._slot = slot

    def send(self, node: Node, message: Any) -> bool:
        self._cluster.queues[self._slot, slot_of(node)].append(message)
        return True

    def connect(self, node: Node) -> None:
        self._onNodeConnected(node)

    def receive(self, node: Node, message: Any) -> None:
        self._onMessageReceived(node, message)


def node_of(slot: int) -> Node:
    """The library's name of a slot."""
    return Node(f"n{slot}")


def slot_of(node: Node) -> int:
    """The inverse of `node_of`."""
    return int(node.id[1:])


class _Inbox:
    """Replaces the poller: receives messages at the end of a tick, as the library does."""

    def __init__(self, read: Callable[[], None]) -> None:
        self._read = read

    def poll(self, _: float) -> None:
        self._read()


class UnguardedMember(SyncObj):
    """The library as an application would use it: a replicated list."""

    def __init__(self, cluster: UnguardedCluster, slot: int, conf: SyncObjConf) -> None:
        self.transport = UnguardedTransport(cluster, slot)
        others = [node_of(other) for other in cluster.slots if other != slot]
        super().__init__(node_of(slot), others, conf, transport=self.transport)
        self.applied: list[int] = []

    @replicated
    def put(self, value: int) -> None:
        """Add a value."""
        if value < 0:
            raise ValueError(f"{value} cannot be applied")
        self.applied.append(value)


class UnguardedCluster:
    """A cluster of the library as shipped. Create it with `unguarded_cluster`."""

    def __init__(self, size: int, settings: dict[str, Any]) -> None:
        self.now = 1000.0
        self.hold_elections = True
        self.slots = tuple(range(size))
        self.queues: dict[tuple[int, int], deque[Any]] = defaultdict(deque)
        self.arrived: dict[int, list[tuple[int, Any]]] = defaultdict(list)
        self.acknowledged: list[int] = []
        self.refused: list[tuple[int, int]] = []
        self.members: dict[int, UnguardedMember] = {}
        self.started: list[UnguardedMember] = []
        self.reading_s = 1e-6
        self.settings = settings

    def start(self, slot: int, **settings: Any) -> UnguardedMember:
        """Start or restart a member."""
        conf = SyncObjConf(autoTick=False, raftMinTimeout=0.5, raftMaxTimeout=1.0, **{**self.settings, **settings})
        member = self.members[slot] = UnguardedMember(self, slot, conf)
        self.started.append(member)
        member._poller = _Inbox(lambda: self._read(slot))
        for other in self.slots:
            if other != slot:
                member.transport.connect(node_of(other))
        self._hold_elections(slot)
        return member

    def tick(self, slot: int) -> None:
        self.members[slot].doTick(0.0)
        self._hold_elections(slot)

    def deliver(self, sender: int, to: int, count: int | None = None) -> None:
        queue = self.queues[sender, to]
        for _ in range(len(queue) if count is None else count):
            self.members[to].transport.receive(node_of(sender), queue.popleft())
        self._hold_elections(to)

    def propose(self, slot: int, value: int) -> None:
        def done(_: Any, reason: int) -> None:
            if reason == 0:
                self.acknowledged.append(value)
            else:
                self.refused.append((value, reason))

        self.members[slot].put(value, callback=done)
        self.tick(slot)

    def campaign(self, slot: int) -> None:
        self.members[slot]._SyncObj__raftElectionDeadline = 0.0
        self.tick(slot)

    def release_elections(self) -> None:
        self.hold_elections = False
        for member in self.members.values():
            member._SyncObj__raftElectionDeadline = self.now + 1.0

    def leads(self, slot: int) -> bool:
        return self.members[slot]._isLeader()

    def term(self, slot: int) -> int:
        return self.members[slot]._SyncObj__raftCurrentTerm

    def values(self, slot: int) -> list[int]:
        return self.members[slot].applied

    def log(self, slot: int) -> list[tuple[int, int]]:
        journal = self.members[slot]._SyncObj__raftLog
        return [(journal[place][1], journal[place][2]) for place in range(len(journal))]

    def _read(self, slot: int) -> None:
        arrived, self.arrived[slot] = self.arrived[slot], []
        for sender, message in arrived:
            self.members[slot].transport.receive(node_of(sender), message)

    def _hold_elections(self, slot: int) -> None:
        if self.hold_elections:
            self.members[slot]._SyncObj__raftElectionDeadline = self.now + 1e6


@contextlib.contextmanager
def unguarded_cluster(size: int, *, start: bool = True, **settings: Any) -> Iterator[UnguardedCluster]:
    """A cluster of the library as shipped, in virtual time that advances by a microsecond at each reading."""
    cluster = UnguardedCluster(size, settings)

    def clock() -> float:
        cluster.now += cluster.reading_s
        return cluster.now

    real = library.monotonicTime, library.random
    logger = logging.getLogger("pysyncobj.serializer")
    logger.disabled = True  # it logs missing dumps thousands of times
    library.monotonicTime, library.random = clock, Random(7)
    try:
        for slot in cluster.slots if start else ():
            cluster.start(slot)
        yield cluster
    finally:
        library.monotonicTime, library.random = real
        logger.disabled = False
        for member in cluster.started:
            member.destroy()


# ---- the core


def membership_of(slots: Iterable[int]) -> Membership:
    """The first membership of slots, whose incarnations are `incarnation_of` them."""
    return Membership({slot: SlotAssignment(incarnation_of(slot)) for slot in slots})


def incarnation_of(slot: int) -> str:
    """The first incarnation of a slot."""
    return f"{slot}.0"


def new_core(slot: int, slots: Iterable[int], **given: Any) -> RaftCore:
    """The core of a slot in its first membership, at time 0 on an empty journal; `given` replaces any argument."""
    usual = {
        "incarnation": incarnation_of(slot),
        "membership": membership_of(slots),
        "journal": MemoryJournal(),
        "applied": 0,
        "now": 0.0,
        "random": Random(0),
        "timings": Timings(),
        "limits": Limits(),
    }
    return RaftCore(slot=slot, **(usual | given))


def newly_committed(journal: MemoryJournal, applied: int, ready: Ready) -> Sequence[Entry]:
    """The entries that a step committed, after the applied index."""
    if ready.status.commit <= applied:
        return ()
    return journal.entries(applied + 1, ready.status.commit + 1, 1 << 40)


class GuardedCluster:
    """Members with the product's core, each with a journal in memory that is synced after every step."""

    def __init__(self, size: int, *, limits: Limits | None = None, start: bool = True) -> None:
        self.now = 1000.0
        self.hold_elections = True
        self.slots = tuple(range(size))
        self.limits = limits or Limits()
        self.queues: dict[tuple[int, int], deque[Message]] = defaultdict(deque)
        self.acknowledged: list[int] = []
        self.refused: list[int] = []
        self.incarnations = {slot: incarnation_of(slot) for slot in self.slots}
        self.journals = {slot: MemoryJournal() for slot in self.slots}
        self.cores: dict[int, RaftCore] = {}
        self.committed: dict[int, list[Entry]] = {slot: [] for slot in self.slots}
        self._applied: dict[int, int] = {}
        self._proposed: dict[int, dict[int, tuple[int, int]]] = defaultdict(dict)
        for slot in self.slots if start else ():
            self.start(slot)

    def start(self, slot: int, applied: int = 0, membership: Membership | None = None) -> RaftCore:
        """Start or restart a member on its journal."""
        core = self.cores[slot] = RaftCore(
            slot=slot,
            incarnation=self.incarnations[slot],
            membership=membership or membership_of(self.slots),
            journal=self.journals[slot],
            applied=applied,
            now=self.now,
            random=Random(slot),
            timings=Timings(),
            limits=self.limits,
        )
        self.committed[slot] = []
        self._applied[slot] = applied
        for other in self.slots:
            if other != slot:
                core.peer_connected(other)
        self._hold_elections(slot)
        return core

    def step(
        self,
        slot: int,
        *,
        inbox: tuple[tuple[int, Message], ...] = (),
        proposals: tuple[bytes, ...] = (),
        reads: int = 0,
        change: Change | None = None,
    ) -> Ready:
        """One step with its sync; its messages are queued and its commits applied."""
        said = [
            (sender, self.incarnations.get(sender, ""), self._addressed(slot, message)) for sender, message in inbox
        ]
        ready = self.cores[slot].step(inbox=said, proposals=proposals, reads=reads, now=self.now, change=change)
        self.journals[slot].sync()
        for to, message in (*ready.appends, *ready.messages):
            self.queues[slot, to].append(message)
        for entry in newly_committed(self.journals[slot], self._applied[slot], ready):
            self._applied[slot] = entry.index
            self.committed[slot].append(entry)
            proposed = self._proposed[slot].pop(entry.index, None)
            if proposed is not None and proposed[0] == entry.term:
                self.acknowledged.append(proposed[1])
        self._hold_elections(slot)
        return ready

    def _addressed(self, slot: int, message: Message) -> Message:
        """A response that a test made up is for the member that receives it."""
        return (
            msgspec.structs.replace(message, requester=self.incarnations[slot])
            if get_requester_incarnation(message) == ""
            else message
        )

    def tick(self, slot: int) -> None:
        self.step(slot)

    def deliver(self, sender: int, to: int, count: int | None = None) -> None:
        queue = self.queues[sender, to]
        messages = [queue.popleft() for _ in range(len(queue) if count is None else count)]
        self.step(to, inbox=tuple((sender, message) for message in messages))

    def propose(self, slot: int, value: int) -> None:
        place = self.step(slot, proposals=(b"%d" % value,)).proposed[0]
        if place is None:
            self.refused.append(value)
        else:
            self._proposed[slot][place[0]] = place[1], value

    def campaign(self, slot: int) -> None:
        self.cores[slot]._member._SyncObj__raftElectionDeadline = self.now
        self.tick(slot)

    def release_elections(self) -> None:
        self.hold_elections = False
        for core in self.cores.values():
            core._member._SyncObj__raftElectionDeadline = self.now + 1.0

    def leads(self, slot: int) -> bool:
        return self.cores[slot].status.state == "leader"

    def term(self, slot: int) -> int:
        return self.cores[slot].status.term

    def values(self, slot: int) -> list[int]:
        return [
            int(entry.data)
            for entry in self.committed[slot]
            if entry.data and entry.data[:1] != MEMBERSHIP_CHANGE_PREFIX
        ]

    def log(self, slot: int) -> list[tuple[int, int]]:
        journal = self.journals[slot]
        return [(index, journal.term_at(index) or 0) for index in range(journal.first_index, journal.last_index + 1)]

    def _hold_elections(self, slot: int) -> None:
        member = self.cores[slot]._member
        if self.hold_elections and member._SyncObj__raftElectionDeadline >= 0:
            member._SyncObj__raftElectionDeadline = self.now + 1e6
