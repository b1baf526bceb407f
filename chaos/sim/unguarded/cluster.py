"""Runs the unmodified PySyncObj 0.3.17 in the simulator, in virtual time, under the same network faults and crashes as
Trilith.

The library's class, messages and rules are unchanged. Only its interfaces to the machine are replaced: the clock, the
random source, the sockets (by the simulated network), and the files, which are modelled on what its `FileJournal`,
`MetaStorer` and `Serializer` do:
* The journal and the dump are never synced. A killed process leaves them in the page cache, where the next process
  finds them. A power cut leaves the journal as it was at some time in the last 30 s, and the dump and the file with
  term and vote as they were at some time in the last 5 s. By default, the kernel writes dirty pages and commits its
  journal at these intervals. (All pages of a file are from the same time, which is more forgiving than a real kernel.)
* The commit index is written once a second. The term and the vote are written immediately.

The application is a list of numbers. Each number is added once, at any member, and the list is read at a member that
believes that it is the leader, which is the best that a user of the library can do. The library's own loop survives
exceptions, and so does the simulated loop.
"""

import copy
import logging
import struct
from collections import Counter
from collections.abc import Callable
from typing import Any

import msgspec
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node

from chaos.sim.cluster.host import HostedProcess, Machine
from chaos.sim.cluster.network import Network
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import START_S, World
from chaos.sim.faults.schedule import RaftFaultInjector
from chaos.sim.unguarded.invariants import PlainLibraryChecker
from chaos.sim.unguarded.library import DumpSerializer, PlainLibraryDisk, PlainLibraryJournal, Transport, clock, library
from cluster.limits import Timings

TICK_S = 0.05
"""The interval between ticks of PySyncObj's event loop, which is the library's default."""

SIZES = (3, 3, 3, 5)

WARM_UP_S, FAULTS_S, CONVERGENCE_S = 1.5, 10.0, 60.0

KINDS = ("pause", "close one way", "close both ways", "partition", "hold back", "slow link", "break connection")
"""The kinds of faults that are injected besides crashes: all network and process faults, except duplicated frames."""

SURVIVED_EXCEPTIONS = (
    AssertionError,
    AttributeError,
    EOFError,
    IndexError,
    KeyError,
    TypeError,
    ValueError,
    library.pickle.pickle.UnpicklingError,
    struct.error,
)
"""The exceptions that PySyncObj's event loop catches and survives."""


class _Transport(Transport):  # type: ignore[misc]
    """An implementation of PySyncObj's public transport interface on the simulated network."""

    def __init__(self, process: PlainLibraryProcess) -> None:
        super().__init__(None, None, [])
        self._process = process

    def send(self, node: Node, message: Any) -> bool:
        return self._process.send(node.id, message)


class _ReplicatedList(library.SyncObj):  # type: ignore[misc]
    """A replicated list of numbers, written the way a user of PySyncObj would write it."""

    def __init__(self, process: PlainLibraryProcess, conf: SyncObjConf) -> None:
        self.connections = _Transport(process)
        others = [Node(other) for other in process.cluster.slots if other != process.member.slot]
        self.process = process
        super().__init__(Node(process.member.slot), others, conf, transport=self.connections)
        self.values: tuple[int, ...] = ()

    @library.replicated  # type: ignore[untyped-decorator]
    def put(self, value: int) -> None:
        """Append a number to the replicated list."""
        self.process.cluster.checker.on_command_applied(self.process.member.slot, self.values, value)
        self.values = (*self.values, value)


