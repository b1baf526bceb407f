"""What the status knows about replicas when it reads only a sample of the chunks."""

import pytest
import trio

from api.operator.status import risk
from api.operator.status.repair import PROGRESS_TIMEOUT_MS
from api.steward.repair.progress import RepairProgressTracker
from metaraft.protocol.commands.chunks import DropHolder
from metaraft.protocol.commands.disks import ChangeDisk, RemoveDisk
from metaraft.protocol.commands.steward import RecordUnderReplicated, ReportRepair
from metaraft.protocol.model import RepairProgress, Replicated
from metaraft.protocol.queries.chunks import ListChunks
from tests.api.operator.status.watched import disk_id, spread, watched
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes


async def test_a_stopped_disk_without_chunks_costs_no_replica() -> None:
    async with watched() as w:
        await w.cluster.stop("chunk-1")
        assert "too few" not in await w.shows("degraded", 0, "chunk-1 is down")


async def test_a_status_reads_no_chunks_while_all_is_well_and_one_page_of_each_scheme_otherwise(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(risk, "PAGE_FILES_MAX", 2)
    async with watched(5) as w:
        queries, read = [], w.cluster.apps.meta.read
        monkeypatch.setattr(w.cluster.apps.meta, "read", lambda query, **o: queries.append(query) or read(query, **o))
        await w.shows("ok", 0)
        await w.cluster.stop("chunk-1")
        await until(lambda: len(w.cluster.apps.nodes.up()) == 2)
        code, output = await w.status()
        assert (code, "at least 2 chunks have too few replicas" in output) == (8, True)
        assert [query.limit for query in queries if isinstance(query, ListChunks)] == [
            2,
            2,
        ]


async def test_a_sample_without_chunks_of_a_stopped_disk_proves_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(risk, "PAGE_FILES_MAX", 2)
    async with watched(chunkds=4) as w:
        await w.commit(ChangeDisk(disk_id(4), weight=0))
        await w.cluster.apps.read_metadata_revision()
        await w.fill(3)
        await w.cluster.stop("chunk-4")
        await w.shows("degraded", 8, "chunks may have too few replicas; the steward has not scanned them yet")


async def test_a_replica_on_its_way_is_missing_only_once_its_writer_has_reported_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    spread(monkeypatch, {4: 2})
    async with watched(chunkds=4) as w:
        await w.commit(ChangeDisk(disk_id(4), zone="z2"))
        await w.cluster.apps.read_metadata_revision()
        await w.fill(1)
        file = w.files()[0]
        await w.commit(DropHolder(Replicated(3), bytes.fromhex(file.name), disk_id(int(file.disk.name[-1]))))
        await w.shows("ok", 0)
        [node, *_] = w.cluster.apps.nodes.up()
        await node.report_under_replicated(
            [bytes.fromhex(file.name)], dropped=False, deadline=trio.current_time() + TIMEOUT_S
        )
        await w.shows("degraded", 8, "  1 chunk has too few replicas")


@pytest.mark.parametrize(("chunkds", "code"), [(3, 8), (4, 0)])
async def test_a_replica_may_be_on_its_way_while_a_disk_is_down_unless_no_disk_is_left_for_it(
    chunkds: int, code: int
) -> None:
    async with watched(chunkds=chunkds) as w:
        await w.cluster.stop("chunk-1")
        await until(lambda: len(w.cluster.apps.nodes.up()) == chunkds - 1)
        # As if the steward had taken the report.
        w.cluster.apps.writer._shared.repair_reports.add = lambda _chunk_id: None
        await w.cluster.put("/objects/k", random_bytes(5000))
        await w.cluster.wait_for_copies("k", chunkds - 1)
        await w.commit(DropHolder(Replicated(3), bytes.fromhex(w.files()[0].name), disk_id(4)))
        await w.shows("degraded", code, "chunk-1 is down")


async def test_a_bucket_with_one_copy_is_named_and_its_chunks_go_with_their_disk() -> None:
    async with watched() as w:
        await w.cluster.put("/buckets/scratch", b'{"copies": 1}')
        await w.cluster.put("/buckets/scratch/objects/k", random_bytes(5000))
        await w.shows("ok", 0, "buckets with one copy do not survive the loss of a disk: scratch\n")
        await w.cluster.stop(w.files()[0].disk.name)
        output = await w.shows("degraded", 8, "1 chunk cannot be read until a disk that has it is back")
        assert "have no replica" not in output


async def test_the_steward_counts_the_crowded_chunks_beyond_the_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(risk, "PAGE_FILES_MAX", 1)
    spread(monkeypatch, {4: 2})
    async with watched(chunkds=4, stewards=1) as w:
        await w.commit(ChangeDisk(disk_id(1), weight=0))  # all chunks go to the other three disks
        await w.cluster.apps.read_metadata_revision()
        await w.fill(3)
        await w.cluster.start("steward-1")
        await until(
            lambda: w.cluster.apps.nodes.space.read(deadline=trio.current_time() + TIMEOUT_S),
            lambda space: space.repair is not None and space.repair.step == "done",
        )
        await w.shows("degraded", 0, "at least 3 chunks have several replicas on one host")


async def test_the_status_is_not_ok_during_a_search_or_after_an_incomplete_count():
    async with watched() as w:
        await w.commit(ReportRepair(RepairProgress(b"", "restoring", 0, 1000, made_bytes=9, left=5, left_bytes=90)))
        await w.shows("degraded", 8, "the steward has not scanned them yet", "5 (90 B) left, 9 B/s, about 10 seconds")
        await w.commit(ReportRepair(RepairProgress(b"", "counting", 0, 0, unanswered=("chunk-2",))))
        await w.shows("degraded", 0, "incomplete: chunk-2 did not answer in time")


async def test_the_status_shows_a_count_while_it_runs():
    async with watched() as w:
        await w.commit(ReportRepair(RepairProgress(b"", "counting", 0, 0, checked=700, made=3)))
        await w.shows("ok", 0, "scanning replicas: 3 created, 700 chunks checked so far")
        await w.commit(ReportRepair(RepairProgress(b"", "counting", 0, 0, checked=900, chunks=900)))
        await until(w.status, lambda shown: "counting" not in shown[1])


async def test_repair_has_no_empty_backlog_while_chunks_lack_replicas_or_await_a_drain():
    async with watched(1) as w:
        for chunks, backlogs in ((5, []), (0, [0])):
            await w.commit(ReportRepair(RepairProgress(b"", "counting", 0, 0, draining={disk_id(1): chunks})))
            assert [one["left"] for one in (await w.facts())["backlogs"] if one["work"] == "repair"] == backlogs
        await w.cluster.stop("chunk-1")
        facts = await until(w.facts, lambda facts: facts["under_replicated"])
        assert "repair" not in [one["work"] for one in facts["backlogs"]]


async def test_the_backlog_is_unknown_once_a_repair_has_outrun_its_estimate():
    async with watched() as w:
        for sizes in ([10, 10, 10], [100]):
            progress = RepairProgressTracker(None, None, None, 0, None)
            progress.change(left=2, left_bytes=90)
            await progress.record_created_files(sizes)
            progress.change(step="restoring", changed_ms=1000)
            await w.commit(ReportRepair(progress.now))
            await w.shows(
                "degraded", 8, f"restoring replicas: {len(sizes)} created, remaining amount unknown, {sum(sizes)} B/s\n"
            )
            facts = await w.facts()
            assert facts["repair"]["seconds_left"] is None
            assert "repair" not in [one["work"] for one in facts["backlogs"]]


async def test_a_repair_is_advised_only_while_none_runs():
    async with watched(1) as w:
        now_ms = w.cluster.apps.meta.state_time_ms
        for step, changed_ms, checked, advised in (
            ("restoring", now_ms, 0, 0),
            ("restoring", now_ms - 2 * PROGRESS_TIMEOUT_MS, 0, 2),
            ("counting", now_ms, 7, 0),
            ("counting", now_ms, 0, 1),
        ):
            await w.commit(ReportRepair(RepairProgress(b"", step, 0, changed_ms, checked=checked, fragile=1)))
            assert sum("check --repair" in one["command"] for one in (await w.facts())["findings"]) == advised


async def test_an_additional_disk_is_advised_if_the_replicas_have_no_place():
    async with watched(1) as w:
        await w.cluster.stop("chunk-3")
        await w.commit(RemoveDisk(disk_id(3)))
        assert "--repair" not in await w.shows("degraded", 8, "too few replicas", "disk add NEW_FOLDER")


async def test_a_disk_of_weight_0_is_no_place_for_a_missing_replica():
    async with watched(1) as w:
        await w.commit(ChangeDisk(disk_id(3), weight=0))
        await w.commit(RecordUnderReplicated(revision=0, chunks=1, lost=0))
        assert "--repair" not in await w.shows("degraded", 8, "too few replicas", "disk add NEW_FOLDER")
