"""Creates a fork of the cluster (a second history that diverges from the original) by running a copy of its drives.

A fault later replaces the contents of the weak drives, which are the drives that are allowed to lose data, with the
contents from the fork.
"""

import signal
from collections.abc import Sequence
from pathlib import Path
from random import Random

from chaos.sim.machine.drives import Drive
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.cluster import Cluster, Server
from chaos.sim.whole.transcript import process_label

START_S_MAX = 60.0
"""How long the forked cluster may take to accept a command."""

# The clock offset of the forked copy of the cluster, so that the copy seems to have run after the original.
_FORK_CLOCK_OFFSET_S = 600.0


def run_forked_cluster(cluster: Cluster, weak: Sequence[Drive], rng: Random) -> dict[Drive, Path]:
    """Stop the cluster, run a copy of all its drives, and then start the original again. Return the copy's resulting
    contents of the `weak` drives, which are the drives that faults may destroy.

    The copy is started several times, so that its Raft term is higher than the original's.
    """
    servers = cluster.servers
    _stop_servers(servers, rng)
    originals = {drive: drive.swap_contents(drive.copy_contents()) for server in servers for drive in server.drives}
    for number in range(rng.randint(1, 3)):
        _boot_servers(servers, _FORK_CLOCK_OFFSET_S)
        _retry_command(cluster, "bucket", "add", f"fork-{number}")
        if not number and rng.random() < 0.5:
            _retry_command(cluster, "cluster-key", "rotate")
        WORLD.sleep(rng.uniform(0, 3))
        _stop_servers(servers, rng)
    forks = {drive: drive.swap_contents(original) for drive, original in originals.items()}
    _boot_servers(servers, 0.0)
    return {drive: forks[drive] for drive in weak}


def _boot_servers(servers: Sequence[Server], offset_s: float) -> None:
    for server in servers:
        server.host.offset_s = offset_s
        boot(server.host)


def _stop_servers(servers: Sequence[Server], rng: Random) -> None:
    """Stop all servers, randomly either with a clean shutdown or with a power cut."""
    is_clean = rng.random() < 0.5
    for server in servers:
        for supervisor in [one for one in server.processes() if is_clean and process_label(one) in ("server", "up")]:
            WORLD.send_signal(supervisor, signal.SIGTERM)
            WORLD.join(supervisor)
        server.cut_power()


def _retry_command(cluster: Cluster, *words: str) -> None:
    until = WORLD.now + START_S_MAX
    while (done := cluster.servers[0].run_command(*words, "--dir", cluster.directory))[0]:
        if WORLD.now > until:
            cluster.transcript.finish_seed(
                f"start: the cluster does not work from a copy of all its drives: {done[1].decode()[-600:]}"
            )
        WORLD.sleep(2)
