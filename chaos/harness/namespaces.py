"""Hosts on one machine: network namespaces with an address each, on one switch without other connections."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.errors import Refused


def ip(*arguments: str) -> str:
    """Run `ip`, and return its output."""
    return subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True).stdout  # noqa: S603, S607


def name_of(host: int) -> str:
    """The namespace of a host; host 0 is the switch."""
    return f"trilith-{os.getpid()}-{host}"


def address_of(host: int) -> str:
    """The address of a host."""
    return f"10.99.0.{host}"


@contextmanager
def connected_hosts(count: int) -> Iterator[None]:
    """The hosts from 1 to `count`, each with the interface `lan`. Raises Refused (NoNamespaces)."""
    made, hosts = [], range(1, count + 1)
    try:
        for host in (0, *hosts):
            try:
                ip("netns", "add", name_of(host))
            except (subprocess.CalledProcessError, FileNotFoundError) as error:
                reason = getattr(error, "stderr", error)
                raise Refused("NoNamespaces", f"network namespaces need root and iproute2: {reason}") from error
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
