"""A simulated cluster as a seed draws it: members, clients, network and invariant checker in one world."""

from collections.abc import Callable

from chaos.sim.cluster.client import Client
from chaos.sim.cluster.member import Member, incarnation_of
from chaos.sim.cluster.network import Network
from chaos.sim.cluster.process import Process
from chaos.sim.cluster.workload import Workload
from chaos.sim.cluster.world import World
from chaos.sim.oracle.invariants import InvariantChecker, Violation
from chaos.sim.oracle.model import ROWS_MAX
from cluster.limits import KIB, MIB, Limits, Timings
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.server.step import SECOND_BATCH_MIN

LEADER_S = 5.0
"""Time limit, once healed, for one leader that all members follow."""

EQUAL_S = 60.0
"""Time limit, once healed, for equal logs and databases on all members."""

SIZES = (1, 3, 3, 5)
"""Numbers of members, as often as they are drawn."""

COLLIDING, COLLIDING_DELAY_S = 0.25, 0.1
"""The share of seeds with colliding elections, and the latency between their members. That is as long as a heartbeat,
and election timeouts are nearly equal, so leaders change often, and responses arrive when they no longer count."""

COLLIDING_SIZES = (3, 5)

SCRIPTED, SCRIPTED_DELAY_S = 0.15, 0.04
"""The share of seeds whose only faults are scenarios (`chaos.sim.faults.scenario`), and the latency between their
members: longer than the interval at which a scenario checks its condition. Each of their appends has one entry."""

SCRIPTED_SIZE = 5

TAILS, TAIL_BYTES = 0.5, 2 * KIB
"""The share of seeds in which some members keep hardly any log for members that lag, and how much they keep."""

TAIL_BYTES_MAX = 64 * MIB
"""How much log the other members keep: all of it."""


