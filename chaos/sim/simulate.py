"""Runs one seed of the Raft simulator, from its first event to the final check.

The Raft core, the journal's format and recovery, the state machine, the decisions of the Ready loop, client retries,
snapshot installation and the checks of direct reads are the real code. The network, the disks, the database, the
clients and the transfer of snapshots are models.

The network delays, loses and holds messages, and repeats them after a broken connection. The journal's disk loses
unsynced sectors, fails syncs, fills up and flips bits. A power cut may take the last transactions of the database. A
member can crash between any two steps of its loop, and at any call to its disk. Some seeds run a scripted scenario,
such as figure 8 of the Raft paper.
"""

from collections.abc import Callable, Sequence

import msgspec
from structlog.testing import capture_logs

from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.environment import SCRIPTED_SIZE
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import START_S, World
from chaos.sim.faults.schedule import SCENARIOS, RaftFaultInjector
from chaos.sim.oracle.invariants import Violation

WARM_UP_S = 1.5
"""How long a cluster runs before the first fault."""

FAULTS_S = 10.0
"""How long faults are injected by default. With this value, 200 seeds take less than two minutes."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of one simulated seed with `size` nodes.

    `broken` names the violated invariant and describes the violation. It is empty if no invariant was violated.
    """

    seed: int
    size: int
    virtual_s: float
    events: int
    counts: dict[str, int]
    broken: str = ""
    nodes: str = "members"


def simulate(
    seed: int, size: int | None = None, *, seconds: float = FAULTS_S, transcript: Transcript | None = None
) -> Outcome:
    """Run one seed of the Raft simulator. A violation is returned in the outcome, not raised."""
    return run_with_faults(Cluster(World(seed, transcript or Transcript()), size), seconds)


def simulate_scenario(name: str, seed: int) -> Outcome:
    """Run a seed that injects only the scenario `name`, which must be in `SCENARIOS`."""
    return run_with_faults(Cluster(World(seed, Transcript()), SCRIPTED_SIZE, scripted=True), FAULTS_S, [name])


def run_with_faults(cluster: Cluster, seconds: float, scenarios: Sequence[str] = SCENARIOS) -> Outcome:
    """Run a new cluster without faults, then with faults for `seconds`, and then until it has recovered."""
    world, faults = cluster.world, RaftFaultInjector(cluster, scenarios)

    def run() -> None:
        world.run(WARM_UP_S)
        faults.start_injecting_faults()
        world.run(seconds)
        faults.stop_injecting_faults()
        cluster.heal_faults_and_check_recovery()

    return run_and_capture_outcome(cluster, run)


def run_and_capture_outcome(cluster: Cluster, run: Callable[[], None]) -> Outcome:
    """Call `run`, which drives the cluster, and return the outcome. A Violation from `run` becomes part of the
    outcome."""
    world, broken = cluster.world, ""
    try:
        with capture_logs():  # hides the product's log lines, which contain the real time
            run()
    except Violation as violation:
        broken = str(violation)
        world.trace("!!", "{}", broken)
    counts = dict(sorted(cluster.checker.counts.items()))
    return Outcome(world.seed, len(cluster.slots), world.now - START_S, world.events, counts, broken)
