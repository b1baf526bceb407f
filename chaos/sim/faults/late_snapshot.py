"""Scenario: a snapshot arrives after the member that requested it has already caught up.

Member M is cut off until L, the leader, has dropped log entries that M needs. M begins to fetch a snapshot. Its pieces
are held back, L is cut off from all other members, and they elect a new leader. If the new leader still has the log, M
receives it and acknowledges entries beyond the snapshot. Then the snapshot arrives.
"""

from chaos.sim.faults.scenario import POLL_S, Scenario

COMPACTION_WAIT_S = 5.0
"""How long to wait for the leader to compact its log, which it does once a second."""


class LateSnapshot(Scenario):
    """Delays a snapshot until the member that requested it has caught up from the log."""

    slots_min = 3
    success_counter = "snapshots that arrived after the member had caught up"

    def begin(self) -> None:
        """Cut off one follower. Its connections are broken, because frames that are only held back would eventually
        arrive."""
        self._lagging = self.world.random.choice(self.followers)
        self._others = [slot for slot in self.followers if slot != self._lagging]
        for other in (self.leader, *self._others, *self.clients):
            self.cluster.network.close(self._lagging, other, immediately=True)
            self.cluster.network.close(other, self._lagging, immediately=True)
        self.run_when_condition_holds(
            self._lagging_member_needs_snapshot, self._connect_to_leader, wait_s=COMPACTION_WAIT_S
        )

    def _lagging_member_needs_snapshot(self) -> bool:
        """Return whether the leader has dropped log entries that the lagging member needs."""
        journal = self.journal(self.leader)
        return journal is not None and 0 < self.last_index(self._lagging) < journal.first_index

    def _connect_to_leader(self) -> None:
        """Reconnect the lagging member to the leader only, so that it requests a snapshot."""
        self.reconnect([self._lagging], [self.leader])
        self.run_when_condition_holds(self._is_fetching_snapshot, self._depose_leader)

    def _is_fetching_snapshot(self) -> bool:
        process = self.cluster.members[self._lagging].process
        fetching = None if process is None else process.snapshots.fetching
        self._index = 0 if fetching is None else fetching.info.index
        return self._index > 0

    def _depose_leader(self) -> None:
        """Isolate the leader, and let the other members continue together with the lagging member."""
        self.hold_frames([self.leader], [self._lagging])
        self.partition([self.leader], self._others)
        self.reconnect([self._lagging], [*self._others, *self.clients])
        self.run_when_condition_holds(lambda: self.last_index(self._lagging) > self._index, self._deliver_snapshot)

    def _deliver_snapshot(self) -> None:
        """Let the delayed snapshot reach the member."""
        self.release_frames([self.leader], [self._lagging])
        self.finish_as_success(50 * POLL_S)
