"""The ledger of runs: one line of JSON for each, and sums over all of them.

A single run is short, but a claim such as "300 kills" needs many, on different days and commits. So each run appends
its complete samples, because quantiles cannot be added; `sums` combines them.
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

SILENCE = "silence_s"
"""Sample name: seconds from each fault to the acknowledgement of a write that began after it."""

GAP = "gap_s"
"""Sample name: the longest time without an acknowledged write from each fault until the next one."""


class Run(msgspec.Struct, kw_only=True):
    """One run. `samples` are in the unit at the end of their name; `counts` are added up.

    `busy` is the load average (loadavg(5)) at the start: results of a machine with other work are pessimistic. `commit`
    is the commit of the source, if it is in a repository.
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

    def sample(self, name: str, value: float) -> None:
        """Add a value to a sample, rounded to four decimal places."""
        self.samples.setdefault(name, []).append(round(value, 4))

    def count(self, what: str, more: int = 1) -> int:
        """Increase a counter, and return its new value."""
        self.counts[what] = found = self.counts.get(what, 0) + more
        return found


class Sample(msgspec.Struct, kw_only=True):
    """Quantiles of one sample. `rare` is the 99th percentile and `worst` the maximum; for shares (`_share`), where low
    values are bad, they are the first percentile and the minimum."""

    count: int
    p50: float
    rare: float
    worst: float


class Sum(msgspec.Struct, kw_only=True):
    """The sum of all runs of one command with one target."""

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
    samples: dict[str, Sample]


_decode = msgspec.json.Decoder(Run).decode


def begun(command: str, target: str, *, seed: int, clients: int) -> Run:
    """The record of a run that begins now."""
    return Run(
        date=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        version=version("trilith"),
        commit=_commit(),
        cores=os.cpu_count() or 1,
        busy=round(os.getloadavg()[0], 2),
        command=command,
        target=target,
        seed=seed,
        clients=clients,
    )


def _commit() -> str:
    here = Path(__file__).resolve().parent
    try:
        found = subprocess.run(["git", "rev-parse", "--short=12", "HEAD"], cwd=here, capture_output=True, check=False)  # noqa: S607 - the git in PATH
    except OSError:
        return ""
    return found.stdout.decode().strip() if found.returncode == 0 else ""


def append(file: Path, run: Run) -> None:
    """Add a run durably, because it may have taken an hour."""
    with file.open("ab") as ledger:
        ledger.write(msgspec.json.encode(run) + b"\n")
        ledger.flush()
        os.fsync(ledger.fileno())


def load(file: Path) -> list[Run]:
    """All runs in a file. Raises OSError, or ValueError with the number of an invalid line."""
    found = []
    for number, line in enumerate(file.read_bytes().splitlines(), 1):
        try:
            found.append(_decode(line))
        except msgspec.MsgspecError as error:
            raise ValueError(f"{file}, line {number}: {error}") from error
    return found


def sums(runs: Iterable[Run]) -> list[Sum]:
    """One sum for each command and target, in the order of their first runs."""
    groups = defaultdict[tuple[str, str], list[Run]](list)
    for run in runs:
        groups[run.command, run.target].append(run)
    return [_sum(group) for group in groups.values()]


def _sum(runs: Sequence[Run]) -> Sum:
    counts = Counter[str]()
    samples = defaultdict[str, list[float]](list)
    for run in runs:
        counts.update(run.counts)
        for name, values in run.samples.items():
            samples[name] += values
    return Sum(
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
        samples={name: sample(name, values) for name, values in samples.items() if values},
    )


def sample(name: str, values: Sequence[float]) -> Sample:
    """Quantiles of at least one value."""
    ordered = sorted(values, reverse=name.endswith("_share"))  # from good to bad
    at = [ordered[max(0, -(-len(ordered) * percent // 100) - 1)] for percent in (50, 99)]
    return Sample(count=len(ordered), p50=at[0], rare=at[1], worst=ordered[-1])


def text(total: Sum) -> str:
    """A sum in readable form."""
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
