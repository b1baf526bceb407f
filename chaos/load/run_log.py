"""The ledger of fault injection runs: a file with one line of JSON per run, and summaries over these runs.

A single run is short, but a claim such as "300 kills" needs many runs, on different days and commits. Each run appends
its complete samples, because quantiles cannot be added up. `summarize_runs` combines them.
"""

import datetime
import os
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from importlib.metadata import version
from pathlib import Path

import msgspec

from cluster.text import plural

SILENCE_SAMPLE = "silence_s"
"""The name of the series in `RunResult.samples` that holds the seconds from each fault until the acknowledgement of a
write that began after the fault."""

GAP_SAMPLE = "gap_s"
"""The name of the series in `RunResult.samples` that holds the longest time without an acknowledged write between each
fault and the next."""


class RunResult(msgspec.Struct, kw_only=True):
    """The result of one fault injection run.

    The name of each entry in `samples` ends in its unit. `counts` are event counters, which a summary adds up. `busy`
    is the load average (loadavg(5)) at the start, because results from a busy machine are pessimistic. `commit` is the
    Git commit of the source code, if it is in a repository.
    """

    date: str
    version: str
    commit: str
    cores: int
    busy: float
    command: str
    target: str
    seed: int
    clients: int
    seconds: float = 0.0
    faults: int = 0
    operations: int = 0
    acknowledged_writes: int = 0
    keys: int = 0
    lost: int = 0
    violations: list[str] = []
    outcomes: dict[str, int] = {}
    counts: dict[str, int] = {}
    samples: dict[str, list[float]] = {}

    def add_sample(self, name: str, value: float) -> None:
        """Append a value to the named series of measurements, rounded to four decimal places."""
        self.samples.setdefault(name, []).append(round(value, 4))

    def increment_count(self, what: str, more: int = 1) -> int:
        """Increase a counter, and return its new value."""
        self.counts[what] = found = self.counts.get(what, 0) + more
        return found


class SampleQuantiles(msgspec.Struct, kw_only=True):
    """The quantiles of one series of measurements.

    `rare` is the 99th percentile, and `worst` is the maximum. For a series whose name ends in `_share`, low values are
    bad, so they are the first percentile and the minimum.
    """

    count: int
    p50: float
    rare: float
    worst: float


class RunSummary(msgspec.Struct, kw_only=True):
    """The summary of all runs that have the same command and target."""

    command: str
    target: str
    runs: int
    hours: float
    faults: int
    operations: int
    acknowledged_writes: int
    lost: int
    violations: int
    counts: dict[str, int]
    samples: dict[str, SampleQuantiles]


_decode = msgspec.json.Decoder(RunResult).decode


def new_run_result(command: str, target: str, *, seed: int, clients: int) -> RunResult:
    """Return an empty result record for a run that starts now."""
    return RunResult(
        date=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        version=version("trilith"),
        commit=_current_git_commit(),
        cores=os.cpu_count() or 1,
        busy=round(os.getloadavg()[0], 2),
        command=command,
        target=target,
        seed=seed,
        clients=clients,
    )


def _current_git_commit() -> str:
    here = Path(__file__).resolve().parent
    try:
        # Uses git from the PATH.
        found = subprocess.run(["git", "rev-parse", "--short=12", "HEAD"], cwd=here, capture_output=True, check=False)  # noqa: S607
    except OSError:
        return ""
    return found.stdout.decode().strip() if found.returncode == 0 else ""


def append_run(file: Path, run: RunResult) -> None:
    """Append a run to the ledger file, and fsync the file, because the run may have taken an hour."""
    with file.open("ab") as ledger:
        ledger.write(msgspec.json.encode(run) + b"\n")
        ledger.flush()
        os.fsync(ledger.fileno())


def load_runs(file: Path) -> list[RunResult]:
    """Return all runs in a ledger file. Raises OSError if it cannot be read, and ValueError with the line number if a
    line is invalid."""
    found = []
    for number, line in enumerate(file.read_bytes().splitlines(), 1):
        try:
            found.append(_decode(line))
        except msgspec.MsgspecError as error:
            raise ValueError(f"{file}, line {number}: {error}") from error
    return found


def summarize_runs(runs: Iterable[RunResult]) -> list[RunSummary]:
    """Return one summary for each combination of command and target, in order of first appearance."""
    groups = defaultdict[tuple[str, str], list[RunResult]](list)
    for run in runs:
        groups[run.command, run.target].append(run)
    return [_summarize_run_group(group) for group in groups.values()]


def _summarize_run_group(runs: Sequence[RunResult]) -> RunSummary:
    counts = Counter[str]()
    samples = defaultdict[str, list[float]](list)
    for run in runs:
        counts.update(run.counts)
        for name, values in run.samples.items():
            samples[name] += values
    return RunSummary(
        command=runs[0].command,
        target=runs[0].target,
        runs=len(runs),
        hours=round(sum(run.seconds for run in runs) / 3600, 2),
        faults=sum(run.faults for run in runs),
        operations=sum(run.operations for run in runs),
        acknowledged_writes=sum(run.acknowledged_writes for run in runs),
        lost=sum(run.lost for run in runs),
        violations=sum(len(run.violations) for run in runs),
        counts=dict(counts),
        samples={name: compute_quantiles(name, values) for name, values in samples.items() if values},
    )


def compute_quantiles(name: str, values: Sequence[float]) -> SampleQuantiles:
    """Compute the quantiles of a series of measurements. `values` must not be empty."""
    ordered = sorted(values, reverse=name.endswith("_share"))  # sorted from best to worst
    at = [ordered[max(0, -(-len(ordered) * percent // 100) - 1)] for percent in (50, 99)]
    return SampleQuantiles(count=len(ordered), p50=at[0], rare=at[1], worst=ordered[-1])


def format_summary(total: RunSummary) -> str:
    """Format a summary of runs as human-readable text."""
    faults = plural(total.faults, "fault")
    lines = [
        f"{total.command} {total.target}: {faults} in {plural(total.runs, 'run')} and {total.hours:.2f} h;"
        f" {total.acknowledged_writes} acknowledged writes of {total.operations} operations,"
        f" {total.lost} lost, {plural(total.violations, 'violation')}"
    ]
    lines += [f"  {name}: {count}" for name, count in total.counts.items()]
    for name, found in total.samples.items():
        rare = "p1" if name.endswith("_share") else "p99"
        values = plural(found.count, "value")
        lines.append(f"  {name}: p50 {found.p50:.3f}, {rare} {found.rare:.3f}, worst {found.worst:.3f} ({values})")
    return "\n".join(lines)
