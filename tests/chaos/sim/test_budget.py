"""The budget of a disk keeps its rules in the simulator, which finds each planted fault."""

import pytest

from chaos.sim.mutants import search
from chaos.sim.simulate_budget import simulate
from tests.chaos.sim.mutant_lists import mutants_of

FOUND_BY = {
    "takes no turns": "latency",
    "rests without clients": "idle disk",
    "takes every gap": "quarter",
    "starves repair": "quarter",
    "waits past the deadline": "deadline",
    "fills the link": "ceiling",
}


@pytest.mark.sample(every=10)
@pytest.mark.parametrize("seed", range(10))
def test_the_budget_keeps_its_rules(seed):
    assert simulate(seed).broken == ""


@pytest.mark.exhaustive
def test_each_planted_fault_violates_its_rule():
    assert {one.name: search.run(one, [0]).invariant for one in mutants_of("budget")} == FOUND_BY
