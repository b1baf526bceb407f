"""When reports are due, and what happens to a report whose steps fail or are repeated."""

import pytest

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.inventory import (
    AdvanceInventoryReport,
    FailInventoryReport,
    FinishInventoryReport,
    SetInventory,
    StartInventoryReport,
)
from metaraft.protocol.inventory import INVENTORIES_MAX, InventoryDefinition, ReportFile
from metaraft.protocol.jobs import JobStarter
from metaraft.protocol.locks import DAY_MS
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.queries.inventory import GetReportFiles, ListInventories
from metaraft.protocol.queries.jobs import ListJobs
from metaraft.state.inventory import RETRY_REPORT_MS, RETRY_STEP_MS
from tests.metaraft.metadata import Metadata

DAILY = InventoryDefinition(b"one", JobStarter("ann", "ann"), 1)
START = StartInventoryReport("b", "i", if_due=True)
FILE = ReportFile(bytes(16), 10, 2)


@pytest.fixture
def meta():
    """A bucket with a daily inventory, at noon."""
    meta = Metadata()
    meta.now_ms += DAY_MS + DAY_MS // 2 - meta.now_ms % DAY_MS
    meta.do(CreateBucket("b", "ann", Replicated(1)))
    meta.do(SetInventory("b", "i", DAILY))
    return meta


def wait_ms(meta):
    return max(0, meta.ask(ListJobs()).inventory_due_ms - meta.now_ms)


def snapshots(meta):
    return len(meta.ask(GetSnapshots("b")).snapshots)


def test_a_report_is_due_at_once_and_then_once_for_all_midnights_that_have_passed(meta):
    for _ in range(2):
        assert wait_ms(meta) == 0
        meta.do(FinishInventoryReport("b", "i", meta.do(START).revision, "manifest"))
        meta.do(SetInventory("b", "i", DAILY))
        assert (wait_ms(meta), meta.do(START).code) == (DAY_MS // 2, "ReportChanged")
        meta.now_ms += 3 * DAY_MS


def test_a_step_counts_once_and_only_for_its_own_report(meta):
    step = AdvanceInventoryReport("b", "i", meta.do(START).revision, ("", None), ("k", None), FILE)
    meta.do(step)
    assert meta.do(step).code == "ReportChanged"
    assert meta.ask(GetReportFiles("b", "i", step.revision)).files == (FILE,)
    meta.do(SetInventory("b", "i", InventoryDefinition(b"other", DAILY.starter, 1)))
    meta.do(START)
    assert (meta.do(step).code, snapshots(meta)) == ("ReportChanged", 1)


@pytest.mark.parametrize(("file", "next_ms"), [(None, RETRY_REPORT_MS), (FILE, DAY_MS // 2 - RETRY_REPORT_MS)])
def test_a_report_that_keeps_failing_frees_its_snapshot(meta, file, next_ms):
    failure = FailInventoryReport("b", "i", meta.do(START).revision, "NoSpace", is_final=False)
    meta.do(AdvanceInventoryReport("b", "i", failure.revision, ("", None), ("k", None), file))
    meta.do(failure)
    assert (snapshots(meta), wait_ms(meta)) == (1, RETRY_STEP_MS)
    meta.now_ms += RETRY_REPORT_MS
    meta.do(failure)
    assert (snapshots(meta), wait_ms(meta)) == (0, next_ms)


def test_the_inventories_of_all_buckets_are_listed_in_pages(meta):
    meta.do(CreateBucket("c", "ann", Replicated(1)))
    names = [f"{number:03}" for number in range(INVENTORIES_MAX)]
    for name in names:
        meta.do(SetInventory("c", name, DAILY))
    first = meta.ask(ListInventories())
    second = meta.ask(ListInventories(first.cursor))
    assert ([one.name for _, one in first.inventories + second.inventories], second.cursor) == (["i", *names], None)
