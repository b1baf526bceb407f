"""The scripted scenarios reach their goal: always on a prepared cluster, and in some of the random seeds."""

import os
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
from chaos.sim.faults.slow_leader import SlowLeader
from chaos.sim.faults.stale_reads import StaleReads
from chaos.sim.simulate import simulate
from tests.chaos.sim.scripted import Absence, play
from tests.parts import SIM_SEED

SCENARIOS: tuple[type[Scenario], ...] = (FigureEight, LateAnswers, LateSnapshot, Reelection, SlowLeader, StaleReads)


@pytest.mark.seeded
@pytest.mark.parametrize("seeds", [2, pytest.param(20, marks=pytest.mark.soak)])
@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.exhaustive
def test_a_scenario_succeeds_on_a_prepared_cluster_and_violates_nothing(scenario: type[Scenario], seeds: int) -> None:
    first = int(os.environ[SIM_SEED])
    for seed in range(first, first + seeds):
        assert play(scenario, seed)[scenario.success_counter] == 1, seed


@pytest.mark.slow
def test_a_member_that_was_away_for_long_installs_a_snapshot() -> None:
    assert play(Absence, 1)["snapshots installed"] == 1


@pytest.mark.exhaustive
def test_each_scenario_succeeds_in_some_scripted_seed() -> None:
    """`LateSnapshot` succeeds in about one scripted seed of twenty, so a change of timing may need other seeds."""
    seeds = [seed for seed in range(150, 300) if Cluster(World(seed, Transcript()), None).scripted]
    counts: Counter[str] = Counter()
    for seed in seeds:
        outcome = simulate(seed)
        assert not outcome.broken
        counts.update(outcome.counts)
        if all(counts[scenario.success_counter] for scenario in SCENARIOS):
            return
    raise AssertionError(f"in {len(seeds)} seeds some scenario never succeeded: {counts}")


@pytest.mark.exhaustive
def test_a_snapshot_is_installed_in_one_of_the_first_seeds() -> None:
    assert any(simulate(seed).counts.get("snapshots installed") for seed in range(24))
