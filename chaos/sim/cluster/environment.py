"""What the members and clients of a simulated cluster share: its configuration, the network and the invariant checker.

The seed draws the configuration.
"""

from collections.abc import Mapping
from typing import Any

from chaos.sim.cluster.host import Machine
from chaos.sim.cluster.network import Network
from chaos.sim.cluster.world import World
from chaos.sim.oracle.invariants import InvariantChecker
from chaos.sim.oracle.model import ROWS_MAX
from cluster.limits import KIB, MIB, Limits, Timings
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.server.step import SECOND_BATCH_MIN
from metaraft.snapshot.log_retention import Allowance

SIZES = (1, 3, 3, 5)
"""Numbers of members, as often as they are drawn."""

COLLIDING, COLLIDING_DELAY_S = 0.25, 0.1
"""The share of seeds with colliding elections, and the latency between their members. That is as long as a heartbeat,
and election timeouts are nearly equal, so leaders change often, and responses arrive when they no longer count."""

COLLIDING_SIZES = (3, 5)

SCRIPTED, SCRIPTED_DELAY_S = 0.15, 0.04
"""The share of seeds whose only faults are scenarios (`chaos.sim.faults.scenario`), and the latency between their
members: longer than the interval at which a scenario checks its condition. Each of their appends has one entry."""

SCRIPTED_SIZE = 5

TAILS, TAIL_BYTES = 0.5, 2 * KIB
"""The share of seeds in which some members keep hardly any log for members that lag, and how much they keep."""

TAIL_BYTES_MAX = 64 * MIB
"""How much log the other members keep: all of it."""


def keeping(tail_bytes: int) -> Allowance:
    """The allowance of a member whose operator has set the tail."""
    return Allowance(tail_bytes, tail_bytes, TAIL_BYTES_MAX)


def incarnation_of(slot: int) -> str:
    """The first incarnation of a slot."""
    return f"{slot:032x}"


class Environment:
    """A cluster as its members and clients see it. `size` fixes the number of members. With `scripted` the cluster is
    configured for scenarios whatever the seed draws. With `founders` only that many are members at first."""

    members: Mapping[int, Machine[Any]]
    """The machines of the members by slot. `chaos.sim.cluster.cluster.Cluster` creates them."""

    def __init__(self, world: World, size: int | None, *, scripted: bool, founders: int | None = None) -> None:
        draw = world.random
        self.world = world
        kind = 1.0 if scripted else draw.random()
        self.colliding = kind < COLLIDING
        self.scripted = 1 - kind < SCRIPTED and size in (None, SCRIPTED_SIZE)
        drawn = SCRIPTED_SIZE if self.scripted else draw.choice(COLLIDING_SIZES if self.colliding else SIZES)
        self.slots = tuple(range(1, (size or drawn) + 1))
        self.membership = Membership({slot: SlotAssignment(incarnation_of(slot)) for slot in self.slots[:founders]})
        longest_s = 0.55 if self.colliding else Timings().election_timeout_max_s
        # the fallback takes twice as long as in the product: a deposed leader that does not hear of the new one goes on
        # for longer, because no guarantee may depend on its stepping down
        self.timings = Timings(election_timeout_max_s=longest_s, leader_fallback_s=2.0)
        self.limits = Limits(
            append_bytes_max=1 if self.scripted else draw.choice((512, 2 * KIB, 64 * KIB)),
            entry_bytes_max=draw.choice((2 * KIB, 64 * KIB)),
            journal_segment_bytes=draw.choice((2, 2, 8, 64)) * KIB,
            journal_cache_bytes=draw.choice((0, 4, 256)) * KIB,
            scan_rows_max=ROWS_MAX,
        )
        tail_bytes = (TAIL_BYTES, TAIL_BYTES_MAX) if self.scripted or world.chance(TAILS) else (TAIL_BYTES_MAX,)
        self.allowances = {slot: keeping(draw.choice(tail_bytes)) for slot in self.slots}
        """How much log each member keeps for members that lag."""
        self.verify_extra_s = 0.0
        """How much longer than usual a member takes to verify a snapshot."""
        self.second_batch_min = SECOND_BATCH_MIN if world.seed % 2 else 1
        """With the product's value alone, so few clients would hardly ever have two batches in flight."""
        self.short_of_space: dict[int, bool] = {}
        """The slots whose drives are short of space, and whether each is full."""
        self.checker = InvariantChecker(self.slots, self.membership)
        self.network = Network(world, self.count)
        if self.colliding:
            self.network.slow_down(self.slots, COLLIDING_DELAY_S / 2, COLLIDING_DELAY_S)
        if self.scripted:
            self.network.slow_down(self.slots, SCRIPTED_DELAY_S, 0.0)

    def count(self, what: str) -> None:
        """Count an event for the report."""
        self.checker.counts[what] += 1
