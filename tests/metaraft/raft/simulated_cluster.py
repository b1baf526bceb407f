"""Simulation of a cluster of real cores in virtual time: clients, faults, and a checker that sees everything.

At a crash, disks lose what was not synced, or a part of it. Connections are FIFO; when one breaks, the messages in
flight are lost; a stalled one delays everything; a full queue drops messages. Members crash, restart and pause at any
point, also between step and sync. An operator replaces members, one after the other: their disks are lost, or still
used by a process of the replaced incarnation (a **ghost**) while a new incarnation with an empty disk has the slot. The
seed determines everything.

Checked at each step: one leader per term; equal (index, term) means equal entry and equal predecessor; no two entries
are committed at one index; a leader has all earlier commits; commits come once and in order; reads see all that was
acknowledged before they started. At the end, without faults: one leader, equal logs, and all acknowledged entries.

`chaos.sim` runs whole members. This simulation has only the cores, so it is quick enough to check every step.
"""

import heapq
import itertools
from collections.abc import Callable
from random import Random

from cluster.limits import Timings
from metaraft.raft.membership import Change, PromoteLearner, ReplaceVoter
from metaraft.raft.messages import Message
from tests.metaraft.raft.library_cluster import incarnation_of, membership_of
from tests.metaraft.raft.simulated_member import InvariantChecker, Link, Read, SimulatedMember, Violation

QUEUE_MAX = 200


