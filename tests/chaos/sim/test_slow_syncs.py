"""Simulated members with slow and hanging disks."""

import pytest

from chaos.sim.simulate_slow_syncs import simulate_slow_syncs


@pytest.mark.slow
@pytest.mark.sample(every=10)
@pytest.mark.parametrize(
    "seed", [seed if seed % 5 == 0 else pytest.param(seed, marks=pytest.mark.soak) for seed in range(30)]
)
def test_a_slow_disk_causes_no_election_and_a_hanging_one_does(seed):
    assert simulate_slow_syncs(seed).broken == ""