class PlainLibraryProcess(HostedProcess):
    """A simulated member process that runs the unmodified PySyncObj library."""

    member: PlainLibraryMember
    cluster: PlainLibraryCluster

    def __init__(self, member: PlainLibraryMember, pid: int) -> None:
        super().__init__(member, pid, member.cluster.network)
        world, cluster = member.world, member.cluster
        self.cluster = cluster
        self._inbox: list[tuple[int, Any]] = []
        self._stepping = False
        self._commit = 1
        self.journal = PlainLibraryJournal(member.disk, cluster.checker, world)
        clock.now = world.now
        library.random = world.random
        library.Serializer = lambda *_: DumpSerializer(member.disk, lambda: world.now)
        timings = Timings()
        self.list = _ReplicatedList(
            self,
            SyncObjConf(
                autoTick=False,
                journalFile=self.journal,
                # The library only checks that this file exists.
                fullDumpFile=__file__ if member.disk.dump.content else None,
                useFork=False,
                raftMinTimeout=timings.election_timeout_min_s,
                raftMaxTimeout=timings.election_timeout_max_s,
                appendEntriesPeriod=timings.heartbeat_s,
                logCompactionMinEntries=20 if cluster.compacts else 1 << 40,
                logCompactionMinTime=2 if cluster.compacts else 1 << 40,
            ),
        )

    @property
    def believes_it_is_leader(self) -> bool:
        """Whether this member believes that it is the leader."""
        return bool(self.list._isLeader())

    @property
    def leader(self) -> int | None:
        """The slot of the leader that this member follows, or None if it knows no leader."""
        node = self.list._getLeader()
        return None if node is None else node.id

    @property
    def term(self) -> int:
        return int(self.list.raftCurrentTerm)

    def begin(self) -> None:
        """Connect to the other members, and start the library's loop."""
        self.connect(self.cluster.members, self._on_connection_changed)
        self._tick()

    def _on_connection_changed(self, slot: int, connected: bool) -> None:
        transport = self.list.connections
        (transport._onNodeConnected if connected else transport._onNodeDisconnected)(Node(slot))

    def send(self, slot: int, message: Any) -> bool:
        """Send a message to a member. Return False if there is no connection or the message was dropped."""
        channel = self.channels.get(slot)
        if channel is None:
            return False
        frame = copy.deepcopy(message)  # copied because the library's real transport pickles the message
        self.world.trace(self.member.name, "to S{}: {}", slot, message)
        to, size = self.cluster.members[slot], len(repr(frame))
        return self.network.send(
            channel.outgoing, size, to.deliver_message, PlainLibraryProcess.receive, self.member.slot, frame
        )

    def receive(self, sender: int, frame: Any) -> None:
        """Queue a received message, and schedule a run of the library's loop."""
        self._inbox.append((sender, frame))
        self.wake_library_loop()

    def wake_library_loop(self) -> None:
        """Run the library's loop soon."""
        if not self._stepping:
            self._stepping = True
            self.call_later(0.0, self._step)

    def _tick(self) -> None:
        self.wake_library_loop()
        self.call_later(TICK_S, self._tick)

    def _step(self) -> None:
        self._stepping = False
        inbox, self._inbox = self._inbox, []
        clock.now = self.world.now
        library.random = self.world.random
        for sender, frame in inbox:
            self._call_ignoring_errors(self.list.connections._onMessageReceived, Node(sender), frame)
        self._call_ignoring_errors(self.list.doTick, 0.0)
        self._check_invariants()

    def _call_ignoring_errors(self, what: Callable[..., None], *arguments: object) -> None:
        try:
            what(*arguments)
        except SURVIVED_EXCEPTIONS as error:
            self.cluster.count("exceptions in the library's loop")
            self.world.trace(self.member.name, "survives the exception {}", repr(error))

    def _check_invariants(self) -> None:
        checker, log, slot = self.cluster.checker, self.journal.all_entries(), self.member.slot
        if self.believes_it_is_leader:
            checker.on_member_is_leader(slot, self.pid, self.term, log)
        commit = min(int(self.list.raftCommitIndex), int(self.list.raftLastApplied))
        if commit > self._commit and log:
            for entry in log[max(0, self._commit + 1 - log[0][1]) : max(0, commit + 1 - log[0][1])]:
                checker.on_entry_committed(slot, entry, self.term)
            self._commit = commit


class PlainLibraryMember(Machine[PlainLibraryProcess]):
    """The simulated machine of one member that runs the unmodified PySyncObj library."""

    def __init__(self, cluster: PlainLibraryCluster, slot: int) -> None:
        super().__init__(cluster.world, slot)
        self.cluster = cluster
        self.disk = PlainLibraryDisk()

    def start(self) -> None:
        """Start a process from the contents of the disk, unless one is already running."""
        if self.process is None:
            self.last_pid += 1
            self.process = PlainLibraryProcess(self, self.last_pid)
            self.process.begin()

    def kill(self, *, power_cut: bool) -> None:
        """Kill the process, or cut the power of the machine."""
        process, self.process = self.process, None
        self.paused = False
        self.world.trace(self.name, "dies{}", " in a power cut" * power_cut)
        if process is not None:
            process.disconnect(power_cut=power_cut)
        if power_cut:
            self.disk.revert_after_power_cut(self.world.now, self.world.random)


class _PlainLibraryFaults(RaftFaultInjector):
    """Injects only the faults in `KINDS`, plus crashes that are either all power cuts or all `kill -9`."""

    def __init__(self, cluster: PlainLibraryCluster) -> None:
        super().__init__(cluster)  # type: ignore[arg-type]
        draw = self.world.random
        crash = "power cut" if cluster.power else "kill"
        self._kinds = [*draw.sample(KINDS, draw.randint(1, len(KINDS))), crash, draw.choice((crash, "kill all"))]
        self._power = cluster.power

    def _kill_member(self, member: Any, *, power_cut: bool) -> bool:
        return super()._kill_member(member, power_cut=self._power)