class SimulatedCluster:
    """Members, links, clients, faults; `run` advances the time."""

    def __init__(self, seed: int, size: int) -> None:
        self.random = Random(seed)
        self.slots = tuple(range(size))
        self.first_membership = membership_of(self.slots)
        self.mixed = self.random.random() < 0.7  # else only faults that make elections collide
        longest_s = Timings().election_timeout_max_s if self.mixed else 0.55
        # a deposed leader that does not know it stays leader for long: no invariant may depend on its step-down
        self.timings = Timings(election_timeout_max_s=longest_s, leader_fallback_s=2.0)
        self.checker = InvariantChecker()
        self.now = 1000.0
        self.safe_cut = 0
        self.acknowledged = 0
        self.steps = 0
        self._events: list[tuple[float, int, Callable[..., None], tuple[object, ...]]] = []
        self._order = itertools.count()
        self._values = itertools.count(1)
        self.links = {(a, b): Link() for a in self.slots for b in self.slots if a != b}
        if not self.mixed:
            for link in self.links.values():
                link.delay_s = 0.1
        self.members = [SimulatedMember(self, slot, incarnation_of(slot)) for slot in self.slots]
        self.ghosts: list[SimulatedMember] = []
        self.replacing: tuple[int, str] | None = None
        self.healed = self.doubtful = False
        self.replaced = 0
        self.transfers = 0

    # ---- time

    def at(self, delay_s: float, what: Callable[..., None], *arguments: object) -> None:
        """Schedule an event."""
        heapq.heappush(self._events, (self.now + max(0.0, delay_s), next(self._order), what, arguments))

    def end(self, *what: Callable[..., None]) -> None:
        """Cancel recurring events."""
        self._events = [event for event in self._events if event[2] not in what]
        heapq.heapify(self._events)

    def run(self, duration_s: float) -> None:
        end = self.now + duration_s
        while self._events and self._events[0][0] <= end:
            self.now, _, what, arguments = heapq.heappop(self._events)
            self.steps += 1
            what(*arguments)
        self.now = end

    # ---- network

    def send(self, sender: SimulatedMember, to: int, message: Message) -> None:
        self._send(sender.slot, sender.incarnation, to, message)

    def _send(self, sender: int, incarnation: str, to: int, message: Message) -> None:
        link = self.links[sender, to]
        if not link.up or self.random.random() < link.loss or len(link.held) >= QUEUE_MAX:
            return
        if link.stalled:
            link.held.append((incarnation, message))
            return
        link.last_arrival = max(link.last_arrival, self.now + link.delay_s * (0.5 + self.random.random()))
        self.at(link.last_arrival - self.now, self._on_frame_arrival, sender, incarnation, to, link.epoch, message)

    def _on_frame_arrival(self, sender: int, incarnation: str, to: int, epoch: int, message: Message) -> None:
        for member in (self.members[to], *self.ghosts):  # some members may still connect to the ghost
            if self.links[sender, to].epoch == epoch and member.slot == to and member.alive:
                member.inbox.append((sender, incarnation, message))
                member.wake()

    def reconnect(self, sender: int, to: int) -> None:
        """Break a connection; a new one is made if the link is up."""
        link = self.links[sender, to]
        link.epoch += 1
        link.held = []
        link.last_arrival = self.now
        for member in (self.members[sender], *self.ghosts):
            if member.slot == sender and member.alive:
                member.core.peer_disconnected(to)
                if link.up:
                    member.core.peer_connected(to)
                    member.wake()

    def set_up(self, sender: int, to: int, up: bool) -> None:
        if self.links[sender, to].up != up:
            self.links[sender, to].up = up
            self.reconnect(sender, to)

    def set_stalled(self, sender: int, to: int, stalled: bool) -> None:
        """Hold back messages, or release them."""
        link = self.links[sender, to]
        link.stalled = stalled
        if not stalled:
            held, link.held = link.held, []
            for incarnation, message in held:
                self._send(sender, incarnation, to, message)

    # ---- clients and faults

    def client(self, mean_s: float) -> None:
        """Propose and read repeatedly, at any member, whether it leads or not."""
        member = self.random.choice(self.members)
        if member.alive:
            if self.random.random() < 0.6:
                size = self.random.choice((1, 20, 90, 300))
                member.proposals.append(b"%d" % next(self._values) + b"." * size)
            else:
                member.reads.append(Read(self.checker.acknowledged, member.slot))
            member.wake()
        self.at(self.random.expovariate(1 / mean_s), self.client, mean_s)

    def fault(self, mean_s: float) -> None:
        """Inject random faults, and repair earlier ones, repeatedly."""
        disk = (self._crash, self._restart, self._start, self._cut_log, self._sync_state)
        network = (
            self._cut_link,
            self._check_drive_stall,
            self._slow,
            self._break_connection,
            self._partition,
            self._repair,
        )
        time = (self._pause, self._resume)
        kinds: tuple[Callable[[], None], ...] = (*disk, *time)
        if self.links:
            collisions = (self._restart, self._restart, self._partition, self._repair)
            kinds = (*disk, *network, *time) if self.mixed else collisions
        self.random.choice(kinds)()
        self.at(self.random.expovariate(1 / mean_s), self.fault, mean_s)

    def _any(self) -> SimulatedMember:
        return self.random.choice([*self.members, *self.ghosts])

    def _any_link(self) -> tuple[int, int]:
        return self.random.choice(list(self.links))

    def _crash(self) -> None:
        member = self._any()
        if member.alive:
            member.crash()
            if self.random.random() < 0.7:
                self.at(self.random.random(), self._restart_after_crash, member)

    def _restart(self) -> None:
        member = self._any()
        if member.alive:
            member.crash()
            self.at(self.random.random() * 0.02, self._restart_after_crash, member)

    def _start(self) -> None:
        self._restart_after_crash(self._any())

    def _restart_after_crash(self, member: SimulatedMember) -> None:
        if not member.alive and not member.lost:
            member.start()

    def _pause(self) -> None:
        member = self._any()
        member.paused = True
        self.at(self.random.random() * 3, self._resume_one, member)

    def _resume(self) -> None:
        self._resume_one(self._any())

    def _resume_one(self, member: SimulatedMember) -> None:
        if member.paused:
            member.paused = False
            member.wake()

    def _cut_link(self) -> None:
        self.set_up(*self._any_link(), False)

    def _check_drive_stall(self) -> None:
        link = self._any_link()
        self.set_stalled(*link, True)
        self.at(self.random.random() * 3, self.set_stalled, *link, False)

    def _break_connection(self) -> None:
        self.reconnect(*self._any_link())

    def _slow(self) -> None:
        link = self.links[self._any_link()]
        link.delay_s = self.random.choice((0.001, 0.01, 0.1, 0.3))
        link.loss = self.random.choice((0.0, 0.0, 0.02, 0.2))
        self._any().sync_s = self.random.choice((0.001, 0.01, 0.2))

    def _partition(self) -> None:
        self._part(set(self.random.sample(self.slots, self.random.randint(1, len(self.slots) // 2))))

    def _part(self, aside: set[int]) -> None:
        for sender, to in self.links:
            self.set_up(sender, to, (sender in aside) == (to in aside))

    def _repair(self) -> None:
        for sender, to in self.links:
            self.set_up(sender, to, True)
            self.set_stalled(sender, to, False)

    def _sync_state(self) -> None:
        self._any().sync_state()

    def _cut_log(self) -> None:
        member = self._any()
        member.sync_state()
        if member.alive and not member.journal.dirty:
            member.journal.compact(min(self.safe_cut, member.applied))

    # ---- the operator

    def operate(self, mean_s: float) -> None:
        """Replace members and transfer leadership, repeatedly."""
        leader = self.leader()
        if leader is not None:
            for slot in leader.core.status.needs_snapshot:
                self._copy(leader, self.members[slot])
            if self.replacing is not None:
                self._replace(leader, *self.replacing)
            elif self.healed:
                self._end_what_was_doubtful(leader)
            elif self.random.random() < 0.5:
                self._switch_to_regular_download(leader, self.random.choice(self.slots))
            elif len(self.slots) > 1:
                self._begin_to_replace()
        self.at(self.random.expovariate(1 / mean_s), self.operate, mean_s)

    def _begin_to_replace(self) -> None:
        member = self.random.choice(self.members)
        self.replacing = member.slot, f"{member.slot}.{next(self._values)}"
        if self.random.random() < 0.5 and not self.doubtful:  # an unfinished replacement costs a voter, too
            if member.alive:
                member.crash()
            member.lost = True

    def _replace(self, leader: SimulatedMember, slot: int, successor: str) -> None:
        """The next step of a replacement, if this leader accepts it."""
        status, member = leader.core.status, self.members[slot]
        assignment = status.membership.assignments[slot]
        if assignment.incarnation != successor:
            if leader.slot == slot:
                self._switch_to_regular_download(leader, self.random.choice(self.slots))
            elif self.random.random() < 0.2 and not (member.lost or member.incarnation == successor):
                self.replacing = None  # the operator gives up, or the outcome is unknown
                self.doubtful = True
            else:
                self._change(leader, ReplaceVoter(slot, successor))
        elif member.incarnation != successor:
            if status.membership.index <= status.commit or self.random.random() < 0.5:
                self._succeed(member, successor)
        elif assignment.voter and status.membership.index <= status.commit:
            self.replacing = None
            self.replaced += 1
        else:
            self._change(leader, PromoteLearner(slot, successor))

    def _end_what_was_doubtful(self, leader: SimulatedMember) -> None:
        """Finish a replacement whose outcome was unknown."""
        for slot, assignment in leader.core.status.membership.assignments.items():
            if not assignment.voter:
                self.replacing = slot, assignment.incarnation

    def _copy(self, leader: SimulatedMember, member: SimulatedMember) -> None:
        """Send a snapshot to a member that needs entries the leader has cut from its log."""
        is_assigned = leader.core.status.membership.is_assigned(member.slot, member.incarnation)
        if is_assigned and member.alive and leader.applied > member.journal.last_index:
            member.install(leader)

    def _succeed(self, member: SimulatedMember, successor: str) -> None:
        if not member.lost:
            self.ghosts.append(member)
        self.members[member.slot] = SimulatedMember(self, member.slot, successor)

    def _change(self, leader: SimulatedMember, change: Change) -> None:
        if leader.core.check_membership_change(change, self.now) is None:
            leader.change = change
            leader.wake()
            if not self.healed and self.random.random() < 0.3:
                self.at(self.random.random() * 0.01, self._part, {leader.slot})

    def _switch_to_regular_download(self, leader: SimulatedMember, slot: int) -> None:
        if leader.core.transfer_leadership(slot, self.now) is None:
            self.transfers += 1
            leader.wake()

    def heal(self) -> None:
        """Repair all faults, and let the operator finish."""
        self.healed = True
        self.end(self.fault, self._part)
        for link in self.links.values():
            link.delay_s, link.loss = 0.001, 0.0
        self._repair()
        for member in (*self.members, *self.ghosts):
            member.sync_s = 0.001
            self._restart_after_crash(member)
            self._resume_one(member)

    def leader(self) -> SimulatedMember | None:
        """The member that leads the newest term."""
        all_members = (*self.members, *self.ghosts)
        led = [member for member in all_members if member.alive and member.core.status.state == "leader"]
        return max(led, key=lambda member: member.core.status.term, default=None)

    def converged(self) -> None:
        """Raise unless there is one leader, all logs are equal and all members have applied everything acknowledged."""
        leader = self.leader()
        if leader is None or self.replacing is not None:
            raise Violation(f"convergence: {leader and leader.incarnation} leads, being replaced: {self.replacing}")
        for member in self.members:
            status = member.core.status
            if (status.leader, status.term) != (leader.slot, leader.core.status.term):
                raise Violation(f"convergence: slot {member.slot} follows {status.leader} in term {status.term}")
            if member.applied != leader.applied or member.journal.last_index != leader.journal.last_index:
                raise Violation(f"convergence: slot {member.slot} has applied {member.applied} of {leader.applied}")
            if status.membership != member.membership or not status.membership.is_assigned(
                member.slot, member.incarnation
            ):
                raise Violation(f"convergence: {member.incarnation} sees {status.membership}, not {member.membership}")
            if member.applied < self.checker.acknowledged:
                raise Violation(f"loss: {self.checker.acknowledged} was acknowledged, {member.applied} is applied")


def simulate(seed: int, size: int, *, duration_s: float = 12.0, calm_s: float = 6.0) -> SimulatedCluster:
    """One simulation: load and faults, then repair, then the final checks."""
    cluster = SimulatedCluster(seed, size)
    cluster.at(0.0, cluster.client, cluster.random.choice((0.005, 0.02, 0.1)))
    cluster.run(2.0)
    cluster.at(0.0, cluster.fault, cluster.random.choice((0.05, 0.2, 0.5)))
    if cluster.random.random() < 0.5:
        cluster.at(0.0, cluster.operate, 0.2)
    cluster.run(duration_s)
    cluster.heal()
    cluster.run(calm_s)
    cluster.end(cluster.client, cluster.operate)
    cluster.run(1.0)
    cluster.converged()
    return cluster
