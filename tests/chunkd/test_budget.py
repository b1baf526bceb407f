"""The limits of a disk's budget and of a host's ceiling. `tests/chaos/sim/test_budget.py` checks the shares."""

import math
import mmap
import struct
import time

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from chunkd.budget import STALLED_S, TRANSFERS_MAX, WAITING_MAX, DiskBudget
from chunkd.protocol.host_ceiling import FILE_NAME, HostBandwidthLimiter, host_bandwidth_limiter, link_bytes_per_s
from cluster.errors import Unavailable
from cluster.limits import Limits
from tests.chunkd.daemon import make_config


async def hold(context, seconds=math.inf):
    async with context:
        await trio.sleep(seconds)


async def test_a_disk_that_hangs_does_not_pass_for_a_busy_one(autojump_clock):
    budget = DiskBudget()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold, budget.reserve_time_slice(), 2 * STALLED_S)
        await wait_all_tasks_blocked()
        with pytest.raises(Unavailable) as busy:
            await hold(budget.reserve_time_slice(STALLED_S))
        with pytest.raises(Unavailable) as stalled:
            await hold(budget.admit_transfer("in", math.inf))
    assert (busy.value.code, stalled.value.code) == ("Overloaded", "DiskStalled")
    await hold(budget.admit_transfer("in", math.inf), 0)


async def test_each_direction_has_its_own_bounded_queue(nursery):
    budget = DiskBudget()
    assert not budget.has_background_transfers
    for _ in range(TRANSFERS_MAX + WAITING_MAX):
        nursery.start_soon(hold, budget.admit_transfer("in", math.inf))
    await wait_all_tasks_blocked()
    assert budget.has_background_transfers
    with pytest.raises(Unavailable, match="are waiting"):
        await hold(budget.admit_transfer("in", math.inf))
    await hold(budget.admit_transfer("out", math.inf), 0)


async def test_a_turn_yields_to_a_client_that_came_after_the_last_turn(autojump_clock):
    budget = DiskBudget()
    await hold(budget.reserve_time_slice(), 1)
    with budget.client_waiting():
        await hold(budget.reserve_time_slice(), 0)
    assert trio.current_time() == 4


async def test_the_processes_of_a_host_share_the_ceiling(autojump_clock):
    shared = mmap.mmap(-1, 16)
    shared[:] = struct.pack("2d", 1e6, math.nan)  # from before a reboot
    first, second = (HostBandwidthLimiter(100, shared, trio.current_time) for _ in range(2))
    await first.wait("in", 300, math.inf)
    await second.wait("out", 900, math.inf)
    with pytest.raises(Unavailable):
        await second.wait("in", 100, 2)
    await second.wait("in", 100, math.inf)
    assert trio.current_time() == 3


async def test_the_ceiling_is_kept_in_a_file_and_can_be_set(tmp_path):
    (tmp_path / "run").mkdir()
    before = time.monotonic()
    await host_bandwidth_limiter(make_config(tmp_path, limits=Limits(repair_host_bytes_per_s=10))).wait(
        "in", 500, math.inf
    )
    assert struct.unpack("2d", (tmp_path / "run" / FILE_NAME).read_bytes())[0] >= before + 50


@pytest.mark.parametrize(("speeds", "expected"), [([], 1250e6), (["-1"], 1250e6), (["100", "", "1000\n"], 125e6)])
def test_the_link_is_as_fast_as_the_fastest_card(tmp_path, speeds, expected):
    (tmp_path / "bridge").mkdir()
    (tmp_path / "bridge" / "speed").write_text("40000")
    for number, speed in enumerate(speeds):
        (tmp_path / f"eth{number}" / "device").mkdir(parents=True)
        (tmp_path / f"eth{number}" / "speed").write_text(speed)
    assert link_bytes_per_s(tmp_path) == expected
