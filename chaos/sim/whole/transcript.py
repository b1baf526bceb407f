"""What happens in a seed: faults, and all that the processes print. The first violation ends the seed."""

import hashlib
import json
import posix
import re
import traceback
from collections import Counter, deque
from pathlib import Path
from typing import NoReturn

from chaos.sim.machine.scheduler import WORLD, Process
from chaos.sim.simulate_whole import Request, Result

LAST = 40
"""Lines that are shown before a violation."""

_REDUNDANT = re.compile(r', ?"(time|level|part|node|role)": ?"[^"]*"')
"""Fields after the event of a log line. Their order depends on addresses in memory."""


def name_of(process: Process) -> str:
    """The node that a process runs, or its command."""
    words = process.name.removeprefix("api.cli.main ").replace("api.host ", "up ").split()
    return words[words.index("--node") + 1] if "--node" in words else words[0]


class Transcript:
    """`counts` go into the result, and so do the `lines` of the product that have run."""

    def __init__(self, request: Request) -> None:
        self.counts = Counter[str]()
        self.lines: dict[str, list[int]] = {}
        self._request = request
        self._last = deque[str](maxlen=LAST)
        self._digest = hashlib.sha256()

    def note(self, text: str, process: Process | None = None) -> None:
        process = process or WORLD.process
        head, event, tail = text.partition('"event":')
        text = (head + event + _REDUNDANT.sub("", tail)).replace(f"{Path.cwd()}/", "")
        line = f"{WORLD.now:10.6f} {process.host.name:7} {name_of(process):9} {text}"
        self._digest.update(line.encode())
        self._last.append(line)
        if self._request.trace:
            posix.write(2, f"{line}\n".encode())

    def note_output(self, line: str) -> None:
        """The product logs an exception only if it has not expected it."""
        self.note(line)
        if '"exception": "' in line:
            self._fail_with(json.loads(line)["exception"])

    def note_exception(self, error: BaseException) -> NoReturn:
        self._fail_with("".join(traceback.format_exception(error)))

    def _fail_with(self, trace: str) -> NoReturn:
        self._last.append(trace)
        cause = re.findall(r"(?m)^[ |]*(\w.*)", trace)[-1]
        self.end(f"exception: {name_of(WORLD.process)}: {cause}")

    def end(self, broken: str = "") -> NoReturn:
        """Print the result, and end the real process. The digest also covers each choice of a thread."""
        self._digest.update(f"{WORLD.now} {WORLD.switches} {WORLD.random.random()}".encode())
        result = Result(
            self._request.seed,
            broken=broken,
            digest=self._digest.hexdigest()[:16],
            virtual_s=WORLD.now,
            cpu_s=sum(posix.times()[:2]),
            counts=dict(self.counts),
            last=[*self._last] if broken else [],
            lines=self.lines,
        )
        try:
            result.print()
        finally:  # nobody may be reading, and a fork must not return
            posix._exit(0)
