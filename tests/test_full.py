"""`make test-full` continues where it stopped, and calls a part passed only if all its tests ran on the commit.
`make soak` ends on time, and prints a command that repeats a failure."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import full, soak
from tests.results import git
from tests.workers import NICENESS

pytestmark = pytest.mark.probe

CONFTEST = 'pytest_plugins = ["xdist.plugin", "tests.results", "tests.workers"]'

TESTS = """
import os, pathlib, pytest

exec(os.environ["AT_IMPORT"])

@pytest.mark.probe
@pytest.mark.parametrize("name", "abc")
def test(name, request):
    with open(".git/ran", "a") as file:
        file.write(name)
    if name == "b":
        exec(os.environ["IN_B"])
"""


def commit():
    assert git(".", "add", ".") is not None
    assert git(".", "-c", "user.name=test", "-c", "user.email=", "commit", "--no-gpg-sign", "-m", "test")


@pytest.fixture
def run(tmp_path, monkeypatch, capfd):
    """Runs a part with the tests a, b and c. Returns the exit code, the tests that ran, and the part's state."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    Path(".ci").mkdir()
    files = {"conftest.py": CONFTEST, "test_it.py": TESTS, "pytest.ini": "", ".gitignore": "__pycache__"}
    for name, text in (files | {".ci/packages": "#!/bin/sh\nexit ${INSTALLED:-0}"}).items():
        Path(name).write_text(text)
    Path(".ci/packages").chmod(0o755)
    git(".", "init")
    commit()

    def run(*arguments, in_b="", at_import=""):
        monkeypatch.setenv("IN_B", in_b)
        monkeypatch.setenv("AT_IMPORT", at_import)
        Path(".git/ran").write_text("")
        code = full.main(["nodes", *arguments])
        run.output = capfd.readouterr().out
        return code, Path(".git/ran").read_text(), run.output.rpartition("\nnodes ")[2][:26].splitlines()[0].strip()

    return run


@pytest.mark.parametrize("workers", ["--workers=0", "--workers=1"])
def test_only_failed_and_skipped_tests_run_again_and_both_are_listed(run, workers):
    assert run(workers, in_b="assert False") == (1, "abc", "FAILED")
    assert run(workers, in_b="pytest.skip('needs root')") == (0, "b", "passed, with skips")
    assert "skipped: test_it.py::test[b] (needs root)" in run.output
    assert run(workers) == (0, "b", "passed")
    assert run(workers) == (0, "", "passed")
    assert "failed in an earlier run: test_it.py::test[b]" in run.output
    assert "faults      not run" in run.output


@pytest.mark.parametrize("end", ["os.kill(os.getpid(), 9)", "raise KeyboardInterrupt"])
def test_a_run_continues_with_the_test_in_which_it_ended(run, end):
    assert run(in_b=end) == (1, "ab", "incomplete")
    assert run() == (0, "bc", "passed")


@pytest.mark.parametrize("fault", ["request.addfinalizer(lambda: 1 / 0)", "os._exit(0)"])
def test_a_failed_teardown_or_a_crashed_worker_fails_the_test(run, fault):
    assert run("--workers=1", in_b=fault) == (1, "abc", "FAILED")


@pytest.mark.parametrize(("options", "ran", "left"), [("test_it.py::test[a]", "a", "bc"), ("--setup-only", "", "abc")])
def test_options_that_leave_tests_out_complete_no_part(run, options, ran, left):
    assert run(f"--options={options}") == (1, ran, "incomplete")
    assert run() == (0, left, "passed")


def test_a_failed_installation_or_import_completes_no_part(run, monkeypatch):
    monkeypatch.setenv("INSTALLED", "1")
    assert run() == (1, "abc", "incomplete")
    monkeypatch.delenv("INSTALLED")
    for fault in ("import missing", "pytest.importorskip('missing')"):
        assert run(at_import=fault) == (1, "", "incomplete")
    assert run() == (0, "", "passed")


def test_results_count_only_for_the_commit_that_the_working_tree_equals(run):
    assert run(in_b="pathlib.Path('new').touch()") == (1, "ab", "incomplete")
    assert run() == (0, "abc", "passed")
    assert "its results are not kept" in run.output
    Path("new").unlink()
    assert run() == (0, "bc", "passed")
    Path("new").touch()
    commit()
    assert run() == (0, "abc", "passed")


