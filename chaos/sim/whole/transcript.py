"""The transcript of a seed: its faults, and everything that its processes print. The first violation stops the seed."""

import hashlib
import json
import posix
import re
import traceback
from collections import Counter, deque
from pathlib import Path
from typing import NoReturn

from chaos.sim.machine.scheduler import WORLD, Process
from chaos.sim.simulate_whole import SeedRequest, SeedResult

LINES_KEPT = 40
"""The number of transcript lines that are shown before a violation."""

_REDUNDANT = re.compile(r', ?"(time|level|part|node|role)": ?"[^"]*"')
"""Matches the redundant fields after the event of a log line. They are removed because their order depends on memory
addresses."""


def process_label(process: Process) -> str:
    """Return the name of the node that a process runs, or else its command."""
    words = process.name.removeprefix("api.cli.main ").replace("api.host ", "up ").split()
    return words[words.index("--node") + 1] if "--node" in words else words[0]


class Transcript:
    """Records the events of one seed, and builds its result, which includes the `counts` and the executed `lines` of
    the product."""

    def __init__(self, request: SeedRequest) -> None:
        self.counts = Counter[str]()
        self.lines: dict[str, list[int]] = {}
        self._request = request
        self._last = deque[str](maxlen=LINES_KEPT)
        self._digest = hashlib.sha256()
        self._earlier_cpu_s = 0.0

    def record(self, text: str, process: Process | None = None) -> None:
        process = process or WORLD.process
        head, event, tail = text.partition('"event":')
        text = (head + event + _REDUNDANT.sub("", tail)).replace(f"{Path.cwd()}/", "")
        line = f"{WORLD.now:10.6f} {process.host.name:7} {process_label(process):9} {text}"
        self._digest.update(line.encode())
        self._last.append(line)
        if self._request.trace:
            posix.write(2, f"{line}\n".encode())

    def record_output(self, line: str) -> None:
        """Record a line of a process's output. A logged exception fails the seed, because the product logs only
        unexpected exceptions."""
        self.record(line)
        if '"exception": "' in line:
            self._fail_with_traceback(json.loads(line)["exception"])

    def record_exception(self, error: BaseException) -> NoReturn:
        self._fail_with_traceback("".join(traceback.format_exception(error)))

    def _fail_with_traceback(self, trace: str) -> NoReturn:
        self._last.append(trace)
        cause = re.findall(r"(?m)^[ |]*(\w.*)", trace)[-1]
        self.finish_seed(f"exception: {process_label(WORLD.process)}: {cause}")

    def continue_after(self, earlier: SeedResult) -> None:
        """Continue a seed that an earlier real process has begun."""
        self.counts.update(earlier.counts)
        self._digest.update(earlier.digest.encode())
        self._earlier_cpu_s = earlier.cpu_s

    def result(self, broken: str = "") -> SeedResult:
        """Return the seed's result. Its digest covers the transcript and every scheduling decision."""
        self._digest.update(f"{WORLD.now} {WORLD.switches} {WORLD.random.random()}".encode())
        return SeedResult(
            self._request.seed,
            broken=broken,
            digest=self._digest.hexdigest()[:16],
            virtual_s=WORLD.now,
            cpu_s=self._earlier_cpu_s + sum(posix.times()[:2]),
            counts=dict(self.counts),
            last=[*self._last] if broken else [],
            lines=self.lines,
        )

    def finish_seed(self, broken: str = "") -> NoReturn:
        """Print the seed's result, and exit the real process."""
        try:
            self.result(broken).print()
        finally:  # exit even if the output pipe is closed: a forked process must not return
            posix._exit(0)
