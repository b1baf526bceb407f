"""What the members and clients of a simulated cluster share: its configuration, the network and the invariant checker.

The configuration is picked at random from the seed.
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
from metaraft.server.step import SECOND_BATCH_COMMANDS_MIN
from metaraft.snapshot.log_retention import LogRetentionLimits

SIZES = (1, 3, 3, 5)
"""The cluster sizes from which a seed picks. A repeated size is picked more often."""

COLLIDING_SHARE, COLLIDING_DELAY_S = 0.25, 0.1
"""The share of seeds in which elections collide, and the latency between members in those seeds.

The latency is as long as a heartbeat interval, and election timeouts are nearly equal, so leaders change often and
responses arrive when they are already stale.
"""

COLLIDING_SIZES = (3, 5)

SCRIPTED, SCRIPTED_DELAY_S = 0.15, 0.04
"""The share of seeds whose only faults are scripted scenarios (`chaos.sim.faults.scenario`), and the latency between
members in those seeds.

The latency is longer than the interval at which a scenario checks its condition. In these seeds, each append carries
one entry.
"""

SCRIPTED_SIZE = 5

SHORT_TAIL_SHARE, TAIL_BYTES = 0.5, 2 * KIB
"""The share of seeds in which some members retain very little log for lagging members, and how many bytes they
retain."""

TAIL_BYTES_MAX = 64 * MIB
"""How many bytes of Raft log a member retains for lagging members if it is not limited to `TAIL_BYTES`. This is enough
for the entire log."""


def log_retention_limits(tail_bytes: int) -> LogRetentionLimits:
    """Return the log retention limits of a member that is configured to retain `tail_bytes` of its log."""
    return LogRetentionLimits(tail_bytes, tail_bytes, TAIL_BYTES_MAX)


def initial_incarnation(slot: int) -> str:
    """Return the initial incarnation id of the member with the number `slot`. This id identifies a member together with
    its stored data."""
    return f"{slot:032x}"


class Environment:
    """The configuration, network and invariant checker that the simulated members and clients share.

    `size` fixes the number of members. `scripted` configures the cluster for scripted scenarios, regardless of the
    seed. `founders` limits how many of the machines are members at the start.
    """

    members: Mapping[int, Machine[Any]]
    """The machines of the members by slot. `chaos.sim.cluster.cluster.Cluster` creates them."""

    def __init__(self, world: World, size: int | None, *, scripted: bool, founders: int | None = None) -> None:
        draw = world.random
        self.world = world
        kind = 1.0 if scripted else draw.random()
        self.colliding = kind < COLLIDING_SHARE
        self.scripted = 1 - kind < SCRIPTED and size in (None, SCRIPTED_SIZE)
        drawn = SCRIPTED_SIZE if self.scripted else draw.choice(COLLIDING_SIZES if self.colliding else SIZES)
        self.slots = tuple(range(1, (size or drawn) + 1))
        self.membership = Membership(
            {slot: SlotAssignment(initial_incarnation(slot)) for slot in self.slots[:founders]}
        )
        longest_s = 0.55 if self.colliding else Timings().election_timeout_max_s
        # The leader fallback timeout (after which a leader without a majority steps down) is twice as long as in the
        # product, so that a deposed leader that does not hear from its successor carries on for longer. No guarantee
        # may depend on that leader stepping down.
        self.timings = Timings(election_timeout_max_s=longest_s, leader_fallback_s=2.0)
        self.limits = Limits(
            append_bytes_max=1 if self.scripted else draw.choice((512, 2 * KIB, 64 * KIB)),
            entry_bytes_max=draw.choice((2 * KIB, 64 * KIB)),
            journal_segment_bytes=draw.choice((2, 2, 8, 64)) * KIB,
            journal_cache_bytes=draw.choice((0, 4, 256)) * KIB,
            scan_rows_max=ROWS_MAX,
        )
        tail_bytes = (
            (TAIL_BYTES, TAIL_BYTES_MAX) if self.scripted or world.chance(SHORT_TAIL_SHARE) else (TAIL_BYTES_MAX,)
        )
        self.allowances = {slot: log_retention_limits(draw.choice(tail_bytes)) for slot in self.slots}
        """How much Raft log each member retains for lagging members, keyed by the member's slot number."""
        self.verify_extra_s = 0.0
        """How much longer than usual a member takes to verify a snapshot."""
        self.second_batch_min = SECOND_BATCH_COMMANDS_MIN if world.seed % 2 else 1
        """The minimum number of commands for which a second batch is sent while a batch is in flight. Half of the seeds
        lower it to 1, because with the product's value the few simulated clients would rarely have two batches in
        flight."""
        self.low_on_space: dict[int, bool] = {}
        """Maps the slot number of each member whose drive is low on space to whether that drive is completely full."""
        self.checker = InvariantChecker(self.slots, self.membership)
        self.network = Network(world, self.count)
        if self.colliding:
            self.network.set_latency_between_hosts(self.slots, COLLIDING_DELAY_S / 2, COLLIDING_DELAY_S)
        if self.scripted:
            self.network.set_latency_between_hosts(self.slots, SCRIPTED_DELAY_S, 0.0)

    def count(self, what: str) -> None:
        """Count an event for the report."""
        self.checker.counts[what] += 1
