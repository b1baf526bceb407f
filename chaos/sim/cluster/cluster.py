"""A simulated cluster: it creates the members and clients, and checks at the end that they recover from all faults."""

from collections.abc import Callable

from chaos.sim.cluster.client import Client
from chaos.sim.cluster.direct_reader import DirectReader, ListingReader, LocalMemberReader, RemoteReader
from chaos.sim.cluster.environment import Environment
from chaos.sim.cluster.member import Member
from chaos.sim.cluster.process import Process
from chaos.sim.cluster.workload import Workload
from chaos.sim.cluster.world import World
from chaos.sim.oracle.invariants import Violation

DIRECT_READERS = 2
"""The number of simulated readers that read a member's database directly. With two readers, one can read while the
other is paused."""

ELECTION_DEADLINE_S = 5.0
"""After all faults have stopped, the time within which all members must follow one leader."""

CONVERGENCE_DEADLINE_S = 60.0
"""After all faults have stopped, the time within which all members must have equal logs and databases."""


class Cluster(Environment):
    """A simulated Raft cluster of metadata members, with its clients. `chaos.sim.faults.schedule` injects the
    faults."""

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
            world.schedule(world.random_delay(0.1), member.start)
        for client in self.clients:
            world.schedule(world.random_delay(0.3), client.start_next_call)
        for number in range(1, DIRECT_READERS + 1):
            DirectReader(self, number, lambda: self.clients).schedule_next_read()
        LocalMemberReader(self, DIRECT_READERS + 1, lambda: self.clients).schedule_next_read()
        RemoteReader(self, DIRECT_READERS + 2, lambda: self.clients).schedule_next_read()
        ListingReader(self, DIRECT_READERS + 2 + 1, lambda: self.clients).schedule_next_read()

    # ---- recovery after the faults have stopped

    def heal(self) -> None:
        """Undo all network, disk and process faults, and start the members that are down."""
        self.world.trace("--", "all faults are stopped")
        self.low_on_space.clear()
        self.network.undo_network_faults()
        for member in self.members.values():
            member.sync_s = 0.001
            member.crash_after = member.sync_crash_after = None
            member.fsyncs_fail = member.full = member.power_fails_next = False
            member.resume()
            member.undo_corruption_and_start()
        for client in self.clients:
            client.paused = False

    def running_processes(self) -> list[Process]:
        """Return the processes of all running members."""
        return [member.process for member in self.members.values() if member.process is not None]

    def _member_processes_if_all_running(self) -> list[Process] | None:
        """Return the processes of the members in the committed membership, or None if any of them is down."""
        slots = self.checker.membership.assignments
        running = [process for process in self.running_processes() if process.slot in slots]
        return running if len(running) == len(slots) else None

    def newest_leader(self) -> int | None:
        """Return the slot of the leader with the newest term, or None if no member is a leader."""
        leaders = [
            (process.logic.status.term, process.slot) for process in self.running_processes() if process.logic.is_leader
        ]
        return max(leaders)[1] if leaders else None

    def leader_followed_by_all(self) -> int | None:
        """Return the slot of the leader that all members follow in the same term, or None if they do not agree on
        one."""
        views = {
            (each.logic.status.leader, each.logic.status.term) for each in self._member_processes_if_all_running() or ()
        }
        return views.pop()[0] if len(views) == 1 else None

    def describe_member_differences(self) -> str | None:
        """Describe how the members differ from each other or from the committed log. Return None if they all agree."""
        running = self._member_processes_if_all_running()
        if running is None:
            return f"only {len(self.running_processes())} members are running"
        states = {(each.journal.last_index, each.database.applied, each.database.set_hash) for each in running}
        if len(states) > 1:
            return f"the members have different (last index, applied index, checksum of all rows): {sorted(states)}"
        last_index, applied, _ = states.pop()
        committed = len(self.checker.committed)
        if not last_index == applied == committed:
            return (
                f"the log ends at index {last_index}, but {applied} entries are applied and {committed} are committed"
            )
        return None

    def run_until(self, seconds: float, done: Callable[[], bool]) -> bool:
        """Run the simulation until `done` returns True. Return False if that does not happen within `seconds`."""
        end = self.world.now + seconds
        while not done():
            if self.world.now >= end:
                return False
            self.world.run(0.1)
        return True

    def _probe_for_new_acknowledgement(self, count: int) -> bool:
        """Return whether more than `count` commands were acknowledged. If not, make a client send another command.

        The client's first command may fail with an unknown outcome, because the client computes its deadline from an
        estimate of the state machine's clock, and that estimate may be behind. The first response corrects the
        estimate.
        """
        if self.checker.counts["acknowledged commands"] > count:
            return True
        if self.clients[0].idle:
            self.clients[0].start_final_call()
        return False

    def heal_faults_and_check_recovery(self) -> None:
        """Stop all faults, and check that the cluster recovers completely in time. Raises Violation if it does not."""
        self.heal()
        if not self.run_until(ELECTION_DEADLINE_S, lambda: self.leader_followed_by_all() is not None):
            statuses = [process.logic.status for process in self.running_processes()]
            raise Violation(
                "liveness",
                f"the members do not agree on a leader {ELECTION_DEADLINE_S} s after the last fault: {statuses}",
            )
        begin = self.world.now
        for client in self.clients:
            client.stopping = True
        if not self.run_until(CONVERGENCE_DEADLINE_S, lambda: all(client.idle for client in self.clients)):
            raise Violation(
                "liveness", f"some client calls still have no response {CONVERGENCE_DEADLINE_S} s after the last fault"
            )
        before = self.checker.counts["acknowledged commands"]
        if not self.run_until(ELECTION_DEADLINE_S, lambda: self._probe_for_new_acknowledgement(before)):
            raise Violation("liveness", f"no new command was acknowledged within {ELECTION_DEADLINE_S} s")
        if not self.run_until(
            CONVERGENCE_DEADLINE_S - (self.world.now - begin), lambda: self.describe_member_differences() is None
        ):
            raise Violation(
                "liveness",
                f"the members still differ {CONVERGENCE_DEADLINE_S} s after the last fault: "
                f"{self.describe_member_differences()}",
            )
