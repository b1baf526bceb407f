"""The scripted scenarios reach their goal when seeds consist of them alone."""

from collections import Counter

import pytest

from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import World
from chaos.sim.faults.figure_eight import FigureEight
from chaos.sim.faults.late_answers import LateAnswers
from chaos.sim.faults.late_snapshot import LateSnapshot
from chaos.sim.faults.reelection import Reelection
from chaos.sim.faults.scenario import Scenario
from chaos.sim.faults.stale_reads import StaleReads
from chaos.sim.simulate import simulate

SCENARIOS: tuple[type[Scenario], ...] = (FigureEight, LateAnswers, LateSnapshot, Reelection, StaleReads)


@pytest.mark.exhaustive
def test_each_scenario_succeeds_in_some_scripted_seed() -> None:
    seeds = [seed for seed in range(150) if Cluster(World(seed, Transcript()), None).scripted]
    counts: Counter[str] = Counter()
    for seed in seeds:
        outcome = simulate(seed)
        assert not outcome.broken
        counts.update(outcome.counts)
        if all(counts[scenario.succeeded] for scenario in SCENARIOS):
            return
    raise AssertionError(f"in {len(seeds)} seeds some scenario never succeeded: {counts}")


@pytest.mark.exhaustive
def test_a_snapshot_is_installed_in_one_of_the_first_seeds() -> None:
    assert any(simulate(seed).counts.get("snapshots installed") for seed in range(24))
