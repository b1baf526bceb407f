"""Output and exit codes of the fault commands, without a cluster."""

from pathlib import Path

import pytest
import structlog
import trio
from click.testing import CliRunner

from chaos import fault_commands
from chaos.__main__ import main
from chaos.combined import run
from chaos.load import run_log


def run_of(target: str, **facts: object) -> run_log.RunResult:
    found = run_log.new_run_result("kill", target, seed=1, clients=2)
    for name, value in facts.items():
        setattr(found, name, value)
    return found


def test_ledger_sums_runs_by_target_and_exits_with_0_without_violations(tmp_path: Path) -> None:
    file = tmp_path / "ledger"
    for silence in (0.5, 1.5):
        run_log.append_run(file, run_of("leader", faults=1, samples={run_log.SILENCE_SAMPLE: [silence]}))
    done = CliRunner().invoke(main, ["inject", "ledger", str(file)])
    assert done.exit_code == 0
    assert "kill leader: 2 faults in 2 runs" in done.output
    assert "silence_s: p50 0.500, p99 1.500, worst 1.500" in done.output


@pytest.mark.parametrize("facts", [{"lost": 1}, {"violations": ["k: violated"]}])
def test_ledger_exits_with_1_after_a_loss_or_a_violation(tmp_path: Path, facts: dict[str, object]) -> None:
    file = tmp_path / "ledger"
    run_log.append_run(file, run_of("leader", **facts))
    run_log.append_run(file, run_of("leader"))
    assert CliRunner().invoke(main, ["inject", "ledger", str(file), "--json"]).exit_code == 1


def test_an_interrupted_run_deletes_its_folder() -> None:
    created: list[Path] = []

    async def inject(folder: Path) -> run_log.RunResult:
        created.append(folder)
        await trio.lowlevel.checkpoint()
        raise KeyboardInterrupt

    before = structlog.get_config()
    try:
        with pytest.raises(KeyboardInterrupt):
            fault_commands._inject_faults_and_print_result("kill", None, inject)
    finally:
        structlog.configure(**before)
    assert not created[0].parent.exists()


def test_a_file_that_is_not_a_ledger_is_reported_with_its_line(tmp_path: Path) -> None:
    (tmp_path / "x").write_text("no\n")
    done = CliRunner().invoke(main, ["inject", "ledger", str(tmp_path / "x")])
    assert done.exit_code == 1
    assert "line 1" in done.output


@pytest.mark.parametrize("text", ["", "1,x", "0,1"])
def test_invalid_lengths_are_usage_errors(text: str) -> None:
    assert CliRunner().invoke(main, ["inject", "pause", "leader", "--seconds", text]).exit_code == 2


def test_unknown_and_impossible_kinds_of_faults_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = CliRunner().invoke(main, ["inject", "run", "--faults", "kill,flood"])
    assert (unknown.exit_code, "'flood' is not one of kill, pause" in unknown.output) == (2, True)
    monkeypatch.setattr(run.shutil, "which", lambda _: None)
    impossible = CliRunner().invoke(main, ["inject", "run", "--faults", "kill,disk"])
    assert (impossible.exit_code, "disk cannot be injected on this machine: it needs strace" in impossible.output) == (
        2,
        True,
    )
