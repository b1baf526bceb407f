"""`trilith chaos measure large` builds objects that are like stored ones, and continues an interrupted run."""

import os

import pytest

from chaos.bench.large.run import run
from chaos.bench.large.steps import STEPS
from tests.folders import short_folder

pytestmark = [pytest.mark.probe, pytest.mark.bench]


@pytest.mark.skipif(not os.access("/sys/fs/cgroup", os.W_OK) or os.geteuid(), reason="needs root and cgroups")
async def test_each_step_ends_on_a_built_cluster_and_is_measured_once():
    """After each step, `run` reads a sample of the objects and compares the members. `check` must pass too."""
    with short_folder("/var/tmp") as folder:
        first = await run(folder / "c", 2000, ["backup"], print)
        whole = await run(folder / "c", 2000, STEPS, print)
    assert whole.costs.keys() == STEPS.keys()
    assert whole.costs["backup"] == first.costs["backup"]
    assert all(cost.cpu_s > 0 and cost.objects == 2000 for name, cost in whole.costs.items() if name != "write")
    assert whole.costs["write"].written_bytes > whole.costs["write"].objects > 0
