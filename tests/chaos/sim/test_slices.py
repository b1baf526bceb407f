"""The simulator of slices: no seed lets two stewards work on one key, and each planted fault is found."""

import os

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim.mutants import search
from tests.chaos.sim.mutant_lists import mutants_of
from tests.parts import SIM_SEED


@pytest.mark.parametrize(
    "seeds", [pytest.param(3, marks=pytest.mark.slow), pytest.param(100, marks=pytest.mark.exhaustive)]
)
def test_no_two_stewards_work_on_one_key_in_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED])
    ended = CliRunner().invoke(main, ["slices", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    assert "shares" in ended.output


@pytest.mark.exhaustive
@pytest.mark.parametrize("mutant", mutants_of("slices"), ids=lambda mutant: mutant.name)
def test_a_planted_fault_of_slices_is_found_within_20_seeds(mutant):
    assert search.run(mutant, range(20)).invariant
