"""The simulator of chunk daemons, uploads, garbage collection and repair: no seed violates an invariant."""

import os
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.chunks.daemon import Daemon
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import simulate
from tests.parts import SIM_SEED

ROOT = Path(__file__).resolve().parents[3]


def simulate_shortly(seed: int, transcript: Transcript) -> Outcome:
    """Simulate a seed with few operations."""
    return simulate(seed, operations=600, transcript=transcript)


@pytest.mark.slow
@pytest.mark.seeded
def test_no_chunk_is_lost_or_leaked_by_a_fresh_seed() -> None:
    first = int(os.environ[SIM_SEED])
    tally = campaign.run(range(first, first + 1), simulate_shortly, echo=click.echo)
    assert tally.broken == {}
    assert tally.counts["operations"] == 600
    assert tally.counts["deleted replicas"] > 100 or first != 1  # a fresh seed may delete few


@pytest.mark.slow
@pytest.mark.seeded
def test_no_stripe_is_lost_or_leaked_by_a_fresh_seed() -> None:
    outcome = simulate(seed := int(os.environ[SIM_SEED]), operations=300, coded=True)
    assert not outcome.broken
    assert outcome.counts["deleted replicas"] > 100 or seed != 1


@pytest.mark.exhaustive
@pytest.mark.seeded
@pytest.mark.parametrize("operations", [1000, pytest.param(3000, marks=pytest.mark.soak)])
def test_no_chunk_is_lost_or_leaked_by_many_fresh_seeds(operations: int) -> None:
    first = int(os.environ[SIM_SEED]) + 1
    options = [f"--seeds={first}-{first + 2}", f"--operations={operations}"]
    command = [sys.executable, "-P", "-m", "chaos", "simulate", "chunks", *options]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert f"{3 * operations} operations" in ended.stdout


@pytest.mark.exhaustive
def test_a_seed_gives_the_same_history_in_every_process() -> None:
    command = [
        sys.executable,
        "-P",
        "-m",
        "chaos",
        "simulate",
        "chunks",
        "--seeds",
        "3-3",
        "--operations",
        "300",
        "--trace",
    ]
    first, again = (subprocess.run(command, cwd=ROOT, capture_output=True, check=True) for _ in range(2))
    assert first.stderr == again.stderr
    assert first.stderr.count(b"\n") > 20


def test_a_violation_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "0")
    monkeypatch.setattr(Daemon, "put", lambda *_: None)  # acknowledges what it has not stored
    ended = CliRunner().invoke(main, ["simulate", "chunks", "--seeds", "0-0", "--operations", "100"])
    assert ended.exit_code == 1
    assert "seed 0 violated dangling reference" in ended.output
