"""Scenario: a leader is deposed after its commands were replicated, but before it knows that they are committed.

Clients reach only L, the leader. The responses of its followers are held back, and then L's own frames too. The
followers elect a new leader, which commits everything that L had sent. Then L hears from the new leader, and must
report the outcome of its clients' commands as unknown. The clients cannot reach another member before their deadline.
"""

from chaos.sim.faults.scenario import Scenario

ALONE_S = 2.5
"""How long the clients can reach only the deposed leader. It is long enough for calls with a 3 s timeout to expire."""


class LateAnswers(Scenario):
    """Deposes a leader after its commands were replicated, but before it knows that they are committed."""

    slots_min = 3
    succeeded = "leaders deposed before they knew of their commits"

    def begin(self) -> None:
        """Disconnect the clients from all members except the leader."""
        for client in self.clients:
            for slot in self.rest:
                self.cluster.network.close(client, slot, at_once=True)
        self.when(self._has_call, self._hold_responses)

    def _has_call(self) -> bool:
        """Return whether a client's command has just arrived at the leader."""
        process = self.cluster.members[self.leader].process
        return process is not None and process.logic.commits.pending > 0

    def _hold_responses(self) -> None:
        self.hold(self.rest, [self.leader])
        self.when(self._all_have_all, self._silence)

    def _all_have_all(self) -> bool:
        """Return whether all followers have the leader's entire log, while the leader does not yet know that it is
        committed."""
        status, last_index = self.status(self.leader), self.last_index(self.leader)
        if status is None or status.commit == last_index:
            return False
        return all(self.last_index(slot) == last_index for slot in self.rest)

    def _silence(self) -> None:
        self.hold([self.leader], self.rest)
        self.when(lambda: self.leads(self.rest) is not None, self._depose)

    def _depose(self) -> None:
        """Reconnect the old leader to the new leader, so that the old leader steps down."""
        successor = self.leads(self.rest)
        assert successor is not None
        self.reconnect([self.leader], [successor])
        self.succeed(ALONE_S)