DETACHING = """
import signal, subprocess
stubborn = subprocess.Popen(["sh", "-c", "sleep 600 & echo $!; wait"], stdout=-1, start_new_session=True)
pathlib.Path(".git/left").write_text(f"{stubborn.pid} {int(stubborn.stdout.readline())}")
stubborn.send_signal(signal.SIGSTOP)
"""


@pytest.mark.parametrize(
    "end",
    [
        "os.killpg(0, signal.SIGINT); signal.pause()",
        "os.killpg(0, signal.SIGTERM)",
        "os.killpg(0, signal.SIGHUP)",
        "os.kill(os.getpgid(0), signal.SIGTERM); signal.pause()",
        "os._exit(1)",
    ],
)
def test_a_run_leaves_no_process_behind_however_it_ends(run, end):
    line = ["env", "--default-signal", sys.executable, "-m", "tests.full", "nodes", "--workers=1"]
    variables = os.environ | {"IN_B": DETACHING + end, "AT_IMPORT": ""}
    done = subprocess.run(line, env=variables, capture_output=True, text=True, start_new_session=True, check=False)
    assert (done.returncode, "This run took" in done.stdout) == (1, True), done.stderr
    assert [Path("/proc", pid).exists() for pid in Path(".git/left").read_text().split()] == [False, False]


def test_ci_counts_a_skip_as_a_failure(run):
    assert run(in_b="pytest.skip('needs root')")[0] == 0
    done = subprocess.run([sys.executable, "-m", "pytest", "--no-skips"], capture_output=True, text=True, check=False)
    assert (done.returncode, "may not be skipped: needs root" in done.stdout) == (1, True)


MIXED = """
import os, pytest

def note(kind):
    with open(".git/ran", "a") as file:
        file.write(f"{kind}:{os.nice(0)} ")

@pytest.mark.alone
def test_alone(): note("alone")

@pytest.mark.long
@pytest.mark.parametrize("number", range(9))
def test_computing(number): note("computing")

@pytest.mark.probe
def test_waiting(): note("waiting")

@pytest.mark.bench
def test_bench(): note("bench")

@pytest.mark.soak
def test_soak():
    assert int(os.environ["TRILITH_SIM_SEED"]) != int(os.environ["BAD_SEED"])
    if int(os.environ["TRILITH_SIM_SEED"]) > 8:
        note("soak")
        os.kill(os.getppid(), 2)
        __import__("signal").pause()
"""


def test_one_queue_gives_only_computing_tests_a_low_priority_and_runs_those_that_need_the_machine_last(run):
    Path("test_it.py").write_text(MIXED)
    code, ran, _ = run("models", "alone", "--workers=3")
    usual, low = os.nice(0), min(19, os.nice(0) + NICENESS)
    assert (code, len(ran.split()), ran.split()[-1]) == (0, 11, f"alone:{usual}")
    assert {f"computing:{low}", f"waiting:{usual}"} <= {*ran.split()}


def test_a_soak_goes_on_after_a_failure_and_prints_the_command_that_repeats_it(run, monkeypatch):
    Path("test_it.py").write_text(MIXED)
    Path(".venv").symlink_to(sys.prefix)
    monkeypatch.setenv("BAD_SEED", "8")
    search = soak.Soak(minutes=10)
    with pytest.raises(KeyboardInterrupt):  # from the test of seed 9
        search.run_rounds(7, [])
    ((_, command),) = search.failures
    assert search.counts == {"tests passed": 1, "tests failed": 1}
    assert "1 failed" in subprocess.run(command, shell=True, capture_output=True, text=True, check=False).stdout


def test_a_soak_ends_a_test_that_is_still_running_and_reports_no_success_without_a_result(run, monkeypatch, capfd):
    Path("conftest.py").write_text("import signal; signal.pause()")
    monkeypatch.setattr(soak.Soak, "search_seeds", lambda *_: None)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    assert soak.main(["0.02"]) == 1
    assert "nothing has run to its end" in capfd.readouterr().out
