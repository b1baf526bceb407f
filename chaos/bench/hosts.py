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
from chaos.bench.throughput import Measurement
from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from chaos.harness.namespaces import connected_hosts, host_address, in_host_namespace

HOSTS = (1, 2, 3)
CLIENT_HOST = 2


def run(folder: Path, *, seconds: float, say: Callable[[str], object]) -> list[tuple[Measurement, Measurement]]:
    """Compare a new three-host cluster with a new single-machine cluster, both in `folder`.

    Raises Refused (NoNamespaces) if network namespaces are unavailable, and RuntimeError if a command or a request
    fails.
    """
    machine = LocalCluster.with_default_api_count(folder / "machine")
    with connected_hosts(len(HOSTS)), running_three_hosts(folder) as hosts, in_host_namespace(CLIENT_HOST), machine:
        stores = (
            Store.with_random_bucket("three hosts", hosts[CLIENT_HOST].access()),
            Store.with_random_bucket("one machine", machine.access()),
        )
        return trio.run(partial(compare, *stores, seconds=seconds, say=say))


@contextmanager
def running_three_hosts(
    folder: Path,
    disks: int = 1,
    options: Sequence[str] = (),
    source: Path | None = None,
    host_numbers: Sequence[int] = HOSTS,
) -> Iterator[dict[int, LocalCluster]]:
    """Create and run a three-host cluster with the commands that the manual describes, and yield its hosts by number.

    Each host has `disks` disks. `options` are passed to `trilith init`. Raises RuntimeError if a command fails.
    """
    hosts = {host: LocalCluster(folder / f"host-{host}", source=source) for host in host_numbers}

    def run_command(host: int, *arguments: str, check: bool = True) -> None:
        with in_host_namespace(host):
            done = hosts[host].run_command(
                *arguments, str(hosts[host].folder), check=False, env=os.environ | NO_USER_STATE_ENV
            )
        if check and done.returncode:
            raise RuntimeError(f"trilith {arguments[0]} failed on host {host}: {done.stderr}")

    def create_disks(host: int) -> list[str]:
        made = [folder / f"disk-{host}-{number}" for number in range(disks)]
        for disk in made:
            disk.mkdir()
        return [f"--disk={disk}" for disk in made]

    first, *others = host_numbers
    with ExitStack() as stop:
        for host in host_numbers:
            stop.callback(run_command, host, "down", check=False)
        run_command(first, "init", "--address", host_address(first), *create_disks(first), *options)
        run_command(first, "up", "--detach")
        with in_host_namespace(first):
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
            run_command(host, "join", token, *create_disks(host))
        with in_host_namespace(first):
            hosts[first].wait_until(hosts[first].are_all_nodes_up)
        yield hosts
