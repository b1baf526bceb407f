"""Three simulated stewards repair lost disks by all rules, and the simulator finds each rule's mutant."""

import pytest

from chaos.sim.mutants import search
from chaos.sim.simulate_repair import simulate
from tests.chaos.sim.mutant_lists import mutants_of

BROKEN = {
    "counts before it copies": "copy first",
    "ignores a second failure": "order",
    "restores onto the replacement": "all disks",
    "stays on the other disks": "placement",
    "copies under an old revision": "horizon",
    "has a ceiling for each steward": "ceiling",
    "repairs alone": "division",
    "passes unfinished pages": "cursor",
    "forgets the cursors": "progress",
    "discards a search": "progress",
    "ends with the first slice": "status",
    "trusts a daemon that did not answer": "status",
    "trusts the rows": "status",
}


@pytest.mark.exhaustive  # the gate runs the real repair instead, in tests/probe/test_runbook.py
@pytest.mark.parametrize("seed", [*range(6), 18])
def test_lost_disks_are_repaired_by_all_rules(seed):
    assert not simulate(seed).broken


@pytest.mark.exhaustive
@pytest.mark.parametrize("mutant", mutants_of("repair"), ids=lambda mutant: mutant.name)
def test_each_mutant_breaks_its_own_rule(mutant):
    assert search.run(mutant, range(2)).invariant == BROKEN[mutant.name]
