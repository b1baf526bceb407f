"""Shows the progress of `trilith check`: as a bar on a terminal, and otherwise as one line each minute."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from api.client.progress import ProgressMeter
from api.client.terminal import progress_meter
from cluster.text import human_bytes

PROGRESS_LINE_INTERVAL_S = 60.0
"""The interval between progress lines when the output goes to a log file."""


class _TextLineProgressMeter(ProgressMeter):
    def __init__(self, say: Callable[[str], None], amount: Callable[[int], str]) -> None:
        super().__init__(None)
        self._format_amount = amount
        self._say = say
        self._reported_at = time.monotonic()
        self._name, self._done = "", 0
        self._total: int | None = None

    def start(self, name: str, total: int | None) -> None:
        self._name, self._total, self._done = name, total, 0

    def add(self, count: int) -> None:
        self._done += count
        if time.monotonic() >= self._reported_at + PROGRESS_LINE_INTERVAL_S:
            self._reported_at = time.monotonic()
            total = f" of about {self._format_amount(self._total)}" if self._total and self._total >= self._done else ""
            self._say(f"{self._name}: {self._format_amount(self._done)}{total}")


@contextmanager
def open_check_meter(say: Callable[[str], None], *, in_bytes: bool = False) -> Iterator[ProgressMeter]:
    """Yield a progress bar if standard error is a terminal, or else a meter that passes progress lines to `say`."""
    with progress_meter(in_bytes=in_bytes) as bar:
        yield bar if bar.is_shown else _TextLineProgressMeter(say, human_bytes if in_bytes else "{:,}".format)
