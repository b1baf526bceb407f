"""Runs `make test-full`: installs what each part needs, runs its tests that have not passed yet, and lists the results.

The results of a commit are in `test-results/COMMIT` of the git folder, which all worktrees share. `PART.jsonl` has the
result of each test (`tests/results.py`), and `PART.complete` exists if pytest has reached the part's end without an
error. The results of a changed working tree are not kept.
"""

import argparse
import fcntl
import os
import shlex
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests.parts import GATE, PARTS
from tests.results import attempts_in, commit_of, git, latest_in

FULL = [part for part in PARTS if part not in GATE]
PASSED, PASSED_WITH_SKIPS = "passed", "passed, with skips"


class Part:
    """A part of the tests, with its results in a folder."""

    def __init__(self, name, folder):
        self.name = name
        self.file = folder / f"{name}.jsonl"
        self._complete = folder / f"{name}.complete"

    def counts(self):
        return Counter(attempt["outcome"] for attempt in latest_in(self.file).values())

    def state(self):
        counts = self.counts()
        if counts["failed"]:
            return "FAILED"
        if not (self._complete.exists() and counts["passed"]):
            return "incomplete" if self.file.exists() else "not run"
        return PASSED_WITH_SKIPS if counts["skipped"] else PASSED

    def run(self, commit, workers, options):
        """Run what is left. A second run of the same part waits for the first."""
        with self.file.open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self.state() == PASSED:
                return
            self._complete.unlink(missing_ok=True)
            print(f"\nPart {self.name}: {self.counts()['passed']} tests have passed before.", flush=True)
            is_installed = subprocess.call([".ci/packages", self.name]) == 0
            line = [sys.executable, "-m", "pytest", f"-n{workers}", "--durations=10", *options, f"--part={self.name}"]
            code = subprocess.call([*line, f"--results={self.file}", f"--commit={commit or ''}"])
            if not is_installed:
                print("The part stays incomplete, because the installation of its programs failed.")
            elif options or os.environ.get("PYTEST_ADDOPTS"):
                print("Options may leave tests out, so the part stays incomplete until it runs without any.")
            elif code in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED) and commit in (None, commit_of(".")):
                self._complete.touch()


def report(parts):
    """The lines of the summary: each test that was skipped or has ever failed, then each part."""
    for part in parts:
        latest = latest_in(part.file)
        for attempt in attempts_in(part.file):
            if attempt["outcome"] == "failed" and latest[attempt["test"]]["outcome"] != "failed":
                yield f"failed in an earlier run: {attempt['test']} ({attempt['reason']})"
        for test, attempt in latest.items():
            if attempt["outcome"] != "passed":
                yield f"{attempt['outcome']}: {test} ({attempt['reason']})"
    for part in parts:
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(part.counts().items()))
        yield f"{part.name:12}{part.state():20}{counts}".rstrip()


def main(arguments=None):
    """Returns 0 only if each chosen part is complete, and none of its tests has failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", choices=PARTS)
    parser.add_argument("--workers", default="0")
    parser.add_argument("--options", type=shlex.split, default=[], help="further options of pytest")
    given = parser.parse_args(arguments)
    chosen, commit = given.parts or FULL, commit_of(".")
    with tempfile.TemporaryDirectory() as temporary:
        folder, title = Path(temporary), "The working tree is no commit, so its results are not kept."
        if commit:
            folder = Path(git(".", "rev-parse", "--git-common-dir"), "test-results", commit).resolve()
            folder.mkdir(parents=True, exist_ok=True)
            title = f"The results of this commit are in {folder}."
        print(title, flush=True)
        parts = {name: Part(name, folder) for name in PARTS if name in (*FULL, *chosen)}
        try:
            for name in chosen:
                if commit in (None, commit_of(".")):
                    parts[name].run(commit, given.workers, given.options)
        except KeyboardInterrupt:
            print("\nInterrupted.")
        print("", title, *report(parts.values()), sep="\n")
        return 0 if all(parts[name].state() in (PASSED, PASSED_WITH_SKIPS) for name in chosen) else 1


if __name__ == "__main__":
    sys.exit(main())
