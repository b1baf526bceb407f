"""Hosts for tests: network namespaces with an address each, on one switch without other connections."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from chaos.harness import namespaces
from chaos.harness.namespaces import address_of, entered, ip, name_of
from cluster.errors import Refused

__all__ = ["NEEDED", "address_of", "command_line", "connected_hosts", "entered", "ip", "name_of", "trilith"]

NEEDED = pytest.mark.skipif(os.getuid() != 0 or shutil.which("ip") is None, reason="namespaces need root and iproute2")


@contextmanager
def connected_hosts(count: int) -> Iterator[None]:
    """The hosts from 1 to `count`. Skips the test if there can be none."""
    with ExitStack() as stack:
        try:
            stack.enter_context(namespaces.connected_hosts(count))
        except Refused as error:
            pytest.skip(error.message)
        yield


def command_line(host: int, *arguments: str) -> list[str]:
    """`trilith ...` on one of the hosts."""
    return ["ip", "netns", "exec", name_of(host), sys.executable, "-P", "-m", "api.cli.main", *arguments]


def trilith(
    host: int, *arguments: str, check: bool = True, timeout_s: float = 180, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a command on one of the hosts, and return its output."""
    line = command_line(host, *arguments)
    return subprocess.run(line, check=check, capture_output=True, text=True, timeout=timeout_s, **options)
