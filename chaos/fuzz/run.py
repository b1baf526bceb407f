"""Runs a fuzzer: sends test cases to running servers, monitors the servers, and shrinks a failing input to the smallest
that still fails."""

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from statistics import linear_regression
from typing import Protocol

import trio

from cluster.limits import KIB, MIB
from cluster.text import plural_with_commas

WARM_UP_SHARE = 0.25
"""The fraction of the fuzz cases that count as warm-up, during which the servers' caches fill. Memory growth is
measured after the warm-up."""

DEADLINE_S = 60.0
"""The servers' deadline for metadata requests. It is long, so that a busy machine causes no 503."""

RESPONSE_TIMEOUT_S = 2 * DEADLINE_S
"""The time without a response after which a server counts as hung."""

_SAMPLES = 200
_SHRINK_S = 600.0
"""The time limit for shrinking a failing input. It is long, because each attempt that hangs a server takes
`RESPONSE_TIMEOUT_S`."""

_SHOWN_MAX = 4000


class ServerMonitor(Protocol):
    """The interface through which a fuzz run monitors the servers under test."""

    def collect_failures(self) -> list[str]:
        """Return the server failures since the last call: process exits, critical log entries and tracebacks."""

    def memory_by_process(self) -> dict[str, int]:
        """Return the private memory in bytes of each server process, by name."""


@dataclass
class BatchOutcome:
    """The outcome of sending a batch of cases: the number of responses of each kind, and a description of the failure
    in `fault`, if any."""

    responses: Counter[str] = field(default_factory=Counter)
    fault: str = ""


class Fuzzer[C](Protocol):
    """The interface of a fuzzer, which generates test cases of the type `C` and sends them."""

    async def prepare(self, number: int) -> None:
        """Create the resources that the next fuzz cases refer to. Called before each case whose `number` is a multiple
        of `PREPARE_EVERY`."""

    def generate_case(self, number: int) -> C:
        """Generate the test case with this number. The same seed and number always produce the same case."""

    async def send(self, cases: Sequence[C]) -> BatchOutcome:
        """Send fuzz cases to the server on one connection, and wait for the responses."""

    def simpler_variants(self, case: C) -> Iterator[C]:
        """Yield simpler variants of a failing case, the simplest first."""

    def describe_case(self, case: C) -> str:
        """Describe a case in enough detail that it can be sent again."""


PREPARE_EVERY = 1000
CASES_PER_CONNECTION = 20
"""The number of fuzz cases that are sent on one connection."""


