"""Scenario: a leader is deposed after its commands were replicated, but before it knows that they are committed.

Clients reach only L, the leader. The responses of its followers are held back, and then L's own frames too. The
followers elect a new leader, which commits everything that L had sent. Then L hears from the new leader, and must
report the outcome of its clients' commands as unknown. The clients cannot reach another member before their deadline.
"""

from chaos.sim.faults.scenario import Scenario

CLIENTS_ISOLATED_S = 2.5
"""How long the clients can reach only the deposed leader. It is long enough for calls with a 3 s timeout to expire."""


class LateAnswers(Scenario):
    """Deposes a leader after its commands were replicated, but before it knows that they are committed."""

    slots_min = 3
    success_counter = "leaders deposed before they knew of their commits"

    def begin(self) -> None:
        """Disconnect the clients from all members except the leader."""
        for client in self.clients:
            for slot in self.followers:
                self.cluster.network.close(client, slot, immediately=True)
        self.run_when_condition_holds(self._leader_has_pending_command, self._hold_back_follower_responses)

    def _leader_has_pending_command(self) -> bool:
        """Return whether a client's command has just arrived at the leader."""
        process = self.cluster.members[self.leader].process
        return process is not None and process.logic.commits.pending > 0

    def _hold_back_follower_responses(self) -> None:
        self.hold_frames(self.followers, [self.leader])
        self.run_when_condition_holds(self._followers_have_uncommitted_log, self._hold_frames_from_leader)

    def _followers_have_uncommitted_log(self) -> bool:
        """Return whether all followers have the leader's entire log, while the leader does not yet know that it is
        committed."""
        status, last_index = self.status(self.leader), self.last_index(self.leader)
        if status is None or status.commit == last_index:
            return False
        return all(self.last_index(slot) == last_index for slot in self.followers)

    def _hold_frames_from_leader(self) -> None:
        self.hold_frames([self.leader], self.followers)
        self.run_when_condition_holds(
            lambda: self.newest_leader_among_slots(self.followers) is not None, self._depose_leader
        )

    def _depose_leader(self) -> None:
        """Reconnect the old leader to the new leader, so that the old leader steps down."""
        successor = self.newest_leader_among_slots(self.followers)
        assert successor is not None
        self.reconnect([self.leader], [successor])
        self.finish_as_success(CLIENTS_ISOLATED_S)
