"""Base of the scripted scenarios: faults in steps, each of which waits for the effect of the step before it.

Random faults hardly ever close and open five links in the right order, and yet a network may do just that. A scenario
only changes links and the speed of disks, and decides by what correct and faulty members alike show, so it treats both
the same. It gives up if the expected effect does not come, and ends with all links open.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from itertools import product

from chaos.sim.cluster.cluster import Cluster
from metaraft.journal.journal import Journal
from metaraft.raft.core import CoreStatus

LOOK_S = 0.01
"""How often a condition is checked. In seeds of scripted scenarios frames between members take longer than this."""

STEP_S = 3.0
"""How long a step waits for its condition."""


class Scenario(ABC):
    """A scenario around one leader. `end` is called when it is over, whether it succeeded or not."""

    slots_min = 5
    succeeded = ""
    """The name under which its successes are counted."""

    def __init__(self, cluster: Cluster, leader: int, end: Callable[[], None]) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.leader = leader
        self.rest = [slot for slot in cluster.slots if slot != leader]
        self.clients = [client.host for client in cluster.clients]
        self.abandoned = False
        """Faults have ended: no additional step is made."""
        self._end = end

    @abstractmethod
    def begin(self) -> None:
        """Make the first step."""

    # ---- steps

    def when(self, holds: Callable[[], bool], then: Callable[[], None], wait_s: float = STEP_S) -> None:
        """Make the next step as soon as a condition holds."""
        if self.abandoned:
            return
        if holds():
            then()
        elif wait_s > 0:
            self.world.at(LOOK_S, self.when, holds, then, wait_s - LOOK_S)
        else:
            self._end()

    def succeed(self, after_s: float) -> None:
        """End as a success, after a delay in which the last step has its effect."""
        self.world.at(after_s, self.when, lambda: True, self._succeeded)

    def _succeeded(self) -> None:
        self.cluster.count(self.succeeded)
        self._end()

    # ---- what members do

    def status(self, slot: int) -> CoreStatus | None:
        """A member's status after its last step; None: it is down."""
        process = self.cluster.members[slot].process
        return None if process is None else process.logic.status

    def journal(self, slot: int) -> Journal | None:
        """A member's log; None: it is down."""
        process = self.cluster.members[slot].process
        return None if process is None else process.journal

    def last_index(self, slot: int) -> int:
        """The last index of a member's log; 0: it is down."""
        journal = self.journal(slot)
        return 0 if journal is None else journal.last_index

    def leads(self, slots: Collection[int], above: int = 0) -> int | None:
        """The leader of the newest term, if it is one of these slots and its term is above `above`."""
        slot = self.cluster.leading()
        if slot is None or slot not in slots:
            return None
        status = self.status(slot)
        return slot if status is not None and status.term > above else None

    # ---- links

    def hold(self, senders: Collection[int], receivers: Collection[int]) -> None:
        """Hold back frames from the senders to the receivers."""
        for sender, to in product(senders, receivers):
            if sender != to:
                self.cluster.network.hold(sender, to)

    def open(self, senders: Collection[int], receivers: Collection[int]) -> None:
        """Let these frames pass again."""
        for sender, to in product(senders, receivers):
            if sender != to:
                self.cluster.network.open(sender, to)

    def partition(self, some: Collection[int], others: Collection[int]) -> None:
        """Hold back frames between two groups, in both directions."""
        self.hold(some, others)
        self.hold(others, some)

    def reconnect(self, some: Collection[int], others: Collection[int]) -> None:
        """Let frames between two groups pass again, in both directions."""
        self.open(some, others)
        self.open(others, some)
