"""Simulates several hosts on one machine. Each host is a network namespace with its own address, on an isolated virtual
switch."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.errors import Refused


def run_ip_command(*arguments: str) -> str:
    """Run the `ip` command of iproute2 with these arguments, and return its output."""
    return subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True).stdout  # noqa: S603, S607


def namespace_name(host: int) -> str:
    """Return the name of a host's network namespace. Host 0 is the switch."""
    return f"trilith-{os.getpid()}-{host}"


def host_address(host: int) -> str:
    """Return the IP address of a simulated host."""
    return f"10.99.0.{host}"


@contextmanager
def connected_hosts(count: int) -> Iterator[None]:
    """Create the hosts 1 to `count`, each connected to the switch through its interface `lan`, and delete them when the
    context exits.

    Raises Refused (NoNamespaces) without root or iproute2.
    """
    made, hosts = [], range(1, count + 1)
    try:
        for host in (0, *hosts):
            try:
                run_ip_command("netns", "add", namespace_name(host))
            except (subprocess.CalledProcessError, FileNotFoundError) as error:
                reason = getattr(error, "stderr", error)
                raise Refused("NoNamespaces", f"network namespaces need root and iproute2: {reason}") from error
            made.append(namespace_name(host))
            run_ip_command("-n", namespace_name(host), "link", "set", "lo", "up")
        run_ip_command("-n", namespace_name(0), "link", "add", "switch", "type", "bridge")
        run_ip_command("-n", namespace_name(0), "link", "set", "switch", "up")
        for host in hosts:
            ends = (
                "add",
                "lan",
                "netns",
                namespace_name(host),
                "type",
                "veth",
                "peer",
                f"port{host}",
                "netns",
                namespace_name(0),
            )
            run_ip_command("link", *ends)
            run_ip_command("-n", namespace_name(0), "link", "set", f"port{host}", "master", "switch", "up")
            run_ip_command("-n", namespace_name(host), "address", "add", f"{host_address(host)}/24", "dev", "lan")
            run_ip_command("-n", namespace_name(host), "link", "set", "lan", "up")
        yield
    finally:
        for name in made:
            run_ip_command("netns", "delete", name)


@contextmanager
def in_host_namespace(host: int) -> Iterator[None]:
    """Run the current thread in a host's network namespace while the context is active.

    Threads and processes that it starts inherit the namespace.
    """
    with (
        Path("/proc/thread-self/ns/net").open("rb") as own,
        Path("/run/netns", namespace_name(host)).open("rb") as other,
    ):
        os.setns(other, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)