@dataclass
class Report:
    """The result of a fuzz run: responses, memory samples, and the first failure with its smallest input."""

    cases: int
    seed: int
    seconds: float = 0.0
    responses: Counter[str] = field(default_factory=Counter)
    memory: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    """The memory samples of each process, as pairs of the number of cases sent and the bytes in use."""
    fault: str = ""
    smallest: list[str] = field(default_factory=list)

    def format_text(self) -> str:
        """Format the result as human-readable text."""
        responses = ", ".join(f"{name} {count:,}" for name, count in sorted(self.responses.items()))
        cases = plural_with_commas(self.cases, "case")
        lines = [
            f"seed {self.seed}: {cases} in {self.seconds:.0f} s, {self.cases / self.seconds:,.0f}/s",
            f"responses: {responses}",
        ]
        for name, samples in self.memory.items():
            quarters = [samples[(len(samples) - 1) * quarter // 4][1] / MIB for quarter in range(5)]
            slope = self.memory_growth_per_case(name) * 1000 / KIB
            lines.append(
                f"memory of {name} from the beginning to the end: {', '.join(f'{size:.1f}' for size in quarters)} MiB; "
                f"{slope:+.2f} KiB per 1,000 cases after the first quarter"
            )
        if self.fault:
            lines += [f"FAULT: {self.fault}", "smallest input:", *self.smallest]
        return "\n".join(lines)

    def memory_growth_per_case(self, name: str) -> float:
        """Return the memory growth of the named process in bytes per case, after the warm-up."""
        samples = [sample for sample in self.memory[name] if sample[0] >= WARM_UP_SHARE * self.cases]
        return linear_regression(*zip(*samples, strict=True)).slope if len(dict(samples)) > 1 else 0.0


async def run[C](
    fuzzer: Fuzzer[C],
    servers: ServerMonitor,
    *,
    cases: int,
    seed: int,
    connections: int = 1,
    say: Callable[[str], object] = lambda _text: None,
) -> Report:
    """Send up to `cases` test cases, stopping at the first failure, and return the report. `say` prints progress."""
    report = Report(cases, seed)
    numbers = iter(range(0, cases, CASES_PER_CONNECTION))
    latest: dict[int, list[C]] = {}
    began, interval = (
        time.monotonic(),
        max(CASES_PER_CONNECTION, cases // _SAMPLES // CASES_PER_CONNECTION * CASES_PER_CONNECTION),
    )
    done = found_by = 0

    def sample_memory() -> None:
        for name, size in servers.memory_by_process().items():
            report.memory.setdefault(name, []).append((done, size))

    async def send_batches(worker: int) -> None:
        nonlocal done, found_by
        for first in numbers:
            if first and first % PREPARE_EVERY == 0:
                await fuzzer.prepare(first)
            batch = latest[worker] = [
                fuzzer.generate_case(number) for number in range(first, min(first + CASES_PER_CONNECTION, cases))
            ]
            sent = await fuzzer.send(batch)
            report.responses += sent.responses
            faults = servers.collect_failures()
            if sent.fault or faults:
                found_by = worker
                report.fault = report.fault or sent.fault or faults[0]
                nursery.cancel_scope.cancel()
                return
            done += len(batch)
            if done % interval < len(batch):
                sample_memory()
                say(f"{plural_with_commas(done, 'case')} after {time.monotonic() - began:.0f} s")

    sample_memory()
    await fuzzer.prepare(0)
    async with trio.open_nursery() as nursery:
        for worker in range(connections):
            nursery.start_soon(send_batches, worker)
    report.seconds = time.monotonic() - began
    sample_memory()
    if report.fault:
        report.cases = done
        say(f"found a failure after {plural_with_commas(done, 'case')}: {report.fault}")
        batches = [latest.pop(found_by), *latest.values()]
        smallest = await _shrink_failing_cases(fuzzer, servers, batches)
        report.smallest = [fuzzer.describe_case(case)[:_SHOWN_MAX] for case in smallest]
    return report


async def _shrink_failing_cases[C](fuzzer: Fuzzer[C], servers: ServerMonitor, batches: list[list[C]]) -> list[C]:
    """Reduce the fuzz cases that caused a failure to the fewest and smallest cases that still reproduce it, within a
    time limit.

    Returns the first batch of cases if no batch reproduces the failure.
    """
    smallest = batches[0]

    async def reproduces_failure(cases: Sequence[C]) -> bool:
        nonlocal smallest
        sent = await fuzzer.send(cases)
        failed = bool(servers.collect_failures() or sent.fault)
        if failed:
            smallest = list(cases)
        return failed

    with trio.move_on_after(_SHRINK_S):
        for batch in batches:
            if await reproduces_failure(batch):
                for case in batch:
                    fewer = [other for other in smallest if other is not case]
                    if fewer:
                        await reproduces_failure(fewer)
                for index in range(len(smallest)):
                    while await _does_simpler_case_still_fail(fuzzer, smallest, index, reproduces_failure):
                        pass
                break
    return smallest


async def _does_simpler_case_still_fail[C](
    fuzzer: Fuzzer[C], cases: list[C], index: int, reproduces_failure: Callable[[Sequence[C]], Awaitable[bool]]
) -> bool:
    """Return whether the failure still occurs when the case at index `index` is replaced by one of its simpler
    variants."""
    for smaller in fuzzer.simpler_variants(cases[index]):
        if await reproduces_failure([*cases[:index], smaller, *cases[index + 1 :]]):
            return True
    return False