class PlainLibraryCluster:
    """A simulated cluster of unmodified PySyncObj members, with its clients. Crashes are power cuts if `power` is set,
    and `kill -9` otherwise."""

    def __init__(self, world: World, *, power: bool, compacts: bool) -> None:
        self.world, self.power, self.compacts = world, power, compacts
        self.colliding = self.scripted = False
        self.slots = tuple(range(1, world.random.choice(SIZES) + 1))
        self.checker = PlainLibraryChecker(world)
        self.counts: Counter[str] = Counter()
        self.network = Network(world, self.count)
        self.members = {slot: PlainLibraryMember(self, slot) for slot in self.slots}
        self.clients: list[Any] = []
        self._value = 0
        self.stopping = False
        for member in self.members.values():
            world.schedule(world.random_delay(0.1), member.start)
        self._pause_s = world.random.choice((0.02, 0.05, 0.1))
        world.schedule(0.5, self._run_client_operation)

    def count(self, what: str) -> None:
        """Count an event for the report."""
        self.counts[what] += 1

    def newest_leader(self) -> int | None:
        """Return the slot of the leader with the newest term, or None if no member is a leader."""
        led = [
            (m.process.term, m.slot)
            for m in self.members.values()
            if m.process is not None and m.process.believes_it_is_leader
        ]
        return max(led)[1] if led else None

    def _run_client_operation(self) -> None:
        """Run one client operation, and schedule the next: add a number at a random member, or read at a member that
        believes that it is the leader."""
        draw = self.world.random
        process = self.members[draw.choice(self.slots)].process
        if process is not None and not process.member.paused:
            if draw.random() < 0.5:
                self._put(process)
            elif process.believes_it_is_leader:
                self.count("reads")
                self.checker.check_read(process.member.slot, process.list.values)
        if not self.stopping:
            self.world.schedule(self.world.random_delay(self._pause_s), self._run_client_operation)

    def _put(self, process: PlainLibraryProcess) -> None:
        self._value += 1
        value = self._value

        def done(_: object, reason: int) -> None:
            if reason == library.FAIL_REASON.SUCCESS:
                self.count("acknowledged commands")
                self.checker.acknowledged.add(value)

        process.list.put(value, callback=done)
        process.wake_library_loop()

    def heal_faults_and_check_recovery(self) -> None:
        """Undo all faults, let the cluster converge, and check its final state."""
        self.network.open_all_links()
        for link in self.network.links.values():
            link.reset()
        for member in self.members.values():
            member.resume()
            member.start()
        self.world.run(1.0)
        self.stopping = True
        end = self.world.now + CONVERGENCE_S
        while self.world.now < end and not self._has_converged():
            self.world.run(0.5)
        if not self._has_converged():
            self.checker.record_violation(
                "convergence", "the members still differ or have no leader {} s after the last fault", CONVERGENCE_S
            )
        self.checker.check_final_states(
            [member.process.list.values for member in self.members.values() if member.process is not None]
        )

    def _has_converged(self) -> bool:
        states = set()
        for process in [member.process for member in self.members.values()]:
            assert process is not None
            applied = int(process.list.raftLastApplied)
            states.add((process.leader, process.term, applied, len(process.list.values), process.list.values))
        return len(states) == 1 and None not in next(iter(states))


class PlainLibraryOutcome(msgspec.Struct, frozen=True):
    """The result of one seed with the unmodified library. `broken` has the violated invariants, in the order in which
    they were found."""

    seed: int
    virtual_s: float
    counts: dict[str, int]
    broken: dict[str, str]


def simulate(seed: int, *, power: bool, compacts: bool, transcript: Transcript | None = None) -> PlainLibraryOutcome:
    """Run one seed against the unmodified PySyncObj library, and return its outcome."""
    logging.getLogger("pysyncobj").setLevel(logging.CRITICAL + 1)  # the library logs every exception that it survives
    world = World(seed, transcript or Transcript())
    cluster = PlainLibraryCluster(world, power=power, compacts=compacts)
    faults = _PlainLibraryFaults(cluster)
    world.run(WARM_UP_S)
    faults.start_injecting_faults()
    world.run(FAULTS_S)
    faults.stop_injecting_faults()
    cluster.heal_faults_and_check_recovery()
    return PlainLibraryOutcome(seed, world.now - START_S, dict(sorted(cluster.counts.items())), cluster.checker.broken)
