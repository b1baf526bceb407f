"""Runs many seeds against the unmodified PySyncObj library.

It reports how many seeds violate an invariant, which invariant is violated first, and how often each is violated.
"""

import time
from collections import Counter
from collections.abc import Iterable

import msgspec

from chaos.sim.unguarded.cluster import simulate

INVARIANTS = (
    "election safety",
    "log matching",
    "leader completeness",
    "state machine safety",
    "acknowledged lost",
    "applied once",
    "linearizable reads",
    "convergence",
)

MODES = ((False, False), (False, True), (True, False), (True, True))
"""The simulated modes, each as a pair: whether crashes are power cuts, and whether the log is compacted."""


class PlainLibraryResults(msgspec.Struct, frozen=True):
    """The results of all seeds with the unmodified PySyncObj library, for one combination of crash kind and log
    compaction. `unsafe` counts the seeds that violated an invariant other than linearizable reads and convergence."""

    power: bool
    compacts: bool
    seeds: int
    failed: int
    unsafe: int
    first: dict[str, int]
    broken: dict[str, int]
    counts: dict[str, int]
    cpu_s: float


def run_seeds(seeds: range, *, power: bool, compacts: bool) -> PlainLibraryResults:
    """Run the seeds against the unmodified PySyncObj library, and return their combined results. `power` makes crashes
    power cuts, and `compacts` enables log compaction."""
    first: Counter[str] = Counter()
    broken: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    unsafe, began = 0, time.process_time()
    for seed in seeds:
        outcome = simulate(seed, power=power, compacts=compacts)
        counts.update(outcome.counts)
        broken.update(outcome.broken.keys())
        first.update(list(outcome.broken)[:1])
        unsafe += bool(outcome.broken.keys() - {"linearizable reads", "convergence"})
    cpu_s = time.process_time() - began
    return PlainLibraryResults(
        power, compacts, len(seeds), first.total(), unsafe, dict(first), dict(broken), dict(counts), cpu_s
    )


def format_table(tallies: Iterable[PlainLibraryResults]) -> str:
    """Format the results of all modes as a Markdown table: how many seeds violated each invariant, and in how many it
    was the first violation."""
    found = list(tallies)
    modes = [f"{'power cuts' if t.power else 'kill -9'}, {'with' if t.compacts else 'no'} compaction" for t in found]
    lines = [
        "| | " + " | ".join(modes) + " |",
        "|---|" + "---|" * len(found),
        "| seeds | " + " | ".join(str(tally.seeds) for tally in found) + " |",
        "| **seeds that violated an invariant** | " + " | ".join(f"**{tally.failed}**" for tally in found) + " |",
        "| ... other than reads and convergence | " + " | ".join(str(tally.unsafe) for tally in found) + " |",
    ]
    for invariant in INVARIANTS:
        cells = (f"{tally.broken.get(invariant, 0)} ({tally.first.get(invariant, 0)} first)" for tally in found)
        lines.append(f"| {invariant} | " + " | ".join(cells) + " |")
    return "\n".join(lines)
