"""The budget of a disk keeps its rules in the simulator."""

import pytest

from chaos.sim.simulate_budget import simulate


@pytest.mark.sample(every=10)
@pytest.mark.parametrize("seed", range(10))
def test_the_budget_keeps_its_rules(seed):
    assert simulate(seed).broken == ""
