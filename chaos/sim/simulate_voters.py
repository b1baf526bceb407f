"""Simulates a cluster whose membership changes, with the faults and the invariants of `chaos.sim.simulate`.

All machines run from the start, and removed members keep running. The operator is careless: it requests any change from
any member that believes that it is the leader, and the network often splits at that moment. The members alone must
guarantee safety.
"""

from itertools import product

from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.environment import initial_incarnation
from chaos.sim.cluster.process import Process
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import World
from chaos.sim.simulate import FAULTS_S, Outcome, run_with_faults
from cluster.errors import TrilithError
from metaraft.raft.membership import AddLearner, Change, Membership, PromoteLearner, RemoveSlot

MACHINES = 8
"""The number of simulated machines. Each machine joins the cluster at most once, so this limits the initial members
plus all members that a seed adds."""

INITIAL_SIZES = (1, 1, 3, 3, 5)
"""The initial cluster sizes from which a seed picks. A repeated size is picked more often."""

SPLIT_PROBABILITY, SPLIT_S = 0.2, 1.5
"""The probability that the network splits when a membership change is requested, and the mean duration of the split."""


def simulate(seed: int, *, seconds: float = FAULTS_S, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the membership change simulator. A violation is returned in the outcome, not raised."""
    return run_with_faults(ChangingMembershipCluster(World(seed, transcript or Transcript())), seconds)


class _DiscardedReply:
    """A reply handler that discards the response, because the simulated operator does not read it."""

    def ok(self, _body: bytes) -> None:
        pass

    def error(self, _error: TrilithError) -> None:
        pass


class ChangingMembershipCluster(Cluster):
    """A simulated cluster whose operator keeps adding and removing members until the faults stop."""

    def __init__(self, world: World) -> None:
        super().__init__(world, MACHINES, founders=world.random.choice(INITIAL_SIZES))
        self._pause_s = world.random.choice((0.03, 0.1, 0.3))
        self._target_voters = len(self.membership.assignments)
        self._is_healed = self._is_split = False
        world.schedule(self._pause_s, self._run_operator_step)

    def heal(self) -> None:
        """Undo all faults, and stop requesting membership changes."""
        self._is_healed = True
        super().heal()

    def _run_operator_step(self) -> None:
        if self._is_healed:
            return
        if leaders := [
            process for process in self.running_processes() if process.logic.is_leader and not process.member.paused
        ]:
            leader = self.world.random.choice(leaders)
            leader.run(self._request_membership_change, leader)
        self.world.schedule(self.world.random_delay(self._pause_s), self._run_operator_step)

    def _request_membership_change(self, leader: Process) -> None:
        world, membership = self.world, leader.logic.status.membership
        change = self._choose_membership_change(membership)
        if change == RemoveSlot(leader.slot):
            leader.logic.changes.request_leadership_transfer(
                world.random.choice(sorted(membership.assignments)), _DiscardedReply(), world.now
            )
        else:
            world.trace("--", "{} receives the membership change request {}", leader.member.name, change)
            leader.logic.changes.request_change(change, _DiscardedReply(), world.now)
        leader.wake()
        if not self._is_split and world.chance(SPLIT_PROBABILITY):
            self._is_split = True
            aside = {leader.slot, *(slot for slot in self.slots if world.chance(0.3))}
            world.schedule(world.random.choice((0.0, 0.002, 0.1)), self._split_network, aside)

    def _choose_membership_change(self, membership: Membership) -> Change:
        """Return a membership change towards the target number of voters. When that number is reached, pick a new
        target."""
        draw, slots = self.world.random, membership.assignments
        free = [slot for slot in self.slots if slot not in slots and slot not in membership.removed]
        joining = sorted(slots.keys() - membership.quorum_slots)
        if len(membership.quorum_slots) == self._target_voters:
            self._target_voters = draw.randint(1, 5)
        if len(membership.quorum_slots) <= self._target_voters and (joining or free):
            slot = draw.choice(joining + free[:1])
            return (
                PromoteLearner(slot, initial_incarnation(slot))
                if slot in slots
                else AddLearner(slot, initial_incarnation(slot), "")
            )
        return RemoveSlot(draw.choice(sorted(slots)))

    def _split_network(self, aside: set[int]) -> None:
        if self._is_healed:
            return
        self.world.trace("--", "members {} are cut off from the other members", sorted(aside))
        links = [link for link in product(self.slots, self.slots) if (link[0] in aside) != (link[1] in aside)]
        for sender, to in links:
            self.network.close(sender, to, immediately=False)
        self.world.schedule(self.world.random_delay(SPLIT_S), self._heal_network_split, links)

    def _heal_network_split(self, links: list[tuple[int, int]]) -> None:
        self._is_split = False
        for sender, to in links:
            self.network.open(sender, to)
