"""Scenario: the leader's disk is slow, so its followers apply entries before it does."""

from chaos.sim.faults.scenario import Scenario

SYNC_S = 0.25
SLOW_S = 2.0
"""How long the leader's disk stays slow. During this time, each of its syncs takes `SYNC_S`."""


class SlowLeader(Scenario):
    """Slows down the leader's disk, so that its followers apply entries before it does."""

    slots_min = 3
    success_counter = "slow leaders"

    def begin(self) -> None:
        """Slow down the leader's disk for a while."""
        member = self.cluster.members[self.leader]
        self.world.schedule(SLOW_S, setattr, member, "sync_s", member.sync_s)
        member.sync_s = SYNC_S
        self.finish_as_success(SLOW_S)
