"""Clusters whose tests do not depend on the speed of the machine.

With the default timings, a process that waits half a second for a core causes an election, and one that waits five
seconds fails a request. Tests that measure what the defaults achieve do not use this module, and are not in CI.
A stall of 1.5 s, also one just before a heartbeat is due, causes no election here.
"""

import re
from contextlib import contextmanager
from dataclasses import replace

from cluster.config import FILE_NAME
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.ports import free_loopback_ports

LONG_TIMEOUTS = {
    "election_timeout_min_s": 2.5,
    "election_timeout_max_s": 4.0,
    "leader_fallback_s": 4.0,
    "metadata_deadline_s": 25.0,
    "memory_wait_s": 25.0,
    "connect_s": 5.0,  # a command waits this long for a member that is down
}


def use_long_timeouts(folder, **timings):
    """Replace the timings of a configuration by the long timeouts and these others. It may be an old release's."""
    rest = re.sub(r"\[timings\][^\[]*", "", (folder / FILE_NAME).read_text())
    with (folder / FILE_NAME).open("w") as file:
        file.write(
            f"{rest}\n[timings]\n" + "".join(f"{name} = {value}\n" for name, value in (LONG_TIMEOUTS | timings).items())
        )


def init_cluster(folder, shape=None, **timings):
    """Create a cluster with long timeouts on free ports, and return its folder: for `Roles`, `LocalCluster` or a run of
    faults."""
    port, admin_port = free_loopback_ports(2)
    initialize_cluster(folder, replace(shape or ClusterOptions(), port=port, admin_port=admin_port))
    use_long_timeouts(folder, **timings)
    return folder


@contextmanager
def steward_stopped(cluster):
    """Stop the steward of a `LocalCluster` while the context is open.

    With a `horizon_s` of seconds, the steward deletes the first chunks of a slow upload as orphans.
    """
    cluster.run_command("process", "stop", "steward-1", "--dir", str(cluster.folder))
    yield
    cluster.run_command("process", "start", "steward-1", "--dir", str(cluster.folder))
