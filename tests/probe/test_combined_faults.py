"""A minute of all kinds of faults at the same time. The seed is fixed, the timing is not."""

from pathlib import Path

import pytest

from chaos.combined import run as combined

pytestmark = pytest.mark.probe

SEED = 7


@pytest.mark.alone  # it needs half a core to recover within its limits
@pytest.mark.real_starts
async def test_a_minute_of_all_faults_at_once_loses_nothing(folder: Path) -> None:
    kinds = [kind for kind in combined.FAULT_KINDS if combined.fault_unavailable_reason(kind) is None]
    said: list[str] = []
    run = await combined.run(folder, kinds, 1.0, seed=SEED, clients=8, say=said.append)
    assert (run.violations, run.lost) == ([], 0), "\n".join(said)
    assert run.counts.keys() >= {"kill", "pause", "partition", "slow", "clock"}
    assert run.acknowledged_writes > combined.FIRST_WRITES
    assert run.counts.keys() >= {"transfers", "snapshots read again"}


@pytest.mark.parametrize("interval_s", [0.25, pytest.param(0, marks=pytest.mark.soak)])
async def test_transfers_under_kills_and_partitions_keep_their_sum_and_have_one_order(
    folder: Path, interval_s: float
) -> None:
    said: list[str] = []
    run = await combined.run_money_transfers(folder, 0.4, seed=SEED, clients=16, interval_s=interval_s, say=said.append)
    assert run.violations == [], "\n".join(said)
    assert run.counts.keys() >= {"kill", "partition", "transfers", "refused transfers", "renames", "snapshots"}
