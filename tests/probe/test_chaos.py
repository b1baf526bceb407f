"""Fault injection on real processes: paused processes, bad networks, wrong clocks.

Each preset has a short check here, and `kill` has its own in `test_faults.py`. The soak tries every target with the
default timings and the full load. The search through many faults is the job of `trilith chaos simulate whole`.
"""

import os

import pytest

from chaos.faults import clocks, kills, partitions, pauses
from chaos.faults.harness import RunLength
from cluster.local.create import ClusterOptions
from tests.long_timeouts import init_cluster
from tests.parts import SIM_SEED

pytestmark = [pytest.mark.probe, pytest.mark.long, pytest.mark.seeded]

LIGHT = {"clients": 8, "interval_s": 0.1}
SWEEPS = {
    kills: {"faults": 4},
    pauses: {"faults": 3, "seconds": (1, 5, 30)},
    partitions: {"faults": 4, "seconds": (2, 8)},
    clocks: {"faults": 8, "seconds": 3},
}


async def checked(preset, folder, target, faults=1, **options):
    """Run a preset, and check that this many faults happened and no guarantee was violated."""
    run = await preset.run(folder, target, RunLength(faults), seed=int(os.environ[SIM_SEED]), say=print, **options)
    assert (run.violations, run.lost, run.faults) == ([], 0, faults), run
    assert run.acknowledged_writes > 5
    return run


async def test_a_paused_leader_serves_no_stale_read_and_loses_nothing(folder):
    run = await checked(pauses, init_cluster(folder), "leader", seconds=(6,), **LIGHT)
    assert run.counts["direct reads answered"] >= 1  # by the leader before the pause: reads do reach it
    assert run.counts["direct reads"] > 100


async def test_a_leader_without_a_majority_serves_nothing(folder):
    run = await checked(
        partitions, init_cluster(folder, ClusterOptions(transport="tcp")), "minority", seconds=(8, 8), **LIGHT
    )
    assert run.counts["reads sent to isolated members"] > 10
    assert run.counts["commits sent to isolated members"] > 10
    assert len(run.samples["stepped_down_s"]) == 1


async def test_corrupt_bytes_only_end_their_connection(folder):
    run = await checked(
        partitions, init_cluster(folder, ClusterOptions(transport="tcp")), "damage", seconds=(4, 4), **LIGHT
    )
    assert run.counts["pieces damaged"] == run.counts["connections dropped for it"] >= 1


async def test_a_wrong_clock_affects_only_timestamps(folder):
    run = await checked(clocks, init_cluster(folder), "one", seconds=4, **LIGHT)
    assert run.counts["jumps seen by the leader"] == 1


async def test_a_start_with_a_wrong_clock_affects_only_timestamps(folder):
    await checked(clocks, init_cluster(folder), "restart", faults=2, seconds=1, **LIGHT)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("preset", "target"),
    [pytest.param(preset, target, id=f"{preset.__name__} {target}") for preset in SWEEPS for target in preset.TARGETS],
)
async def test_each_target_loses_nothing(folder, preset, target):
    await checked(preset, folder, target, **SWEEPS[preset])
