"""Scenario: a leader is deposed and elected again while a response from its first term is still in flight.

Of five members, L is the leader, and follower F's responses to it are held back. The other three members hear nothing
from L and elect a new leader, which makes F, and then L too, drop the entries that only these two had. Then the new
leader is cut off, F's frames are held back, and the remaining two members can reach only L, which is elected again.
Finally F's old responses arrive. L must not count them for its new term.
"""

from chaos.sim.faults.scenario import POLL_S, Scenario

EXTRA_ENTRIES_MIN = 2
"""The minimum number of entries that only the leader and the chosen follower have. The next two terms add this many
entries, so the follower's delayed responses refer to the indexes of those new entries."""


class Reelection(Scenario):
    """Deposes a leader and gets it elected again while a follower's responses from the leader's first term are still in
    flight.

    It needs five members, because the log entries that the follower acknowledged must be overwritten in between. With
    three, only a member that has these entries can be elected, so none are dropped.
    """

    success_counter = "leaders deposed and elected again"

    def begin(self) -> None:
        """Isolate the leader and one follower, and let the clients reach only these two."""
        self._follower = self.world.random.choice(self.followers)
        self._others = [slot for slot in self.followers if slot != self._follower]
        self.partition([self.leader], self._others)
        self.hold_frames(self.clients, self._others)
        self.hold_frames([self._follower], [self.leader])
        self.run_when_condition_holds(
            self._follower_has_extra_entries,
            lambda: self.run_when_condition_holds(self._new_leader_has_taken_over, self._depose_leader),
        )

    def _follower_has_extra_entries(self) -> bool:
        """Return whether the follower has enough entries that no other member except the leader has."""
        return self.last_index(self._follower) >= EXTRA_ENTRIES_MIN + max(
            self.last_index(slot) for slot in self._others
        )

    def _new_leader_has_taken_over(self) -> bool:
        self._successor = self.newest_leader_among_slots(self._others) or 0
        return bool(self._successor) and self._is_in_sync_with_new_leader(self._follower)

    def _depose_leader(self) -> None:
        """Reconnect the old leader to the new leader, so that the old leader steps down."""
        self.hold_frames([self.leader], [self._follower])
        self.reconnect([self.leader], [self._successor])
        self.run_when_condition_holds(lambda: self._is_in_sync_with_new_leader(self.leader), self._reelect_old_leader)

    def _reelect_old_leader(self) -> None:
        """Cut off the new leader, and arrange the links so that only the old leader can win a majority."""
        rest = [slot for slot in self._others if slot != self._successor]
        self.partition([self._successor], self.cluster.slots)
        self.hold_frames([self._follower], rest)
        self.partition(rest, rest)
        self.reconnect([self.leader], rest)
        self.run_when_condition_holds(lambda: self.cluster.newest_leader() == self.leader, self._deliver_old_responses)

    def _deliver_old_responses(self) -> None:
        """Deliver the follower's delayed responses from the leader's first term."""
        self.release_frames([self._follower], [self.leader])
        self.finish_as_success(10 * POLL_S)

    def _is_in_sync_with_new_leader(self, slot: int) -> bool:
        """Return whether a member has the same term and log length as the new leader."""
        own, other = self.status(slot), self.status(self._successor)
        return own is not None and other is not None and (own.term, own.last_index) == (other.term, other.last_index)
