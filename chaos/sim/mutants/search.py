"""Mutation test of the simulator: how many seeds it needs to find each planted fault, and which invariant shows it.

A simulator that finds no fault in the product proves something only if it finds faults that are planted there.
"""

import subprocess
import sys
from collections.abc import Iterable, Sequence

import msgspec

from chaos.sim.mutants import (  # noqa: F401 - they register their mutants
    bucket_snapshots,
    budget,
    chunks,
    consensus,
    direct_reads,
    feeds,
    garbage,
    lifecycle,
    locks,
    repair,
    retention,
    rewrites,
    slices,
    slow_syncs,
    stripes,
    voters,
    whole,
)
from chaos.sim.mutants.mutant import MUTANTS, Mutant

SEEDS = 200
"""Seeds within which each mutant must be found."""

_HOW_CHARACTERS = 160


class Finding(msgspec.Struct, frozen=True):
    """The result for one mutant. `invariant` is the one that was violated, empty if none was in `tried` seeds."""

    mutant: str
    tried: int
    seed: int
    invariant: str = msgspec.field(default="", name="promise")
    how: str = ""


_decode = msgspec.json.Decoder(Finding).decode


def run(mutant: Mutant, seeds: Iterable[int]) -> Finding:
    """Plant the fault, and run the seeds up to the first that violates an invariant."""
    tried, seed = 0, -1
    with mutant.planted():
        for seed in seeds:
            tried += 1
            broken = mutant.simulate(seed).broken
            if broken:
                invariant, _, how = broken.partition(": ")
                return Finding(mutant.name, tried, seed, invariant, how[:_HOW_CHARACTERS])
    return Finding(mutant.name, tried, seed)


def named(names: Sequence[str]) -> list[Mutant]:
    """The mutants with these names, or all. Raises KeyError."""
    known = {mutant.name: mutant for mutant in MUTANTS}
    return [known[name] for name in names] if names else list(MUTANTS)


def side_by_side(names: Sequence[str], seeds: int, jobs: int) -> list[Finding]:
    """Run many mutants in several processes, each with its own part of them."""
    names = [mutant.name for mutant in named(names)]
    command = [sys.executable, "-P", "-m", "chaos", "mutants", "--json", "--seeds", str(seeds)]
    running = [
        subprocess.Popen([*command, *names[job::jobs]], stdout=subprocess.PIPE)  # noqa: S603 - this program
        for job in range(min(jobs, len(names)))
    ]
    findings: dict[str, Finding] = {}
    for process in running:
        output, _ = process.communicate()
        findings.update((finding.mutant, finding) for finding in map(_decode, output.splitlines()))
    missing = [name for name in names if name not in findings]
    if missing:
        raise RuntimeError(f"a process exited without a result for {missing}")
    return [findings[name] for name in names]


def table(findings: Iterable[Finding]) -> str:
    """The results as a Markdown table."""
    known = {mutant.name: mutant for mutant in MUTANTS}
    lines = ["| Mutant | What it breaks | Known from | Seeds needed | Seed | Found by |", "|---|---|---|---|---|---|"]
    for finding in findings:
        mutant = known[finding.mutant]
        found = f"{finding.tried} | {finding.seed} | {finding.invariant}"
        needed = found if finding.invariant else f"not found in {finding.tried} | - | -"
        lines.append(f"| {mutant.name} | {mutant.breaks} | {mutant.source} | {needed} |")
    return "\n".join(lines)
