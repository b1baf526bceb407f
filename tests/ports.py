"""A pytest plugin that gives each worker its own ports.

`cluster.ports.free_ports` draws among the ports that are free at that moment. Among them are the ports of a cluster
that is created but not started, and of a process that a test has stopped. With this plugin no two workers draw the
same port, and a worker draws a port again only after all its others.
"""

import itertools
import os
import re
from pathlib import Path

from cluster import ports
from cluster.config import FILE_NAME


class PortsInTurn:
    """Replaces the module `random` in `cluster.ports`."""

    def __init__(self, worker: int, workers: int) -> None:
        self._share = slice(worker, None, workers)
        self._turns = itertools.count(os.getpid() * 1009)  # another pytest on this machine begins elsewhere

    def choice(self, candidates: range) -> int:
        own = candidates[self._share]
        return own[next(self._turns) % len(own)]


def move_to_own_ports(folder: Path) -> None:
    """Move the TCP nodes of a new cluster to this worker's ports: `trilith init` as a process draws among all ports."""
    file = folder / FILE_NAME
    file.write_text(re.sub(r"(?<=tcp:127\.0\.0\.1:)\d+", lambda _: str(ports.free_ports(1)[0]), file.read_text()))


def pytest_configure() -> None:
    """Install the worker's share. A worker that replaces a crashed one has a number above the count."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ports.random = PortsInTurn(worker % workers, workers)