class Cluster:
    """The cluster. `size` fixes the number of members; faults are injected by `chaos.sim.faults.schedule`."""

    def __init__(self, world: World, size: int | None) -> None:
        draw = world.random
        self.world = world
        kind = draw.random()
        self.colliding = kind < COLLIDING
        self.scripted = 1 - kind < SCRIPTED and size in (None, SCRIPTED_SIZE)
        drawn = SCRIPTED_SIZE if self.scripted else draw.choice(COLLIDING_SIZES if self.colliding else SIZES)
        self.slots = tuple(range(1, (size or drawn) + 1))
        self.membership = Membership({slot: SlotAssignment(incarnation_of(slot)) for slot in self.slots})
        longest_s = 0.55 if self.colliding else Timings().election_timeout_max_s
        # the fallback takes twice as long as in the product: a deposed leader that does not hear of the new one goes on
        # for longer, because no guarantee may depend on its stepping down
        self.timings = Timings(election_timeout_max_s=longest_s, leader_fallback_s=2.0)
        self.limits = Limits(
            append_bytes_max=1 if self.scripted else draw.choice((512, 2 * KIB, 64 * KIB)),
            entry_bytes_max=draw.choice((2 * KIB, 64 * KIB)),
            journal_segment_bytes=draw.choice((2, 2, 8, 64)) * KIB,
            journal_cache_bytes=draw.choice((0, 4, 256)) * KIB,
            scan_rows_max=ROWS_MAX,
        )
        tail_bytes = (TAIL_BYTES, TAIL_BYTES_MAX) if self.scripted or world.chance(TAILS) else (TAIL_BYTES_MAX,)
        self.tail_bytes = {slot: draw.choice(tail_bytes) for slot in self.slots}
        """How much log each member keeps for members that lag."""
        self.second_batch_min = SECOND_BATCH_MIN if world.seed % 2 else 1
        """With the product's value alone, so few clients would hardly ever have two batches in flight."""
        self.short_of_space = False
        self.checker = InvariantChecker(self.slots)
        self.network = Network(world, self.count)
        if self.colliding:
            self.network.slow_down(self.slots, COLLIDING_DELAY_S / 2, COLLIDING_DELAY_S)
        if self.scripted:
            self.network.slow_down(self.slots, SCRIPTED_DELAY_S, 0.0)
        self.members = {slot: Member(self, slot) for slot in self.slots}
        pause_s = draw.choice((0.02, 0.05, 0.1))
        self.clients = [
            Client(self, number, Workload(draw, number, pause_s, reads=number % 3 == 0))
            for number in range(1, draw.randint(3, 6) + 1)
        ]
        for member in self.members.values():
            world.at(world.random_delay(0.1), member.start)
        for client in self.clients:
            world.at(world.random_delay(0.3), client.begin)

    def count(self, what: str) -> None:
        """Count an event for the report."""
        self.checker.counts[what] += 1

    # ---- the end: faults are over

    def heal(self) -> None:
        """End all faults."""
        self.world.trace("--", "all faults end")
        self.short_of_space = False
        self.network.repair()
        for member in self.members.values():
            member.sync_s = 0.001
            member.crash_after = member.sync_crash_after = None
            member.fsyncs_fail = member.full = member.power_fails_next = False
            member.resume()
            member.repair()
        for client in self.clients:
            client.paused = False

    def running(self) -> list[Process]:
        """The processes of all members that have one."""
        return [member.process for member in self.members.values() if member.process is not None]

    def leading(self) -> int | None:
        """The slot of the leader with the newest term, if there is one."""
        leaders = [(process.logic.status.term, process.slot) for process in self.running() if process.logic.leads]
        return max(leaders)[1] if leaders else None

    def leader(self) -> int | None:
        """The slot of the leader that all members follow in the same term, if there is one."""
        statuses = [process.logic.status for process in self.running()]
        views = {(status.leader, status.term) for status in statuses}
        return views.pop()[0] if len(statuses) == len(self.slots) and len(views) == 1 else None

    def difference(self) -> str | None:
        """How members differ from each other or from what was committed, or None."""
        running = self.running()
        if len(running) < len(self.slots):
            return f"only {len(running)} members run"
        states = {(each.journal.last_index, each.database.applied, each.database.set_hash) for each in running}
        if len(states) > 1:
            return f"last index, applied index and set hash are {sorted(states)}"
        last_index, applied, _ = states.pop()
        committed = len(self.checker.committed)
        if not last_index == applied == committed:
            return f"the log ends at {last_index}, applied are {applied} entries, committed {committed}"
        return None

    def wait(self, seconds: float, done: Callable[[], bool]) -> bool:
        """Run the world until a condition holds; False: it did not in this time."""
        end = self.world.now + seconds
        while not done():
            if self.world.now >= end:
                return False
            self.world.run(0.1)
        return True

    def _acknowledges_more_than(self, count: int) -> bool:
        """Have a client send commands until one is acknowledged. The outcome of the first may be unknown to it: its
        state time may be behind, which the first response corrects."""
        if self.checker.counts["acknowledged commands"] > count:
            return True
        if self.clients[0].idle:
            self.clients[0].start_last()
        return False

    def heal_and_check(self) -> None:
        """End all faults. Raises Violation unless the cluster recovers completely in time."""
        self.heal()
        if not self.wait(LEADER_S, lambda: self.leader() is not None):
            statuses = [process.logic.status for process in self.running()]
            raise Violation("liveness", f"{LEADER_S} s after the last fault there is not one leader: {statuses}")
        begin = self.world.now
        for client in self.clients:
            client.stopping = True
        if not self.wait(EQUAL_S, lambda: all(client.idle for client in self.clients)):
            raise Violation("liveness", f"{EQUAL_S} s after the last fault some calls have no response")
        before = self.checker.counts["acknowledged commands"]
        if not self.wait(LEADER_S, lambda: self._acknowledges_more_than(before)):
            raise Violation("liveness", f"no new command was acknowledged within {LEADER_S} s")
        if not self.wait(EQUAL_S - (self.world.now - begin), lambda: self.difference() is None):
            raise Violation("liveness", f"{EQUAL_S} s after the last fault members differ: {self.difference()}")
