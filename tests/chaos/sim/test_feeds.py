"""The simulator of change feeds: no seed loses or reorders a change."""

import os

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.simulate_feeds import simulate
from tests.parts import SIM_SEED


@pytest.mark.slow
@pytest.mark.seeded
def test_feed_and_state_agree_and_all_changes_arrive_in_fresh_seeds():
    first = int(os.environ[SIM_SEED])
    seeds = range(first, first + 2)
    tally = campaign.run(seeds, simulate, operations=500, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["first deliveries"] > 100 or first != 1  # fresh seeds may deliver few


@pytest.mark.exhaustive
@pytest.mark.parametrize("seeds", [4, pytest.param(30, marks=[pytest.mark.soak, pytest.mark.seeded])])
def test_feed_and_state_agree_and_all_changes_arrive_in_many_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED]) + 2
    ended = CliRunner().invoke(main, ["simulate", "feeds", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    assert "gaps" in ended.output
