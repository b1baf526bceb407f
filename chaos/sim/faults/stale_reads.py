"""Scenario: clients read from two leaders at the same time, a deposed leader and a new leader that does not yet know
what is committed.

The leader L has acknowledged an entry to its clients, but its followers do not yet know that the entry is committed.
Then L is cut off together with some of the clients. The followers elect a new leader, which has the entry but cannot
know immediately that it is committed, and the other clients read from this new leader. The cut-off clients keep reading
from L, which still believes for a while that it is the leader.
"""

from chaos.sim.faults.scenario import Scenario

DEPOSED_S = 1.0
"""Roughly how long the deposed leader and the new leader both believe that they are the leader. The deposed leader
steps down soon afterwards."""


class StaleReads(Scenario):
    """Makes clients read from a deposed leader and from its successor at the same time."""

    slots_min = 3
    success_counter = "leaders deposed while clients were reading from them"

    def begin(self) -> None:
        """Pick the clients that stay connected to the leader, and wait until only the leader knows that the latest log
        entry is committed."""
        self._clients_of_old_leader = self.world.random.sample(self.clients, len(self.clients) // 2)
        self.run_when_condition_holds(self._only_leader_knows_commit, self._cut_off_leader)

    def _only_leader_knows_commit(self) -> bool:
        leader = self.status(self.leader)
        others = [status for slot in self.followers if (status := self.status(slot)) is not None]
        return (
            leader is not None
            and len(others) == len(self.followers)
            and all(it.commit < leader.commit for it in others)
        )

    def _cut_off_leader(self) -> None:
        """Partition the leader from its followers, so that each client reaches only one side."""
        self.partition([self.leader], self.followers)
        for client in self.clients:
            for slot in self.followers if client in self._clients_of_old_leader else [self.leader]:
                self.cluster.network.close(client, slot, immediately=True)
        self.run_when_condition_holds(
            lambda: self.newest_leader_among_slots(self.followers) is not None,
            lambda: self.finish_as_success(DEPOSED_S),
        )
