"""The ledger of runs, and the sums over them."""

from pathlib import Path

import pytest

from chaos.load import run_log


def run_of(target: str, silences: list[float], **facts: int) -> run_log.RunResult:
    found = run_log.new_run_result("kill", target, seed=1, clients=2)
    found.samples[run_log.SILENCE_SAMPLE] = silences
    found.faults = len(silences)
    found.lost = facts.pop("lost", 0)
    found.acknowledged_writes = facts.pop("acknowledged", 10)
    found.counts = facts
    return found


def test_runs_are_appended_and_read_back_as_they_were(tmp_path: Path) -> None:
    file = tmp_path / "ledger"
    first, second = run_of("leader", [0.5]), run_of("all", [2.0], missed=1)
    run_log.append_run(file, first)
    run_log.append_run(file, second)
    assert run_log.load_runs(file) == [first, second]


def test_runs_are_summed_by_target_with_quantiles_over_all_values() -> None:
    runs = [run_of("leader", [0.5] * 60), run_of("all", [4.0]), run_of("leader", [0.7] * 39 + [3.0], lost=2, missed=1)]
    leader, everything = run_log.summarize_runs(runs)
    assert (leader.target, leader.runs, leader.faults, leader.lost) == ("leader", 2, 100, 2)
    assert leader.acknowledged_writes == 20
    assert leader.counts == {"missed": 1}
    silence = leader.samples[run_log.SILENCE_SAMPLE]
    assert (silence.count, silence.p50, silence.rare, silence.worst) == (100, 0.5, 0.7, 3.0)
    assert (everything.target, everything.faults) == ("all", 1)


def test_an_invalid_line_is_reported_with_its_number(tmp_path: Path) -> None:
    file = tmp_path / "ledger"
    run_log.append_run(file, run_of("leader", [0.5]))
    with file.open("a") as torn:
        torn.write('{"date": "20')
    with pytest.raises(ValueError, match="line 2"):
        run_log.load_runs(file)


def test_the_worst_value_of_a_share_is_the_lowest() -> None:
    found = run_log.compute_quantiles("served_share", [0.25] + [0.5] + [1.0] * 98)
    assert (found.p50, found.rare, found.worst) == (1.0, 0.5, 0.25)
