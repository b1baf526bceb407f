"""The simulator of rewrites: no seed changes an object or leaks space."""

import json
import os

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.simulate_rewrites import simulate
from tests.parts import SIM_SEED


@pytest.mark.slow
@pytest.mark.seeded
def test_no_object_changes_and_no_space_leaks_in_a_fresh_seed():
    first = int(os.environ[SIM_SEED])
    tally = campaign.run([first], simulate, operations=150, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["operations"] == 150


@pytest.mark.exhaustive
@pytest.mark.parametrize("seeds", [3, pytest.param(10, marks=[pytest.mark.soak, pytest.mark.seeded])])
def test_no_object_changes_and_no_space_leaks_in_many_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED]) + 1
    ended = CliRunner().invoke(main, ["simulate", "rewrites", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    assert "Rewrite applied" in ended.output
    assert "transitions" in ended.output
    assert "SetClassDisks applied" in ended.output
    assert "chunks of resumed drafts" in ended.output


@pytest.mark.exhaustive
@pytest.mark.parametrize("simulator", ["rewrites", "past"])
def test_a_seed_gives_the_same_events_in_every_process(simulator, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    first, again = (
        CliRunner().invoke(main, ["simulate", simulator, "--seeds", "3-3", "--json"]).stdout for _ in range(2)
    )
    assert json.loads(first)["counts"] == json.loads(again)["counts"] != {}
