"""Compares a cluster of three hosts with a cluster on one machine, by running the same S3 workloads on both
alternately.

The hosts are network namespaces, so they share this machine's cores and drive, and their TLS connections go through its
kernel. The clients run on the second host, whose member is rarely the leader.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from subprocess import PIPE, STDOUT

import trio

from chaos.bench.comparison import Store, compare
from chaos.bench.throughput import Figure
from chaos.harness.local_cluster import NO_STATE, LocalCluster
from chaos.harness.namespaces import address_of, connected_hosts, entered

HOSTS = (1, 2, 3)
CLIENT_HOST = 2


def run(folder: Path, *, seconds: float, say: Callable[[str], object]) -> list[tuple[Figure, Figure]]:
    """Compare a new three-host cluster with a new single-machine cluster, both in `folder`.

    Raises Refused (NoNamespaces) if network namespaces are unavailable, and RuntimeError if a command or a request
    fails.
    """
    machine = LocalCluster.for_machine(folder / "machine")
    with connected_hosts(len(HOSTS)), three_hosts(folder) as hosts, entered(CLIENT_HOST), machine:
        stores = Store.of("three hosts", hosts[CLIENT_HOST].access()), Store.of("one machine", machine.access())
        return trio.run(partial(compare, *stores, seconds=seconds, say=say))


@contextmanager
def three_hosts(
    folder: Path, disks: int = 1, options: Sequence[str] = (), source: Path | None = None, on: Sequence[int] = HOSTS
) -> Iterator[dict[int, LocalCluster]]:
    """Create and run a three-host cluster with the commands that the manual describes, and yield its hosts by number.

    Each host has `disks` disks. `options` are passed to `trilith init`. Raises RuntimeError if a command fails.
    """
    hosts = {host: LocalCluster(folder / f"host-{host}", source=source) for host in on}

    def command(host: int, *arguments: str, check: bool = True) -> None:
        with entered(host):
            done = hosts[host].command(*arguments, str(hosts[host].folder), check=False, env=os.environ | NO_STATE)
        if check and done.returncode:
            raise RuntimeError(f"trilith {arguments[0]} failed on host {host}: {done.stderr}")

    def disks_of(host: int) -> list[str]:
        made = [folder / f"disk-{host}-{number}" for number in range(disks)]
        for disk in made:
            disk.mkdir()
        return [f"--disk={disk}" for disk in made]

    first, *others = on
    with ExitStack() as stop:
        for host in on:
            stop.callback(command, host, "down", check=False)
        command(first, "init", "--address", address_of(first), *disks_of(first), *options)
        command(first, "up", "--detach")
        with entered(first):
            line = "host", "add", "--count", str(len(others)), "--dir", str(hosts[first].folder)
            program = sys.executable, "-P", "-m", "api.cli.main"
            env = os.environ | ({} if source is None else {"PYTHONPATH": str(source)})
            # The subprocess runs only Trilith's own command line, so its arguments are trusted.
            inviting = subprocess.Popen([*program, *line], stdout=PIPE, stderr=STDOUT, text=True, env=env)  # noqa: S603
        stop.enter_context(inviting)
        stop.callback(inviting.terminate)
        assert inviting.stdout is not None
        token = next((word for text in inviting.stdout for word in text.split() if word.startswith("trilith1.")), "")
        for host in others:
            command(host, "join", token, *disks_of(host))
        with entered(first):
            hosts[first].wait_until(hosts[first].all_up)
        yield hosts
