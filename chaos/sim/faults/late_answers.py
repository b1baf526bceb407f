"""Scenario: a leader is deposed after its commands were replicated, but before it knows that they are committed.

Clients reach only L, the leader. Responses of its followers are held back, then L's own frames too, and the followers
elect one of them, which commits everything that L had sent. Now L learns of the new leader, and must
report the outcome of its clients' commands as unknown; they can reach no other member before their deadline.
"""

from chaos.sim.faults.scenario import Scenario

ALONE_S = 2.5
"""How long the clients reach no other member (until calls with a timeout of 3 s have given up)."""


class LateAnswers(Scenario):
    """The scenario."""

    slots_min = 3
    succeeded = "leaders deposed before they knew of their commits"

    def begin(self) -> None:
        """Clients reach only the leader."""
        for client in self.clients:
            for slot in self.rest:
                self.cluster.network.close(client, slot, at_once=True)
        self.when(self._has_call, self._hold_responses)

    def _has_call(self) -> bool:
        """Whether a client's call has just arrived at the leader."""
        process = self.cluster.members[self.leader].process
        return process is not None and process.logic.commits.pending > 0

    def _hold_responses(self) -> None:
        self.hold(self.rest, [self.leader])
        self.when(self._all_have_all, self._silence)

    def _all_have_all(self) -> bool:
        """Whether all followers have the leader's whole log, which the leader does not know to be committed."""
        status, last_index = self.status(self.leader), self.last_index(self.leader)
        if status is None or status.commit == last_index:
            return False
        return all(self.last_index(slot) == last_index for slot in self.rest)

    def _silence(self) -> None:
        self.hold([self.leader], self.rest)
        self.when(lambda: self.leads(self.rest) is not None, self._depose)

    def _depose(self) -> None:
        """The old leader hears of the new one."""
        successor = self.leads(self.rest)
        assert successor is not None
        self.reconnect([self.leader], [successor])
        self.succeed(ALONE_S)
