"""Runs a simulator with many seeds, in one process or several, and adds up the results.

Each parallel job is a `python -m chaos` subprocess that runs some of the seeds and prints their combined results as
JSON.
"""

import math
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome, simulate
from cluster.text import plural

FAULT_PREFIX = "fault: "


class SeedBatchResults(msgspec.Struct, frozen=True, omit_defaults=True):
    """The combined results of several seeds, stored as one JSON line in the `--tally` file.

    `broken` maps each failed seed to its violation. `digests` maps each seed of the whole-product simulator to the
    digest of its run.
    """

    first_seed: int
    last_seed: int
    seeds: int
    virtual_hours: float
    cpu_s: float
    counts: dict[str, int]
    broken: dict[str, str]
    digests: dict[str, str] = {}


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(SeedBatchResults).decode


def run(
    seeds: Iterable[int],
    simulator: Callable[..., Outcome] = simulate,
    *,
    until: float = math.inf,
    echo: Callable[[str], None],
    **options: float,
) -> SeedBatchResults:
    """Run the simulator with each seed, and return the combined results.

    No new seed starts after the `time.monotonic` value `until`, but at least one seed runs. The simulator is called
    with a seed, a `transcript` and the `options`.
    """
    counts: Counter[str] = Counter()
    broken: dict[str, str] = {}
    done: list[int] = []
    virtual_s, began = 0.0, time.process_time()
    for seed in seeds:
        if done and time.monotonic() >= until:
            break
        transcript = Transcript()
        outcome = simulator(seed, transcript=transcript, **options)
        done.append(seed)
        counts.update(outcome.counts)
        virtual_s += outcome.virtual_s
        if outcome.broken:
            broken[str(seed)] = outcome.broken
            echo(failure_report(outcome, transcript))
    cpu_s = time.process_time() - began
    return SeedBatchResults(
        min(done), max(done), len(done), virtual_s / 3600, cpu_s, dict(sorted(counts.items())), broken
    )


def failure_report(outcome: Outcome, transcript: Transcript) -> str:
    """Format an invariant violation together with the last events before it."""
    lines = [f"seed {outcome.seed} ({outcome.size} {outcome.nodes}):", *transcript.recent_lines()]
    return "\n".join([*lines, f"seed {outcome.seed} violated {outcome.broken}"])


def run_seeds_in_parallel(
    first: int, last: int, jobs: int, options: list[str], echo: Callable[[str], None], simulator: str = "sim"
) -> SeedBatchResults:
    """Run the seeds from `first` to `last` in several processes, and return the combined results.

    `options` are passed to the `chaos` subcommand that `simulator` names. All processes use the same hash seed, because
    the product iterates over some sets.
    """
    each = -(-(last - first + 1) // jobs)
    command = [sys.executable, "-P", "-m", "chaos", "simulate", simulator, "--json", *options]
    running = [
        subprocess.Popen(  # noqa: S603 - runs our own `chaos` package
            [*command, "--seeds", f"{begin}-{min(last, begin + each - 1)}"],
            env={**os.environ, "PYTHONHASHSEED": "0"},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        for begin in range(first, last + 1, each)
    ]
    tallies = []
    for process in running:
        output, errors = process.communicate()
        if errors:
            echo(errors.decode().rstrip())
        if not output:
            raise RuntimeError(f"a simulator process exited with code {process.returncode} and printed no result")
        tallies.append(_decode(output))
    return sum_batch_results(tallies)


def sum_batch_results(tallies: Iterable[SeedBatchResults]) -> SeedBatchResults:
    """Add up the results of several batches of seeds."""
    tallies = list(tallies)
    counts: Counter[str] = Counter()
    broken: dict[str, str] = {}
    for tally in tallies:
        counts.update(tally.counts)
        broken.update(tally.broken)
    return SeedBatchResults(
        first_seed=min(tally.first_seed for tally in tallies),
        last_seed=max(tally.last_seed for tally in tallies),
        seeds=sum(tally.seeds for tally in tallies),
        virtual_hours=sum(tally.virtual_hours for tally in tallies),
        cpu_s=sum(tally.cpu_s for tally in tallies),
        counts=dict(sorted(counts.items())),
        broken=broken,
        digests={seed: digest for tally in tallies for seed, digest in tally.digests.items()},
    )


def encode_batch_results(tally: SeedBatchResults) -> bytes:
    """Encode the combined results of several seeds as one JSON line for the `--tally` file."""
    return _encode(tally) + b"\n"


def sum_results_file(file: Path) -> SeedBatchResults:
    """Read a `--tally` file, which has the results of one batch of seeds per line, and return their sum."""
    return sum_batch_results(_decode(line) for line in file.read_bytes().splitlines())


def format_report(tally: SeedBatchResults) -> str:
    """Format the combined results of several seeds as a readable report. It omits a fault that was never triggered."""
    faults = {
        name.removeprefix(FAULT_PREFIX): count for name, count in tally.counts.items() if name.startswith(FAULT_PREFIX)
    }
    rate = f", {tally.seeds / tally.cpu_s:.2f} seeds per second of one core" if tally.cpu_s else ""
    seeds = plural(tally.seeds, "seed")
    lines = [
        f"{seeds} ({tally.first_seed} to {tally.last_seed}), {tally.virtual_hours:.2f} virtual hours{rate}",
        *(f"{count:>9} {name}" for name, count in tally.counts.items() if not name.startswith(FAULT_PREFIX)),
        f"{sum(faults.values()):>9} faults: " + ", ".join(f"{count} {name}" for name, count in faults.items()),
        f"{len(tally.broken):>9} violations" + "".join(f"\n  seed {seed}: {how}" for seed, how in tally.broken.items()),
    ]
    return "\n".join(lines)
