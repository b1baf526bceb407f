"""The simulator: no seed violates an invariant, a seed always gives the same history, and the command `chaos sim`."""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import campaign
from chaos.sim.campaign import SeedBatchResults, run, sum_batch_results
from chaos.sim.cluster import environment
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import FAULTS_S, simulate
from metaraft.raft.engine import RaftEngine
from tests.parts import SIM_SEED

ROOT = Path(__file__).resolve().parents[3]

_HISTORY = """
from chaos.sim.simulate import simulate
from chaos.sim.cluster.transcript import Transcript
from tests.chaos.sim.scripted import Absence, play

print(simulate(3, 3, seconds=6.0, transcript=Transcript(echo=print)))
print(play(Absence, 3, transcript=Transcript(echo=print)))  # a snapshot is sent
"""


@pytest.fixture
def three_members(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every seed draws three members, which are neither scripted nor have colliding elections."""
    for name, value in {"SIZES": (3,), "COLLIDING_SHARE": 0.0, "SCRIPTED": 0.0}.items():
        monkeypatch.setattr(environment, name, value)


@pytest.mark.exhaustive
def test_a_seed_gives_the_same_transcript_in_every_process() -> None:
    histories = [
        subprocess.run(
            [sys.executable, "-c", _HISTORY],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=ROOT,
            capture_output=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    ]
    assert histories[0] == histories[1]
    assert histories[0].count(b"\n") > 200


def test_different_seeds_give_different_histories() -> None:
    histories: list[list[str]] = [[], []]
    for seed, history in enumerate(histories, 1):
        simulate(seed, 3, seconds=1.0, transcript=Transcript(echo=history.append))
    assert histories[0] != histories[1]


@pytest.mark.sample("3")
@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.slow
def test_no_invariant_is_violated_under_any_fault(size: int) -> None:
    """The faults of a seed may stall the cluster throughout, so seeds are added until they have checked enough."""
    counts: Counter[str] = Counter()
    for done, seed in enumerate(range(11, 31), 1):
        outcome = simulate(seed, size)
        assert outcome.broken == "", seed
        counts.update(outcome.counts)
        if done >= 3 and min(counts[what] for what in ("acknowledged commands", "reads", "direct reads")) > 150:
            return
    pytest.fail(f"too few calls have succeeded: {counts}")


@pytest.mark.exhaustive
@pytest.mark.seeded
@pytest.mark.parametrize("seeds", [20, pytest.param(200, marks=pytest.mark.soak)])
def test_no_invariant_is_violated_by_fresh_seeds(seeds: int) -> None:
    first = int(os.environ[SIM_SEED])
    command = [
        sys.executable,
        "-P",
        "-m",
        "chaos",
        "simulate",
        "sim",
        f"--seeds={first}-{first + seeds - 1}",
        "--jobs=2",
    ]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout
    assert f"{seeds} seeds" in ended.stdout


@pytest.mark.usefixtures("three_members")
def test_a_violation_is_reported_with_the_last_events(monkeypatch: pytest.MonkeyPatch) -> None:
    def commit_all(member: RaftEngine) -> None:
        member._SyncObj__raftCommitIndex = member.log.last_index

    monkeypatch.setattr(RaftEngine, "advance_commit_index", commit_all)
    reports: list[str] = []
    tally = run(range(1), until=float("inf"), seconds=FAULTS_S, echo=reports.append)
    assert tally.broken["0"].startswith("durability: ")
    assert "RequestVote" in reports[0]
    assert "is leader of term" in reports[0]
    assert "AppendEntries" in reports[0]
    assert reports[0].endswith(f"seed 0 violated {tally.broken['0']}")


@pytest.mark.usefixtures("three_members")
@pytest.mark.slow
def test_trace_prints_a_whole_history_and_a_violation_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    good = CliRunner().invoke(main, ["simulate", "sim", "--seed", "4", "--seconds", "1", "--trace"])
    assert good.exit_code == 0
    assert good.output.count("\n") > 200
    monkeypatch.setattr(RaftEngine, "send_appends", lambda *_, **__: None)
    bad = CliRunner().invoke(main, ["simulate", "sim", "--seeds", "4-4", "--seconds", "1"])
    assert bad.exit_code == 1
    assert "seed 4 violated liveness" in bad.output


@pytest.mark.parametrize(
    "options",
    [
        ["--seed", "1", "--seeds", "1-2"],
        ["--seed", "1", "--minutes", "1"],
        ["--trace"],
        ["--seed", "1", "--trace", "--json"],
        ["--seed", "1", "--trace", "--jobs", "2"],
        ["--sum"],
        ["--sum", "--tally", "tallies", "--seed", "1"],
        ["--jobs", "0"],
    ],
)
def test_conflicting_options_are_refused(options: list[str]) -> None:
    refused = CliRunner().invoke(main, ["simulate", "sim", *options])
    assert refused.exit_code == 2
    assert "Usage" in refused.output


@pytest.mark.exhaustive
def test_parallel_jobs_stop_after_the_given_minutes_and_their_tally_can_be_summed_as_json(tmp_path: Path) -> None:
    tallies = tmp_path / "tallies"
    options = ["--seeds", "0-1000000", "--minutes", "0.0001", "--seconds", "1", "--jobs", "2", "--tally", str(tallies)]
    assert CliRunner().invoke(main, ["simulate", "sim", *options]).exit_code == 0
    summed = CliRunner().invoke(main, ["simulate", "sim", "--sum", "--tally", str(tallies), "--json"])
    assert msgspec.json.decode(summed.output, type=SeedBatchResults) == campaign.sum_results_file(tallies)
    assert campaign.sum_results_file(tallies).seeds == 2


@pytest.mark.slow
def test_tallies_are_summed(tmp_path: Path) -> None:
    tally = run(range(3), until=float("inf"), seconds=1.0, echo=pytest.fail)
    assert (tally.first_seed, tally.last_seed, tally.seeds, tally.broken) == (0, 2, 3, {})
    file = tmp_path / "tallies"
    file.write_bytes(2 * campaign.encode_batch_results(tally))
    twice: SeedBatchResults = campaign.sum_results_file(file)
    assert twice == sum_batch_results([tally, tally])
    assert twice.seeds == 6
    assert twice.counts["reads"] == 2 * tally.counts["reads"]
    assert "6 seeds (0 to 2)" in campaign.format_report(twice)
    assert "0 violations" in campaign.format_report(twice)
