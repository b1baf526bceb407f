"""The memory that a cluster on one machine takes when nobody uses it."""

import pytest

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import proportional_memory_bytes
from cluster.limits import MIB
from cluster.process import read_pid

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]


def test_a_cluster_at_rest_takes_less_than_250_mib(cluster: LocalCluster) -> None:
    pids = {file.stem: read_pid(file) for file in (cluster.folder / "run").glob("*.pid")}
    taken = {name: proportional_memory_bytes(pid) / MIB for name, pid in pids.items() if pid is not None}
    assert len(taken) == 9, "a supervisor, three members, three chunk daemons, an API and a steward"
    assert sum(taken.values()) < 250, taken
