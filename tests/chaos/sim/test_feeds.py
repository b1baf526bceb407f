"""The simulator of change feeds: no seed loses or reorders a change, and each planted fault is found."""

import os

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.mutants import search
from chaos.sim.simulate_feeds import simulate
from tests.chaos.sim.mutant_lists import mutants_of
from tests.parts import SIM_SEED


@pytest.mark.slow
def test_feed_and_state_agree_and_all_changes_arrive_in_fresh_seeds():
    first = int(os.environ[SIM_SEED])
    seeds = range(first, first + 2)
    tally = campaign.run(seeds, simulate, operations=500, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["first deliveries"] > 100


@pytest.mark.exhaustive
def test_feed_and_state_agree_and_all_changes_arrive_in_many_fresh_seeds():
    first = int(os.environ[SIM_SEED]) + 2
    ended = CliRunner().invoke(main, ["feeds", "--seeds", f"{first}-{first + 29}"])
    assert ended.exit_code == 0, ended.output
    assert "gaps" in ended.output


@pytest.mark.long
@pytest.mark.parametrize("mutant", mutants_of("feeds"), ids=lambda mutant: mutant.name)
def test_a_planted_fault_of_a_feed_is_found(mutant):
    assert search.run(mutant, range(20)).invariant in ("feed", "order", "delivery")
