"""Runs `make test-full`: installs what the parts need, runs the tests that have not passed, and lists the results.

All parts share one queue (`tests/workers.py`). Only the part `alone` runs after the others, on one worker.

The results of a commit are in `test-results/COMMIT` of the git folder, which all worktrees share. `results.jsonl` has
the result of each test (`tests/results.py`), and `PART.progress` says whether pytest has run all tests of the part. The
results of a changed working tree are not kept.
"""

import argparse
import fcntl
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from pytest import ExitCode  # noqa: PT013

from tests.parts import FULL
from tests.reaper import continue_below_reaper
from tests.results import attempts_in, commit_of, latest_in, results_folder

PASSED, PASSED_WITH_SKIPS = "passed", "passed, with skips"


class Results:
    """The results in a folder."""

    def __init__(self, folder):
        self._folder = folder
        self.file = folder / "results.jsonl"

    def note(self, part, progress):
        (self._folder / f"{part}.progress").write_text(progress)

    def of(self, part):
        return [attempt for attempt in latest_in(self.file).values() if attempt["part"] == part]

    def state(self, part):
        outcomes = {attempt["outcome"] for attempt in self.of(part)}
        if "failed" in outcomes:
            return "FAILED"
        if not (file := self._folder / f"{part}.progress").exists():
            return "not run"
        if file.read_text() != "complete" or outcomes == {"skipped"}:
            return "incomplete"
        return PASSED_WITH_SKIPS if "skipped" in outcomes else PASSED

    def report(self):
        """The lines of the summary: each test that was skipped or has ever failed, then each part."""
        latest = latest_in(self.file)
        for attempt in attempts_in(self.file):
            if attempt["outcome"] == "failed" and latest[attempt["test"]]["outcome"] != "failed":
                yield f"failed in an earlier run: {attempt['test']} ({attempt['reason']})"
        for test, attempt in latest.items():
            if attempt["outcome"] != "passed":
                yield f"{attempt['outcome']}: {test} ({attempt['reason']})"
        for part in FULL:
            attempts = self.of(part)
            counts = [f"{count} {name}" for name, count in sorted(Counter(one["outcome"] for one in attempts).items())]
            minutes = [f"{sum(one['seconds'] for one in attempts) / 60:.0f} minutes of a worker"] * bool(attempts)
            yield f"{part:12}{self.state(part):20}{', '.join(counts + minutes)}".rstrip()


def interrupt(process):
    """Act as Ctrl-C does, which reaches pytest, its workers and this process."""
    for number in (signal.SIGTERM, signal.SIGHUP):  # a signal to the process group also arrives through the reaper
        signal.signal(number, signal.SIG_IGN)
    workers = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    with suppress(OSError):
        for pid in (*map(int, workers.read_text().split()), process.pid):
            os.kill(pid, signal.SIGINT)
    raise KeyboardInterrupt


def run(parts, results, commit, workers, options):
    """Run what is left of these parts, in one queue."""
    parts = [part for part in parts if results.state(part) != PASSED]
    if not parts or commit not in (None, commit_of(".")):
        return
    for part in parts:
        results.note(part, "begun")
    print(f"\nParts: {', '.join(parts)}", flush=True)
    installed = [part for part in parts if subprocess.call([".ci/packages", part]) == 0]
    line = [sys.executable, "-m", "pytest", f"-n{workers}", "--durations=20", *options]
    line += [*(f"--part={part}" for part in parts), f"--results={results.file}", f"--commit={commit or ''}"]
    process = subprocess.Popen(line)
    for number in (signal.SIGTERM, signal.SIGHUP):  # only after SIGINT do fixtures end their clusters and engines
        if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, lambda *_: interrupt(process))
    try:
        has_ended = process.wait() in (ExitCode.OK, ExitCode.TESTS_FAILED, ExitCode.NO_TESTS_COLLECTED)
    finally:
        process.wait()  # after Ctrl-C, pytest still cleans up and prints the failures
    if installed != parts:
        print("A part stays incomplete, because the installation of its programs failed.")
    if options or os.environ.get("PYTEST_ADDOPTS"):
        print("Options may leave tests out, so the parts stay incomplete until they run without any.")
    elif has_ended and commit in (None, commit_of(".")):
        for part in installed:
            results.note(part, "complete")


def main(arguments=None):
    """Returns 0 only if each chosen part is complete, and none of its tests has failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", choices=FULL)
    parser.add_argument("--workers", default="0")
    parser.add_argument("--options", type=shlex.split, default=[], help="additional options of pytest")
    given = parser.parse_args(arguments)
    chosen, commit, began = given.parts or FULL, commit_of("."), time.monotonic()
    with tempfile.TemporaryDirectory() as temporary:
        folder, title = Path(temporary), "The working tree is no commit, so its results are not kept."
        if commit:
            (folder := results_folder() / commit).mkdir(parents=True, exist_ok=True)
            title = f"The results of this commit are in {folder}."
        print(title, flush=True)
        results = Results(folder)
        try:
            with results.file.open("a") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)  # a second run of the commit waits for the first
                run([part for part in chosen if part != "alone"], results, commit, given.workers, given.options)
                run([part for part in chosen if part == "alone"], results, commit, 0, given.options)
        except KeyboardInterrupt:
            print("\nInterrupted.")
        print("", title, *results.report(), f"This run took {(time.monotonic() - began) / 60:.0f} minutes.", sep="\n")
        return 0 if all(results.state(part) in (PASSED, PASSED_WITH_SKIPS) for part in chosen) else 1


if __name__ == "__main__":
    continue_below_reaper()
    sys.exit(main())
