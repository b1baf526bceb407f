"""The simulator of snapshots: no seed changes a snapshot, splits a transaction or leaks space."""

import os

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.simulate_rewrites import simulate_bucket_snapshots
from tests.parts import SIM_SEED


@pytest.mark.slow
@pytest.mark.seeded
def test_the_past_stays_exact_and_is_freed_in_a_fresh_seed():
    first = int(os.environ[SIM_SEED])
    tally = campaign.run([first], simulate_bucket_snapshots, operations=100, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["operations"] == 100


@pytest.mark.exhaustive
@pytest.mark.parametrize("seeds", [2, pytest.param(10, marks=[pytest.mark.soak, pytest.mark.seeded])])
def test_the_past_stays_exact_and_is_freed_in_many_fresh_seeds(seeds):
    first = int(os.environ[SIM_SEED]) + 1
    ended = CliRunner().invoke(main, ["simulate", "past", "--seeds", f"{first}-{first + seeds - 1}"])
    assert ended.exit_code == 0, ended.output
    applied = (f"{name} applied" for name in ("Transact", "RenameObject", "MaintainSnapshots", "EraseKey", "Rewrite"))
    for event in (*applied, "reads of a time", "reads of a snapshot", "jobs done: restore", "jobs done: clone"):
        assert event in ended.output
