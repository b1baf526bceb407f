"""The scenario in figure 8 of the Raft paper: an entry of an earlier term is stored on a majority, and is still
overwritten.

(a) Of five members, L is the leader, and only F has the last entry that L added. (b) The other three elect U, which
adds an entry of its own at the same index, and is cut off before any member receives it. (c) L or F is elected again
and continues to replicate the old entry. Three members then have it, but neither of the two followers has the new
leader's own entry yet. (d) The new leader is cut off. U, whose last term is newer than the old entry's, is elected by
those two followers, and overwrites the entry. So no leader may have treated the entry as committed.
"""

from chaos.sim.faults.scenario import POLL_S, Scenario


class FigureEight(Scenario):
    """Reproduces the scenario in figure 8 of the Raft paper. Each append message must carry only one log entry, or the
    state of the figure's step (c) never occurs."""

    success_counter = "entries of earlier terms overwritten on a majority"

    def begin(self) -> None:
        """Step (a) of figure 8 in the Raft paper: isolate the leader and one follower, and let the clients reach only
        these two members."""
        follower = self.world.random.choice(self.followers)
        self._old = [self.leader, follower]
        self._others = [slot for slot in self.followers if slot != follower]
        self.partition([self.leader], self._others)
        self.hold_frames(self.clients, self._others)
        self.run_when_condition_holds(
            self._follower_has_extra_entry,
            lambda: self.run_when_condition_holds(self._next_leader_has_won_votes, self._hold_frames_from_new_leader),
        )

    def _follower_has_extra_entry(self) -> bool:
        self._old_index = 1 + max(self.last_index(slot) for slot in self._others)
        return self.last_index(self._old[1]) >= self._old_index

    def _next_leader_has_won_votes(self) -> bool:
        """Step (b) of figure 8 in the Raft paper: return whether one of the three members outside the old leader's
        partition has won the votes of the other two, but has not received those votes yet."""
        for slot in self._others:
            own, voters = self.journal(slot), [other for other in self._others if other != slot]
            journals = [self.journal(voter) for voter in voters]
            votes = {(journal.term, journal.voted_for) for journal in journals if journal is not None}
            if own is not None and own.last_index < self._old_index and votes == {(own.term, slot)}:
                self._successor, self._voters, self._term = slot, voters, own.term
                return True
        return False

    def _hold_frames_from_new_leader(self) -> None:
        """Hold back everything that the new leader sends, while the votes for it still reach it."""
        self.hold_frames([self._successor], self.followers)
        self.partition(self._old, [self._successor])
        self.run_when_condition_holds(self._new_leader_has_own_entry, self._elect_member_with_old_entry)

    def _new_leader_has_own_entry(self) -> bool:
        return (
            self.newest_leader_among_slots([self._successor]) is not None
            and self.last_index(self._successor) >= self._old_index
        )

    def _elect_member_with_old_entry(self) -> None:
        """Step (c) of figure 8: isolate the second leader, so that the members that voted for it elect one of the two
        members that have the old entry."""
        self.partition([self._successor], self.cluster.slots)
        self.reconnect(self._old, self._voters)
        self.run_when_condition_holds(
            self._member_with_old_entry_leads,
            lambda: self.run_when_condition_holds(self._voter_has_old_entry, self._hold_back_leader_appends),
        )

    def _member_with_old_entry_leads(self) -> bool:
        self._again = self.newest_leader_among_slots(self._old, self._term) or 0
        return bool(self._again)

    def _voter_has_old_entry(self) -> bool:
        """Return whether one of the members that voted for the second leader (in figure 8 of the Raft paper) has
        received the first leader's old log entry. At that moment it has no entry of the new term yet."""
        return any(self.last_index(slot) >= self._old_index for slot in self._voters)

    def _hold_back_leader_appends(self) -> None:
        """Hold back the leader's next appends, but not the responses to its earlier appends."""
        self.hold_frames([self._again], self._voters)
        self.run_when_condition_holds(self._leader_knows_majority_has_entry, self._overwrite_old_entry)

    def _leader_knows_majority_has_entry(self) -> bool:
        """Return whether the leader knows that a majority has the log entry from the earlier term."""
        status = self.status(self._again)
        matches = () if status is None else status.match.values()
        return 1 + sum(match >= self._old_index for match in matches) > len(self.cluster.slots) // 2

    def _overwrite_old_entry(self) -> None:
        """Step (d) of figure 8: let the followers that have received the old entry elect the second leader again, which
        then overwrites the entry."""
        self.partition(self._old, [*self._voters, self._successor])
        self.reconnect([self._successor], self._voters)
        self.run_when_condition_holds(
            lambda: self.newest_leader_among_slots([self._successor], self._term + 1) is not None,
            lambda: self.finish_as_success(10 * POLL_S),
        )
