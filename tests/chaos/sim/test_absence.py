"""An absent member returns as the rules of retention say, and the simulator notices each rule that is broken."""

import pytest

from chaos.sim.mutants import search
from chaos.sim.simulate_absence import simulate_absence
from tests.chaos.sim.mutant_lists import mutants_of

pytestmark = pytest.mark.exhaustive


@pytest.mark.parametrize("seed", range(3))
def test_a_member_returns_by_the_log_and_then_by_one_snapshot(seed):
    assert simulate_absence(seed).broken == ""


@pytest.mark.parametrize("mutant", mutants_of("retention"), ids=lambda mutant: mutant.name)
def test_each_planted_fault_is_found(mutant):
    assert search.run(mutant, range(1 if mutant.simulate is simulate_absence else 20)).invariant
