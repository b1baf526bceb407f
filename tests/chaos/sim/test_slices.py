"""The simulator of slices: no seed lets two stewards work on one key."""

import os

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from tests.parts import SIM_SEED


@pytest.mark.seeded
@pytest.mark.sample("3", "20", rest="soak")
@pytest.mark.parametrize(
    "seeds", [pytest.param(3, marks=pytest.mark.slow), pytest.param(20, marks=pytest.mark.exhaustive), 100]
)
def test_no_two_stewards_work_on_one_key_in_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED])
    ended = CliRunner().invoke(main, ["simulate", "slices", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    assert "shares" in ended.output
