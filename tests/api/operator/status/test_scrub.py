"""The status shows backlog, rate and time left of the scrub, and gives advice when the scrub is late."""

from chunkd.protocol.messages import VerifierStatus
from chunkd.verifier import Verifier
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import watched
from tests.steady import skip_idle_time

DAY_S = 86_400


async def test_the_time_left_follows_the_rate_of_a_late_scrub(monkeypatch):
    skip_idle_time()
    async with watched(2) as w:
        assert "behind" not in await w.shows("ok", 0, "scrub      6 replicas left, one in 2 days, about 14 days")
        late = VerifierStatus(scrub_per_s=1 / (15 * DAY_S), scrub_late_s=3 * DAY_S)
        monkeypatch.setattr(Verifier, "status", lambda _: late)
        advice = "the scrub of chunk-1, chunk-2, chunk-3 is up to 3 days behind its period of 14 days"
        await w.shows("ok", 0, advice, "6 replicas left, one in 5 days, about 30 days")
        found = await scrape(w.cluster)
    assert value(found, "trilith_backlog_items", work="scrub") == 6
    assert value(found, "trilith_disk_scrub_late_seconds", disk="chunk-1") == 3 * DAY_S
