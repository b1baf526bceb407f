"""The base class of scripted scenarios: a sequence of faults in which each step waits for the effect of the previous
step.

Random faults hardly ever close and open five links in the right order, but a real network may do just that. A scenario
changes only links and disk speeds. It bases its decisions only on state that correct and faulty members both show, so
it treats both the same. It gives up if the expected effect does not occur, and finishes with all links open.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from itertools import product

from chaos.sim.cluster.cluster import Cluster
from metaraft.journal.journal import Journal
from metaraft.raft.core import CoreStatus

POLL_S = 0.01
"""The interval at which a scenario checks its condition. In seeds with scripted scenarios, frames between members take
longer than this."""

STEP_S = 3.0
"""How long a step of a scripted fault scenario waits for its condition to become true."""


class Scenario(ABC):
    """A scripted sequence of faults aimed at one leader. `end` is called when the scenario is over, whether or not it
    succeeded."""

    slots_min = 5
    success_counter = ""
    """The name of the report counter that counts the scenario's successful runs."""

    def __init__(self, cluster: Cluster, leader: int, end: Callable[[], None]) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.leader = leader
        self.followers = [slot for slot in cluster.slots if slot != leader]
        self.clients = [client.host for client in cluster.clients]
        self.abandoned = False
        """Set when fault injection has stopped, so that the scenario takes no more steps."""
        self._end = end

    @abstractmethod
    def begin(self) -> None:
        """Take the first step of the scenario."""

    # ---- steps

    def run_when_condition_holds(
        self, condition: Callable[[], bool], then: Callable[[], None], wait_s: float = STEP_S
    ) -> None:
        """Call `then` as soon as the condition `condition` is true. Give up the scenario if that does not happen within
        `wait_s`."""
        if self.abandoned:
            return
        if condition():
            then()
        elif wait_s > 0:
            self.world.schedule(POLL_S, self.run_when_condition_holds, condition, then, wait_s - POLL_S)
        else:
            self._end()

    def finish_as_success(self, after_s: float) -> None:
        """Finish the scenario as a success, after a delay that lets the last step take effect."""
        self.world.schedule(after_s, self.run_when_condition_holds, lambda: True, self._record_success)

    def _record_success(self) -> None:
        self.cluster.count(self.success_counter)
        self._end()

    # ---- the state of the members

    def status(self, slot: int) -> CoreStatus | None:
        """Return a member's Raft status after the last step of its Raft core, or None if the member is down."""
        process = self.cluster.members[slot].process
        return None if process is None else process.logic.status

    def journal(self, slot: int) -> Journal | None:
        """Return a member's journal, or None if the member is down."""
        process = self.cluster.members[slot].process
        return None if process is None else process.journal

    def last_index(self, slot: int) -> int:
        """Return the last index of a member's log, or 0 if the member is down."""
        journal = self.journal(slot)
        return 0 if journal is None else journal.last_index

    def newest_leader_among_slots(self, slots: Collection[int], above: int = 0) -> int | None:
        """Return the slot of the newest leader if it is one of `slots` and its term is greater than `above`. Otherwise
        return None."""
        slot = self.cluster.newest_leader()
        if slot is None or slot not in slots:
            return None
        status = self.status(slot)
        return slot if status is not None and status.term > above else None

    # ---- links

    def hold_frames(self, senders: Collection[int], receivers: Collection[int]) -> None:
        """Hold back frames from the senders to the receivers."""
        for sender, to in product(senders, receivers):
            if sender != to:
                self.cluster.network.hold_frames(sender, to)

    def release_frames(self, senders: Collection[int], receivers: Collection[int]) -> None:
        """Let frames pass from the senders to the receivers again."""
        for sender, to in product(senders, receivers):
            if sender != to:
                self.cluster.network.open(sender, to)

    def partition(self, some: Collection[int], others: Collection[int]) -> None:
        """Hold back frames between two groups, in both directions."""
        self.hold_frames(some, others)
        self.hold_frames(others, some)

    def reconnect(self, some: Collection[int], others: Collection[int]) -> None:
        """Let frames between two groups pass again, in both directions."""
        self.release_frames(some, others)
        self.release_frames(others, some)
