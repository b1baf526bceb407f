"""Which scans may read stale pages, and how long a scan pauses."""

import math
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.scanner import Scanner, first_page_query
from metaraft.protocol.model import RepairScan
from metaraft.protocol.scans import SliceScan


def test_only_the_search_for_under_replicated_chunks_may_read_stale_pages():
    search, disks = RepairScan("restoring", "short"), DiskSet.of((), 0, math.inf)
    scans = (
        search,
        RepairScan("restoring"),
        RepairScan("counting"),
        RepairScan("moving"),
        RepairScan("moving", "draining"),
    )
    assert [scan for scan in scans if replace(first_page_query(scan, disks), cursor=b"later").may_lag] == [search]


@pytest.mark.parametrize(("lookups_s", "paused_s"), [([11], 0), ([0, 11, 0], 0), ([5, 5, 5], 30)])
async def test_a_scan_pauses_for_busy_disks_but_not_after_a_hang(lookups_s, paused_s, autojump_clock):
    async def locate(_chunks):
        await trio.sleep(next(left))
        return []

    left, replicas = iter(lookups_s), SimpleNamespace(locate=locate, plan=lambda *_: [])
    scanner = Scanner(None, replicas, RepairScan("counting"), DiskSet.of((), 0, math.inf), None, None, None)
    for _ in lookups_s:
        await scanner._locate_chunks_and_plan_repair(SimpleNamespace(chunks=()), SliceScan(None, 0))
    assert trio.current_time() == sum(lookups_s) + paused_s
