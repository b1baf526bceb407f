"""Runs `make soak`: searches for new faults until its time is over, and prints a command that repeats each failure.

Two searches run side by side. One takes fresh seeds of `trilith chaos simulate whole`. The other runs the part `soak`
in rounds, each with a fresh seed and in another order: whole sweeps, searches for mutants, and all tests that draw from
the seed. A test or a seed that is still running at the end counts for nothing. The rounds have no workers of xdist,
which would be killed before the fixtures of such a test have stopped its cluster.

`test-results/soaks.jsonl` in the git folder has a line for each soak, so the hours add up across commits.
"""

import argparse
import itertools
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import SystemRandom

from pytest import ExitCode  # noqa: PT013

from chaos.sim.simulate_whole import SeedRequest, simulate
from tests.parts import SIM_SEED
from tests.reaper import continue_below_reaper
from tests.results import attempts_in, git, results_folder

CLEANUP_S = 60
"""For this long after the end, the fixtures of interrupted tests may stop their clusters."""


class Soak:
    """`failures` has the reason and the command of each failure."""

    def __init__(self, minutes):
        self._deadline = time.monotonic() + 60 * minutes
        self.counts, self.failures = Counter(), []

    def _left_s(self):
        return self._deadline - time.monotonic()

    def interrupt(self, *_):
        """A handler of signals."""
        self._deadline = 0
        raise KeyboardInterrupt

    def _fail(self, reason, command):
        self.failures.append((reason, command))
        print(f"\nFailed: {reason}\nTo repeat it: {command}", flush=True)

    def search_seeds(self, first, jobs):
        """Runs in a thread that is left behind. The simulator ends its seed when this process ends."""
        try:
            for request, result in simulate(map(SeedRequest, itertools.count(first)), jobs):
                if self._left_s() <= 0:
                    return
                self.counts["seeds of the whole product"] += 1
                if result.broken:
                    self._fail(result.broken, f".venv/bin/{request.command}")
        except (RuntimeError, OSError) as error:
            time.sleep(1)  # Ctrl-C also ends the simulator, and may reach it first
            if self._left_s() > 0:
                self._fail(str(error), f".venv/bin/{SeedRequest(first).command}")

    def run_rounds(self, first, options):
        for seed in itertools.count(first):
            if self._left_s() <= 0 or not self._run_round(seed, options):
                return

    def _run_round(self, seed, options):
        """Returns whether an additional round makes sense."""
        repeat = f"{SIM_SEED}={seed} PYTHONHASHSEED=0 .venv/bin/python -m pytest --part=soak"
        with tempfile.TemporaryDirectory() as folder:
            results = Path(folder, "results.jsonl")
            line = [sys.executable, "-m", "pytest", "--part=soak", f"--results={results}", *options]
            environment = os.environ | {SIM_SEED: str(seed), "PYTHONHASHSEED": "0"}
            with subprocess.Popen(line, env=environment, stdin=subprocess.DEVNULL, process_group=0) as process:
                try:
                    with suppress(subprocess.TimeoutExpired):
                        process.wait(self._left_s())
                finally:
                    attempts, code = attempts_in(results), process.poll()  # the interruption makes tests fail
                    for attempt in attempts:
                        self.counts[f"tests {attempt['outcome']}"] += 1
                        if attempt["outcome"] == "failed":
                            self._fail(attempt["reason"], f"{repeat} {shlex.quote(attempt['test'])}")
                    if code is None:
                        _interrupt(process)
        if code in (ExitCode.NO_TESTS_COLLECTED, ExitCode.USAGE_ERROR):
            sys.exit(f"No test of the soak runs with the options {shlex.join(options)}.")
        if code not in (None, ExitCode.OK, ExitCode.TESTS_FAILED):
            self._fail(f"pytest has ended with code {code}", shlex.join([*shlex.split(repeat), *options]))
        return code in (ExitCode.OK, ExitCode.TESTS_FAILED)


def _interrupt(process):
    os.killpg(process.pid, signal.SIGINT)
    with suppress(subprocess.TimeoutExpired):
        process.wait(CLEANUP_S)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def _add_to_ledger(minutes, soak):
    """Returns a sentence on all soaks of this repository."""
    results_folder().mkdir(parents=True, exist_ok=True)
    file = results_folder() / "soaks.jsonl"
    entry = {"commit": git(".", "describe", "--always", "--dirty"), "minutes": minutes, "failures": soak.failures}
    with file.open("a") as ledger:
        ledger.write("\n" + json.dumps(entry | soak.counts))
    soaks = attempts_in(file)
    found = [one["commit"] for one in soaks if one["failures"]]
    last = f"The last one that found a fault ran on {found[-1]}." if found else "None of them has found a fault."
    return f"All soaks in {file} took {sum(one['minutes'] for one in soaks) / 60:.1f} hours. {last}"


def main(arguments=None):
    """Returns 0 only if something has run to its end, and nothing has failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=float)
    parser.add_argument("--jobs", type=int, default=1, help="cores for the seeds of the whole product")
    parser.add_argument("--options", type=shlex.split, default=[], help="additional options of pytest")
    given = parser.parse_args(arguments)
    if not given.minutes > 0:
        parser.error("the minutes must be above 0")
    soak, first, began = Soak(given.minutes), SystemRandom().randrange(1 << 40), time.monotonic()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, soak.interrupt)
    print(f"Searching for {given.minutes:g} minutes, from seed {first}.", flush=True)
    threading.Thread(target=soak.search_seeds, args=(first, given.jobs), daemon=True).start()
    with suppress(KeyboardInterrupt):
        soak.run_rounds(first, given.options)
    minutes = round(min(given.minutes, (time.monotonic() - began) / 60), 1)
    counts = ", ".join(f"{count} {what}" for what, count in sorted(soak.counts.items()))
    print(
        f"\nIn {minutes:g} minutes: {counts or 'nothing has run to its end'}.", _add_to_ledger(minutes, soak), sep="\n"
    )
    for reason, command in soak.failures:
        print(f"\nFailed: {reason}\nTo repeat it: {command}")
    return 0 if soak.counts and not soak.failures else 1


if __name__ == "__main__":
    continue_below_reaper()
    sys.exit(main())
