"""A pytest plugin that gives each test process on this machine its own ports and its own loopback addresses.

`cluster.ports.free_loopback_ports` draws among the ports that are free at that moment. Among them are the ports of a
cluster that is created but not started, and of a process that a test has stopped. With this plugin no two workers draw
the same port, also if they belong to different runs, and a worker draws a port again only after all its others.
"""

import contextlib
import functools
import itertools
import os
import re
import socket
from pathlib import Path

from cluster import ports
from cluster.config import FILE_NAME

SHARES = 40
"""The most test processes on one machine. Each gets 563 of the ports below Linux's default ephemeral range."""


@functools.cache
def own_share() -> int:
    """A number that no other running process has. An abstract Unix socket holds it until this process ends."""
    with socket.socket(socket.AF_UNIX) as claim:
        for share in range(SHARES):
            with contextlib.suppress(OSError):
                claim.bind(f"\0trilith-tests-{share}")
                claim.detach()
                return share
    raise RuntimeError(f"more than {SHARES} test processes run on this machine")


def own_address(number: int) -> str:
    """A loopback address that only this process uses: for fixed ports, such as those from 9010 to 9029."""
    return f"127.100.{own_share()}.{number}"


class PortsInTurn:
    """Replaces the module `random` in `cluster.ports`."""

    def __init__(self, share: int) -> None:
        self._share = slice(share, None, SHARES)
        self._turns = itertools.count(os.getpid() * 1009)  # the next owner of the share begins elsewhere

    def choice(self, candidates: range) -> int:
        own = candidates[self._share]
        return own[next(self._turns) % len(own)]


def move_to_own_ports(folder: Path) -> None:
    """Move the TCP nodes of a new cluster to this worker's ports: `trilith init` as a process draws among all ports."""
    file = folder / FILE_NAME
    file.write_text(
        re.sub(r"(?<=tcp:127\.0\.0\.1:)\d+", lambda _: str(ports.free_loopback_ports(1)[0]), file.read_text())
    )


def pytest_configure() -> None:
    """Claim the share before any test enters a network namespace, which has its own abstract sockets."""
    ports.random = PortsInTurn(own_share())
