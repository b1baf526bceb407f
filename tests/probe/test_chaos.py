"""Fault injection on real processes: paused processes, bad networks, wrong clocks.

The long tests try each target of these commands. The search through many faults is the job of `trilith chaos whole`.
"""

from pathlib import Path
from random import Random

import pytest

from chaos.faults import clocks, kills, partitions, pauses
from chaos.faults.schedule import Extent
from chaos.harness.network import Network
from chaos.load.run_log import Run
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe


def seed() -> int:
    return int.from_bytes(random_bytes(4))


def ignore(_: str) -> None:
    """Discard the progress messages of a run."""


def check(run: Run, faults: int) -> None:
    """Check that so many faults happened, and that no guarantee was violated."""
    assert (run.violations, run.lost, run.faults) == ([], 0, faults), run
    assert run.acknowledged_writes > 5


async def test_a_paused_leader_serves_no_stale_read_and_loses_nothing(folder: Path) -> None:
    run = await pauses.run(folder, "leader", Extent(1), seconds=(1.5,), seed=seed(), clients=8, say=ignore)
    check(run, 1)
    assert run.counts["direct reads answered"] >= 1  # by the leader before the pause: reads do reach it
    assert run.counts["direct reads"] > 100


async def test_a_leader_without_a_majority_serves_nothing_and_corrupt_bytes_only_end_their_connection(
    folder: Path,
) -> None:
    drawn = seed()
    async with Network.running(folder, Random(drawn)) as network:
        run = await partitions.run_in(
            network, "minority", Extent(1), seconds=(3.2, 3.2), seed=drawn, clients=8, say=ignore
        )
        check(run, 1)
        assert run.counts["reads sent to isolated members"] > 10
        assert run.counts["commits sent to isolated members"] > 10
        assert len(run.samples["stepped_down_s"]) == 1
        other = drawn ^ 1  # for other keys
        run = await partitions.run_in(network, "damage", Extent(1), seconds=(2, 2), seed=other, clients=8, say=ignore)
        check(run, 1)
        assert run.counts["pieces damaged"] == run.counts["connections dropped for it"] >= 1


async def test_a_wrong_clock_affects_only_timestamps(folder: Path) -> None:
    run = await clocks.run(folder, "one", Extent(1), seconds=2.5, seed=seed(), clients=8, say=ignore)
    check(run, 1)
    assert run.counts["jumps seen by the leader"] == 1


@pytest.mark.long
@pytest.mark.parametrize("target", kills.TARGETS)
async def test_kills_under_load_lose_nothing(folder: Path, target: str) -> None:
    check(await kills.run(folder, target, Extent(4), seed=seed(), say=ignore), 4)


@pytest.mark.long
@pytest.mark.parametrize("target", pauses.TARGETS)
async def test_long_pauses_of_processes_lose_nothing(folder: Path, target: str) -> None:
    check(await pauses.run(folder, target, Extent(3), seconds=(1, 5, 30), seed=seed(), say=ignore), 3)


@pytest.mark.long
@pytest.mark.parametrize("target", partitions.TARGETS)
async def test_bad_networks_lose_nothing(folder: Path, target: str) -> None:
    run = await partitions.run(folder, target, Extent(4), seconds=(2, 8), seed=seed(), say=ignore)
    check(run, 4)


@pytest.mark.long
@pytest.mark.parametrize("target", clocks.TARGETS)
async def test_wrong_clocks_of_every_kind_affect_only_timestamps(folder: Path, target: str) -> None:
    run = await clocks.run(folder, target, Extent(8), seconds=3, seed=seed(), say=ignore)
    check(run, 8)
