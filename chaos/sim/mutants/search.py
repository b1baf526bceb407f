"""Mutation test of the simulators: how many seeds they need to find each mutant, and which invariant reveals it.

A simulator that finds no bug in the product proves something only if it does find the bugs that are planted there.
"""

import subprocess
import sys
from collections.abc import Iterable, Sequence

import msgspec

from chaos.sim.mutants import (  # noqa: F401 - imported so that they register their mutants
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
"""The number of seeds within which each mutant must be found."""

_MESSAGE_CHARACTERS_MAX = 160


class MutantSearchResult(msgspec.Struct, frozen=True):
    """The result of the search for one mutant. `invariant` is the violated invariant, or empty if none of the `tried`
    seeds found the mutant."""

    mutant: str
    tried: int
    seed: int
    invariant: str = msgspec.field(default="", name="promise")
    how: str = ""


_decode = msgspec.json.Decoder(MutantSearchResult).decode


def search_for_mutant(mutant: Mutant, seeds: Iterable[int]) -> MutantSearchResult:
    """Plant the mutant, run seeds until one violates an invariant, and return the result."""
    tried, seed = 0, -1
    with mutant.patched_into_product():
        for seed in seeds:
            tried += 1
            broken = mutant.simulate(seed).broken
            if broken:
                invariant, _, how = broken.partition(": ")
                return MutantSearchResult(mutant.name, tried, seed, invariant, how[:_MESSAGE_CHARACTERS_MAX])
    return MutantSearchResult(mutant.name, tried, seed)


def mutants_by_name(names: Sequence[str]) -> list[Mutant]:
    """Return the mutants with these names, or all mutants if `names` is empty. Raises KeyError for an unknown name."""
    known = {mutant.name: mutant for mutant in MUTANTS}
    return [known[name] for name in names] if names else list(MUTANTS)


def search_for_mutants_in_parallel(names: Sequence[str], seeds: int, jobs: int) -> list[MutantSearchResult]:
    """Search for the named mutants in `jobs` parallel processes, and return the results in order."""
    names = [mutant.name for mutant in mutants_by_name(names)]
    command = [sys.executable, "-P", "-m", "chaos", "simulate", "mutants", "--json", "--seeds", str(seeds)]
    running = [
        # Runs our own `chaos` package.
        subprocess.Popen([*command, *names[job::jobs]], stdout=subprocess.PIPE)  # noqa: S603
        for job in range(min(jobs, len(names)))
    ]
    findings: dict[str, MutantSearchResult] = {}
    for process in running:
        output, _ = process.communicate()
        findings.update((finding.mutant, finding) for finding in map(_decode, output.splitlines()))
    missing = [name for name in names if name not in findings]
    if missing:
        raise RuntimeError(f"a search process exited without a result for these mutants: {missing}")
    return [findings[name] for name in names]


def format_table(findings: Iterable[MutantSearchResult]) -> str:
    """Format the results as a Markdown table."""
    known = {mutant.name: mutant for mutant in MUTANTS}
    lines = ["| Mutant | What it breaks | Known from | Seeds needed | Seed | Found by |", "|---|---|---|---|---|---|"]
    for finding in findings:
        mutant = known[finding.mutant]
        found = f"{finding.tried} | {finding.seed} | {finding.invariant}"
        needed = found if finding.invariant else f"not found in {finding.tried} | - | -"
        lines.append(f"| {mutant.name} | {mutant.breaks} | {mutant.source} | {needed} |")
    return "\n".join(lines)
