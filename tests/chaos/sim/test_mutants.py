"""The simulator finds faults planted in the product's code, and the faults of the unguarded library.

A change of the code can change what a seed does. If the recorded seed no longer finds its mutant, the test tries the
other seeds, and passes with a warning that has the new line to record.
"""

import os
import warnings
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import report
from chaos.sim.faults.figure_eight import FigureEight
from chaos.sim.faults.late_answers import LateAnswers
from chaos.sim.faults.reelection import Reelection
from chaos.sim.faults.slow_leader import SlowLeader
from chaos.sim.mutants import search
from chaos.sim.mutants.mutant import MUTANTS, Mutant
from chaos.sim.oracle.invariants import Violation
from chaos.sim.unguarded import cluster
from tests.chaos.sim.mutant_findings import LAST_SEEDS, invariants_of, seeds_of
from tests.chaos.sim.scripted import Restart, StaleReader, play
from tests.parts import SIM_SEED

FOUND_BY_SCENARIO = [
    ("truncates what matches", FigureEight, 3.0, "log matching"),
    ("commits old terms by counting", FigureEight, 3.0, "leader completeness"),
    ("acks without term", Reelection, 3.0, "log matching"),
    ("acks before the sync", Restart, 3.0, "log matching"),
    ("forgets its vote", Restart, 3.0, "durability"),
    ("reads at a deposed leader", StaleReader, 3.0, "linearizability"),
    ("names keys when executed", SlowLeader, 3.0, "linearizability"),
    ("reads unapplied keys directly", SlowLeader, 3.0, "linearizability"),
    ("forgets results", LateAnswers, 8.0, "exactly once"),
    ("leader denies the uncertain", LateAnswers, 3.0, "outcomes"),
    ("client denies the uncertain", LateAnswers, 3.0, "outcomes"),
]
"""A mutant, the scenario that exposes it with any seed, the timeout of the clients, and the violated invariant."""


each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


@pytest.mark.long
@pytest.mark.sample(every=4, rest="soak")
@pytest.mark.filterwarnings("always:The mutant:UserWarning")
@each_mutant
def test_each_planted_fault_is_found(mutant: Mutant) -> None:
    found = search.search_for_mutant(mutant, seeds_of(mutant))
    assert found.invariant, f"not found in {found.tried} seeds"
    assert found.invariant in (invariants_of(mutant) or [found.invariant]), found
    if found.tried > 1:
        advice = f'Put `"{mutant.name}": {found.seed},` into LAST_SEEDS of tests/chaos/sim/mutant_findings.py.'
        warnings.warn(f"The mutant needed {found.tried} seeds. {advice}", stacklevel=1)


@pytest.mark.soak
@pytest.mark.seeded
@each_mutant
def test_each_planted_fault_is_found_from_fresh_seeds(mutant: Mutant) -> None:
    """If one seed in 200 finds a mutant, 2,000 seeds miss it once in 22,000 searches."""
    first = int(os.environ[SIM_SEED])
    assert search.search_for_mutant(mutant, range(first, first + 10 * search.SEEDS)).invariant


def test_mutants_have_unique_names_and_restore_the_code() -> None:
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS) >= 12
    assert LAST_SEEDS.keys() <= {mutant.name for mutant in MUTANTS}
    for mutant in MUTANTS:
        places = [(mutant.owner, mutant.attribute), *((owner, attribute) for owner, attribute, _ in mutant.also)]
        original = [vars(owner)[attribute] for owner, attribute in places]
        with mutant.patched_into_product():
            assert all(vars(owner)[name] is not each for (owner, name), each in zip(places, original, strict=True))
        assert all(vars(owner)[name] is each for (owner, name), each in zip(places, original, strict=True))


@pytest.mark.parametrize(("name", "scenario", "timeout_s", "invariant"), FOUND_BY_SCENARIO)
@pytest.mark.exhaustive
def test_a_planted_fault_is_found_by_its_scenario(name: str, scenario: type, timeout_s: float, invariant: str) -> None:
    assert play(scenario, 1, timeout_s)[scenario.success_counter] == 1
    (mutant,) = search.mutants_by_name([name])
    with mutant.patched_into_product(), pytest.raises(Violation, match=f"^{invariant}: "):
        play(scenario, 1, timeout_s)


@pytest.mark.exhaustive
def test_the_unguarded_library_loses_acknowledged_commands_at_power_cuts() -> None:
    lost = [cluster.simulate(seed, power=True, compacts=False).broken.get("acknowledged lost") for seed in range(5)]
    assert any(lost)


@pytest.mark.exhaustive
def test_a_seed_of_the_unguarded_library_always_gives_the_same_history() -> None:
    first, again = (cluster.simulate(3, power=False, compacts=True) for _ in range(2))
    assert first == again


@pytest.mark.exhaustive
def test_the_command_unguarded_prints_its_table() -> None:
    done = CliRunner().invoke(main, ["simulate", "unguarded", "--seeds", "0-0"], catch_exceptions=False)
    assert "linearizable reads" in done.output


def test_a_generated_part_of_a_page_is_replaced_and_the_rest_stays(tmp_path: Path) -> None:
    file = tmp_path / "page.md"
    file.write_text("before\n<!-- x: produced, do not edit -->\nold\n<!-- end of x -->\nafter\n")
    report.replace_section(file, "x", "new")
    assert file.read_text() == "before\n<!-- x: produced, do not edit -->\nnew\n<!-- end of x -->\nafter\n"
    with pytest.raises(ValueError, match="no part 'y'"):
        report.replace_section(file, "y", "new")
