"""The status and the metrics show what packs hold."""

from chunkd.store.pack_format import record_bytes
from chunkd.store.store import Store
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import watched
from tests.polling import until
from tests.steady import skip_idle_time


async def test_deleted_bytes_are_shown_while_they_wait_for_compaction():
    skip_idle_time()
    async with watched(3) as w:
        w.files()[0].unlink()
        await until(w.facts, lambda facts: facts["chunkds"][0]["packs"]["expired_bytes"] == record_bytes(5000))
        assert (await w.status("--all"))[1].count("5.0 KiB to compact") == 1
        found = await scrape(w.cluster)
        expected = {"packs": 1, "packed_chunks": 2, "pack_bytes": 3 * 8192, "pack_expired_bytes": record_bytes(5000)}
        assert {name: value(found, f"trilith_disk_{name}", disk="chunk-1") for name in expected} == expected


async def test_an_incomplete_count_of_chunks_is_marked_and_is_no_metric(monkeypatch):
    monkeypatch.setattr(Store, "is_loading", True)
    async with watched() as w:
        assert (await w.status("--all"))[1].count("still listing its chunks") >= 3
        metrics = (await w.cluster.call("GET", "/metrics", app=w.cluster.apps.operator)).body
        assert b"trilith_disk_free_bytes{" in metrics
        assert b"trilith_disk_chunks{" not in metrics
        assert b"trilith_disk_packs{" not in metrics
