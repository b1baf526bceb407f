"""Hosts for tests: network namespaces with an address each, on one switch without other connections."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

NEEDED = pytest.mark.skipif(os.getuid() != 0 or shutil.which("ip") is None, reason="namespaces need root and iproute2")


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True)


def name_of(host: int) -> str:
    """The namespace of a host; host 0 is the switch."""
    return f"trilith-{os.getpid()}-{host}"


def address_of(host: int) -> str:
    return f"10.99.0.{host}"


@contextmanager
def connected_hosts(count: int) -> Iterator[None]:
    """The hosts from 1 to `count`. Skips the test if there can be none."""
    made, hosts = [], range(1, count + 1)
    try:
        for host in (0, *hosts):
            try:
                ip("netns", "add", name_of(host))
            except subprocess.CalledProcessError as error:
                pytest.skip(f"no network namespace can be made here: {error.stderr}")
            made.append(name_of(host))
            ip("-n", name_of(host), "link", "set", "lo", "up")
        ip("-n", name_of(0), "link", "add", "switch", "type", "bridge")
        ip("-n", name_of(0), "link", "set", "switch", "up")
        for host in hosts:
            ends = ("add", "lan", "netns", name_of(host), "type", "veth", "peer", f"port{host}", "netns", name_of(0))
            ip("link", *ends)
            ip("-n", name_of(0), "link", "set", f"port{host}", "master", "switch", "up")
            ip("-n", name_of(host), "address", "add", f"{address_of(host)}/24", "dev", "lan")
            ip("-n", name_of(host), "link", "set", "lan", "up")
        yield
    finally:
        for name in made:
            ip("netns", "delete", name)


@contextmanager
def entered(host: int) -> Iterator[None]:
    """This thread, and the threads and processes that it starts, use the network of a host."""
    with Path("/proc/thread-self/ns/net").open("rb") as own, Path("/run/netns", name_of(host)).open("rb") as other:
        os.setns(other, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)


def command_line(host: int, *arguments: str) -> list[str]:
    """`trilith ...` on one of the hosts."""
    return ["ip", "netns", "exec", name_of(host), sys.executable, "-P", "-m", "api.cli.main", *arguments]


def trilith(
    host: int, *arguments: str, check: bool = True, timeout_s: float = 180, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a command on one of the hosts, and return its output."""
    line = command_line(host, *arguments)
    return subprocess.run(line, check=check, capture_output=True, text=True, timeout=timeout_s, **options)
