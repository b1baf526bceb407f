"""A page that may be stale never leads to a count or to a drop."""

import math

from msgspec.structs import replace

from api.steward.repair.replica_plan import DiskSet
from api.steward.repair.scanner import query_of
from metaraft.protocol.model import Scan


def test_only_the_search_for_short_chunks_may_read_stale_pages():
    search, disks = Scan("restoring", "short"), DiskSet.of((), 0, math.inf)
    scans = (search, Scan("restoring"), Scan("counting"), Scan("moving"), Scan("moving", "draining"))
    assert [scan for scan in scans if replace(query_of(scan, disks), cursor=b"later").may_lag] == [search]
