"""The simulator of lifecycle: no seed expires anything early or under lock."""

import os

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.simulate_lifecycle import simulate
from tests.parts import SIM_SEED


@pytest.mark.seeded
@pytest.mark.sample("1")
@pytest.mark.parametrize("seeds", [1, 2])
def test_nothing_expires_early_in_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED])
    tally = campaign.run(range(first, first + seeds), simulate, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["expired objects"] + tally.counts["expired old versions"] > 10 * seeds


@pytest.mark.exhaustive
def test_a_version_that_was_imported_under_a_wrong_clock_ages_from_its_successor():
    assert campaign.run(range(2, 3), simulate, echo=click.echo).broken == {}


@pytest.mark.exhaustive
def test_a_marker_makes_an_old_version_due_within_the_same_command():
    ended = CliRunner().invoke(main, ["simulate", "lifecycle", "--seeds", "688028251248-688028251248"])
    assert ended.exit_code == 0, ended.output


@pytest.mark.exhaustive
@pytest.mark.parametrize("seeds", [4, pytest.param(40, marks=[pytest.mark.soak, pytest.mark.seeded])])
def test_nothing_expires_early_in_many_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED]) + 2
    ended = CliRunner().invoke(main, ["simulate", "lifecycle", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    assert "restart under a wrong clock" in ended.output
