"""A pytest plugin that keeps the result of each test in a file, and leaves out the tests that the file has as passed.

`tests/full.py` and `tests/soak.py` pass `--results FILE`. `--no-skips` turns each skip into a failure.
"""

import contextlib
import json
import subprocess
from pathlib import Path

import pytest


def git(root, *arguments):
    """The output of a git command; None if it fails, as it does outside a repository."""
    with contextlib.suppress(FileNotFoundError, subprocess.CalledProcessError):
        line = ["git", "--no-optional-locks", *arguments]
        return subprocess.run(line, cwd=root, capture_output=True, text=True, check=True).stdout.strip()
    return None


def commit_of(root):
    """The commit that the working tree equals; None if a file is changed or new."""
    return git(root, "rev-parse", "HEAD") if git(root, "status", "--porcelain", "-unormal") == "" else None


def results_folder():
    """The folder for results, which all worktrees of the repository share."""
    return Path(git(".", "rev-parse", "--git-common-dir") or "build", "test-results").resolve()


def attempts_in(file):
    """All results in a file, oldest first, without a line that a kill has cut."""
    found = []
    for line in file.read_text().splitlines() if file.exists() else []:
        with contextlib.suppress(ValueError):
            found.append(json.loads(line))
    return found


def latest_in(file):
    """The last result of each test, by its id."""
    return {attempt["test"]: attempt for attempt in attempts_in(file)}


class Recorder:
    """Appends a test's result after its teardown. With workers, only their controller has a recorder."""

    def __init__(self, config):
        self._file, self._commit, self._root = config.option.results, config.option.commit, config.rootpath
        self._parts = config.option.part or [None]
        self._reports, self._ended, self._is_collected = {}, 0, True
        self.passed = [test for test, attempt in latest_in(self._file).items() if attempt["outcome"] == "passed"]

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        """A worker that replaces a crashed one must collect the same tests as the first workers."""
        node.workerinput["passed"] = self.passed

    def pytest_runtest_logreport(self, report):
        self._reports.setdefault(report.nodeid, []).append(report)
        if report.when not in ("setup", "call"):  # the teardown, or the crash of a worker
            self._record(report.nodeid, self._reports.pop(report.nodeid))

    def pytest_collectreport(self, report):
        self._is_collected &= not report.failed

    def pytest_sessionfinish(self, session):
        """With workers, pytest's exit code does not tell a failed test from a run that has left tests out."""
        if not self._is_collected or self._ended < session.testscollected:
            session.exitstatus = pytest.ExitCode.INTERRUPTED

    def _record(self, test, reports):
        self._ended += 1
        if self._commit and commit_of(self._root) != self._commit:
            pytest.exit(f"the working tree has changed, so its results are not those of {self._commit}")
        if any(report.failed for report in reports):
            outcome, reason = "failed", _error_of(next(report for report in reports if report.failed))
        elif skips := [report for report in reports if report.skipped]:
            outcome, reason = "skipped", _reason_of(skips[0])
        elif any(report.when == "call" for report in reports):
            outcome, reason = "passed", ""
        else:  # --setup-only
            return
        seconds = round(sum(report.duration for report in reports), 2)
        part = getattr(reports[0], "part", None) or self._parts[0]  # a crashed worker has not named the part
        result = {"test": test, "part": part, "outcome": outcome, "reason": reason, "seconds": seconds}
        with self._file.open("a") as file:
            file.write("\n" + json.dumps(result))


def _error_of(failure):
    crash = getattr(failure.longrepr, "reprcrash", None)
    return (crash.message if crash else str(failure.longrepr)).strip().partition("\n")[0][:200]


def _reason_of(skip):
    return skip.longrepr[2].removeprefix("Skipped: ") if isinstance(skip.longrepr, tuple) else "expected to fail"


def pytest_addoption(parser):
    parser.addoption("--results", type=Path, help="keep the results in this file, and leave out what has passed")
    parser.addoption("--commit", help="with --results: stop as soon as the working tree differs from this commit")
    parser.addoption("--no-skips", action="store_true", help="count a skipped test as failed")


def pytest_configure(config):
    if config.option.results and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config), "recorder")


def pytest_collection_modifyitems(config, items):
    if config.option.results:
        recorder = config.pluginmanager.get_plugin("recorder")
        passed = set(recorder.passed if recorder else config.workerinput["passed"])
        items[:] = [item for item in items if item.nodeid not in passed]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    report.part = getattr(item, "part", None)
    if report.skipped and item.config.option.no_skips:
        report.outcome, report.longrepr = "failed", f"This test may not be skipped: {_reason_of(report)}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    """The tests of a file that is skipped at its import would be missing from their parts without a trace."""
    report = yield
    if report.skipped:
        report.outcome, report.longrepr = "failed", f"Skip the tests by a marker, not the file: {_reason_of(report)}"
    return report
