"""Sends cases to running servers, watches the servers, and finds the smallest input that shows a fault."""

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from statistics import linear_regression
from typing import Protocol

import trio

from cluster.limits import KIB, MIB
from cluster.text import counted

WARM_SHARE = 0.25
"""Share of the cases until caches are full: memory is measured from there."""

DEADLINE_S = 60.0
"""The servers' deadline for metadata, so that a busy machine causes no 503."""

ANSWER_S = 2 * DEADLINE_S
"""A server that does not answer for this long hangs."""

_SAMPLES = 200
_SHRINK_S = 600.0
"""How long the smallest input is searched for: each attempt with one that hangs a server takes ANSWER_S."""

_SHOWN_MAX = 4000


class Servers(Protocol):
    """The servers under test."""

    def faults(self) -> list[str]:
        """What no input may cause, since the last call: the end of a process, a critical log entry, a traceback."""

    def memory(self) -> dict[str, int]:
        """Bytes of private memory, by process."""


@dataclass
class Sent:
    """The responses to some cases, by kind. `fault`: what was wrong, or empty."""

    responses: Counter[str] = field(default_factory=Counter)
    fault: str = ""


class Fuzzer[C](Protocol):
    """A protocol: makes cases and sends them."""

    async def prepare(self, number: int) -> None:
        """Called before case `number`, which is a multiple of `PREPARE_EVERY`: create what the cases refer to."""

    def case(self, number: int) -> C:
        """The case of this number; the same for the same seed."""

    async def send(self, cases: Sequence[C]) -> Sent:
        """Send cases on one connection, and wait for the responses."""

    def smaller(self, case: C) -> Iterator[C]:
        """Simpler cases, the simplest first."""

    def show(self, case: C) -> str:
        """The input, so that it can be sent again."""


PREPARE_EVERY = 1000
BATCH = 20
"""Cases on one connection."""


@dataclass
class Report:
    """The result of a run."""

    cases: int
    seed: int
    seconds: float = 0.0
    responses: Counter[str] = field(default_factory=Counter)
    memory: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    """By process: pairs of cases and bytes."""
    fault: str = ""
    smallest: list[str] = field(default_factory=list)

    def text(self) -> str:
        """The result for people."""
        responses = ", ".join(f"{name} {count:,}" for name, count in sorted(self.responses.items()))
        cases = counted(self.cases, "case")
        lines = [
            f"seed {self.seed}: {cases} in {self.seconds:.0f} s, {self.cases / self.seconds:,.0f}/s",
            f"responses: {responses}",
        ]
        for name, samples in self.memory.items():
            quarters = [samples[(len(samples) - 1) * quarter // 4][1] / MIB for quarter in range(5)]
            slope = self.slope(name) * 1000 / KIB
            lines.append(
                f"memory of {name} from the beginning to the end: {', '.join(f'{size:.1f}' for size in quarters)} MiB; "
                f"{slope:+.2f} KiB per 1,000 cases after the first quarter"
            )
        if self.fault:
            lines += [f"FAULT: {self.fault}", "smallest input:", *self.smallest]
        return "\n".join(lines)

    def slope(self, name: str) -> float:
        """Growth of a process in bytes per case, once it is warm."""
        samples = [sample for sample in self.memory[name] if sample[0] >= WARM_SHARE * self.cases]
        return linear_regression(*zip(*samples, strict=True)).slope if len(dict(samples)) > 1 else 0.0


async def run[C](
    fuzzer: Fuzzer[C],
    servers: Servers,
    *,
    cases: int,
    seed: int,
    connections: int = 1,
    say: Callable[[str], object] = lambda _text: None,
) -> Report:
    """Send the cases, until one shows a fault. `say` gets the progress."""
    report = Report(cases, seed)
    numbers = iter(range(0, cases, BATCH))
    latest: dict[int, list[C]] = {}
    began, interval = time.monotonic(), max(BATCH, cases // _SAMPLES // BATCH * BATCH)
    done = found_by = 0

    def measure() -> None:
        for name, size in servers.memory().items():
            report.memory.setdefault(name, []).append((done, size))

    async def work(worker: int) -> None:
        nonlocal done, found_by
        for first in numbers:
            if first and first % PREPARE_EVERY == 0:
                await fuzzer.prepare(first)
            batch = latest[worker] = [fuzzer.case(number) for number in range(first, min(first + BATCH, cases))]
            sent = await fuzzer.send(batch)
            report.responses += sent.responses
            faults = servers.faults()
            if sent.fault or faults:
                found_by = worker
                report.fault = report.fault or sent.fault or faults[0]
                nursery.cancel_scope.cancel()
                return
            done += len(batch)
            if done % interval < len(batch):
                measure()
                say(f"{counted(done, 'case')} after {time.monotonic() - began:.0f} s")

    measure()
    await fuzzer.prepare(0)
    async with trio.open_nursery() as nursery:
        for worker in range(connections):
            nursery.start_soon(work, worker)
    report.seconds = time.monotonic() - began
    measure()
    if report.fault:
        report.cases = done
        say(f"fault after {counted(done, 'case')}: {report.fault}")
        batches = [latest.pop(found_by), *latest.values()]
        smallest = await _smallest(fuzzer, servers, batches)
        report.smallest = [fuzzer.show(case)[:_SHOWN_MAX] for case in smallest]
    return report


async def _smallest[C](fuzzer: Fuzzer[C], servers: Servers, batches: list[list[C]]) -> list[C]:
    """The fewest and smallest cases found within a time that show a fault again; the first batch, if none does."""
    smallest = batches[0]

    async def fails(cases: Sequence[C]) -> bool:
        nonlocal smallest
        sent = await fuzzer.send(cases)
        failed = bool(servers.faults() or sent.fault)
        if failed:
            smallest = list(cases)
        return failed

    with trio.move_on_after(_SHRINK_S):
        for batch in batches:
            if await fails(batch):
                for case in batch:
                    fewer = [other for other in smallest if other is not case]
                    if fewer:
                        await fails(fewer)
                for place in range(len(smallest)):
                    while await _fails_smaller(fuzzer, smallest, place, fails):
                        pass
                break
    return smallest


async def _fails_smaller[C](
    fuzzer: Fuzzer[C], cases: list[C], place: int, fails: Callable[[Sequence[C]], Awaitable[bool]]
) -> bool:
    """Whether a fault is still shown with a smaller case in one place."""
    for smaller in fuzzer.smaller(cases[place]):
        if await fails([*cases[:place], smaller, *cases[place + 1 :]]):
            return True
    return False
