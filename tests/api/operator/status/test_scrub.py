"""The status shows backlog, rate and time left of the scrub, and gives advice when the scrub is late."""

import trio
from msgspec.structs import replace

from api.operator.status import members
from chunkd.protocol.messages import VerifierStatus
from chunkd.verifier import Verifier
from metaraft.protocol.commands.steward import ReportRepair
from metaraft.protocol.model import RepairProgress, RepairScan
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import watched
from tests.polling import TIMEOUT_S, until
from tests.steady import skip_idle_time

DAY_S = 86_400


async def test_the_time_left_follows_the_rate_of_a_late_scrub(monkeypatch):
    skip_idle_time()
    async with watched(2) as w:
        backlog = "scrub      6 replicas left, one every 2 days, about 14 days"
        assert "behind" not in await w.shows("ok", 0, backlog, in_full=True)
        assert "scrub" not in await w.shows("ok", 0)
        late = VerifierStatus(scrub_per_s=1 / (15 * DAY_S), scrub_late_s=3 * DAY_S)
        monkeypatch.setattr(Verifier, "status", lambda _: late)
        advice = "the scrub of chunk-1, chunk-2, chunk-3 is up to 3 days behind its period of 14 days"
        await w.shows("ok", 0, advice, "6 replicas left, one every 5 days, about 30 days", in_full=True)
        found = await scrape(w.cluster)
    assert value(found, "trilith_backlog_items", work="scrub") == 6
    assert value(found, "trilith_disk_scrub_late_seconds", disk="chunk-1") == 3 * DAY_S


async def test_the_status_shows_the_real_periods_of_long_passes(monkeypatch):
    async def slow_count():
        found = await w.cluster.apps.meta.read(GetSpace(), deadline=trio.current_time() + TIMEOUT_S)
        scan = RepairScan("counting", disks=(found.space.disks[0].disk_id,))
        return RepairProgress(b"", "done", 0, 0, chunks=10**8, checked=7, scan=scan, count_ms=6 * 3_600_000)

    skip_idle_time()
    facts = members.build_member_status
    monkeypatch.setattr(members, "build_member_status", lambda *given: replace(facts(*given), walk_s=9.0 * DAY_S))
    async with watched(0) as w:
        await w.commit(ReportRepair(await slow_count()))
        _, shown = await until(lambda: w.status("--all"), lambda shown: "are scanned" in shown[1])
        assert "the metadata is verified every 9 days, not every 6 hours" in shown
        assert "all replicas are scanned every 5 days, because a scan takes 6 hours" in shown
        assert "scanning the replicas of chunk-1 after a restart or a pause: 7 so far" in shown
        found = await scrape(w.cluster)
    assert value(found, "trilith_repair_count_period_seconds") == 5 * DAY_S
