"""A simulated cluster: it creates the members and clients, and checks at the end that they recover from all faults."""

from collections.abc import Callable

from chaos.sim.cluster.client import Client
from chaos.sim.cluster.direct_reader import DirectReader, HostReader, ListingReader, RemoteReader
from chaos.sim.cluster.environment import Environment
from chaos.sim.cluster.member import Member
from chaos.sim.cluster.process import Process
from chaos.sim.cluster.workload import Workload
from chaos.sim.cluster.world import World
from chaos.sim.oracle.invariants import Violation

DIRECT_READERS = 2
"""One may read while the other is paused."""

LEADER_S = 5.0
"""Time limit, once healed, for one leader that all members follow."""

EQUAL_S = 60.0
"""Time limit, once healed, for equal logs and databases on all members."""


class Cluster(Environment):
    """The members and clients in their environment. `chaos.sim.faults.schedule` injects the faults."""

    members: dict[int, Member[Process]]

    def __init__(self, world: World, size: int | None, *, scripted: bool = False, founders: int | None = None) -> None:
        super().__init__(world, size, scripted=scripted, founders=founders)
        draw = world.random
        self.members = {slot: Member(self, slot, Process) for slot in self.slots}
        pause_s = draw.choice((0.02, 0.05, 0.1))
        self.clients = [
            Client(self, number, Workload(draw, number, pause_s, reads=number % 3 == 0))
            for number in range(1, draw.randint(3, 6) + 1)
        ]
        for member in self.members.values():
            world.at(world.random_delay(0.1), member.start)
        for client in self.clients:
            world.at(world.random_delay(0.3), client.begin)
        for number in range(1, DIRECT_READERS + 1):
            DirectReader(self, number, lambda: self.clients).begin()
        HostReader(self, DIRECT_READERS + 1, lambda: self.clients).begin()
        RemoteReader(self, DIRECT_READERS + 2, lambda: self.clients).begin()
        ListingReader(self, DIRECT_READERS + 2 + 1, lambda: self.clients).begin()

    # ---- the end: faults are over

    def heal(self) -> None:
        """End all faults."""
        self.world.trace("--", "all faults end")
        self.short_of_space.clear()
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

    def _running_members(self) -> list[Process] | None:
        """The processes of the slots in the committed membership; None unless all of them run."""
        slots = self.checker.membership.assignments
        running = [process for process in self.running() if process.slot in slots]
        return running if len(running) == len(slots) else None

    def leading(self) -> int | None:
        """The slot of the leader with the newest term, if there is one."""
        leaders = [(process.logic.status.term, process.slot) for process in self.running() if process.logic.leads]
        return max(leaders)[1] if leaders else None

    def leader(self) -> int | None:
        """The slot of the leader that all members follow in the same term, if there is one."""
        views = {(each.logic.status.leader, each.logic.status.term) for each in self._running_members() or ()}
        return views.pop()[0] if len(views) == 1 else None

    def difference(self) -> str | None:
        """How members differ from each other or from what was committed, or None."""
        running = self._running_members()
        if running is None:
            return f"only {len(self.running())} members run"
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
