"""Three simulated stewards repair lost disks by all rules."""

import pytest

from chaos.sim.simulate_repair import simulate


@pytest.mark.exhaustive  # the gate runs the real repair instead, in tests/probe/test_runbook.py
@pytest.mark.parametrize("seed", [*range(6), 17, 18])
def test_lost_disks_are_repaired_by_all_rules(seed):
    assert not simulate(seed).broken
