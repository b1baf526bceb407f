"""A check of a large cluster works by slices and continues after an interruption. A failed disk is a difference."""

import errno
from collections import Counter
from itertools import count
from pathlib import Path

import msgspec
import pytest

from api.host.admin import check, check_meter
from api.operator.admin.action import SILENT_OBSERVER
from api.operator.admin.check import bookmarks
from api.operator.admin.check.bookmarks import open_saved_progress
from api.operator.admin.check.comparison import MetadataDiskComparison, Report
from api.operator.admin.check.text import describe_report
from api.operator.admin.check.verification import Verification
from api.operator.admin.schema import CheckRequest
from cluster.work_folder import FINDINGS_FILE, FolderFinding
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.queries.chunks import FindOrphans, ListChunks, ListReferences
from tests.api.operator.admin.local_admin import admin_of, chunk_of, compare, leave_on
from tests.api.steward.local_steward import rows, stop_daemon, stored
from tests.polling import until


@pytest.fixture
async def large(o, monkeypatch):
    """Six objects, whose rows and files take a page each."""
    monkeypatch.setattr("metaraft.query.chunks.CHUNKS_PER_PAGE_MAX", 1)
    monkeypatch.setattr("api.operator.admin.check.orphans.PAGE_CHUNKS", 1)
    monkeypatch.setattr(bookmarks, "SAVE_INTERVAL_S", 0.0)
    for key in "abcdef":
        await stored(o, key)
    return o


async def run_check(o, folder, *, reads=False, restart=False, queries_max=None, kinds=ListChunks | FindOrphans):
    """The report, or None if the check was interrupted after this many pages."""
    pages = count(1)

    async def interrupt(query):
        if isinstance(query, kinds) and queries_max and next(pages) > queries_max:
            raise Interrupted

    o.meta.before = interrupt
    try:
        with open_saved_progress(folder, b"options", restart=restart) as marks:
            reading = Verification(admin_of(o), None, marks) if reads else None
            if reading:
                await reading.run()
            return (await MetadataDiskComparison(admin_of(o), WrongCounters(), reading, marks).run(repair=False)).report
    except* Interrupted:
        pass
    return None


class Interrupted(Exception):
    pass


@pytest.mark.slow
async def test_a_check_that_is_interrupted_again_and_again_finds_each_difference_once(large, tmp_path):
    o = large
    first, *_, last = sorted(rows(o))
    o.disks.chunk_file(0, bytes.fromhex(first)).unlink()
    o.disks.flip(1, bytes.fromhex(last), 0)
    runs = 1
    while (report := await run_check(o, tmp_path, reads=True, queries_max=9)) is None:
        assert (runs := runs + 1) < 60
    assert runs > 8
    assert (report.chunks, report.read.replicas, report.read.corrupt, report.is_complete) == (6, 17, 1, True)
    assert [(one.chunk_id, one.missing, one.corrupt) for one in report.faults] == [
        (first, ("n1",), ()),
        (last, (), ("n2",)),
    ]
    assert any("interrupted check that started" in line for line in describe_report(report, ""))
    assert (await run_check(o, tmp_path)).continued_ms == 0


@pytest.mark.slow
async def test_the_search_for_affected_objects_continues(large, tmp_path, monkeypatch):
    monkeypatch.setattr("metaraft.query.chunks.REFERENCES_PER_PAGE_MAX", 1)
    for key in "af":
        large.disks.chunk_file(0, bytes.fromhex(await chunk_of(large, key))).unlink()
    for _ in range(9):  # each run reads fewer pages than the search has
        if report := await run_check(large, tmp_path, queries_max=4, kinds=ListReferences):
            break
    assert [one.key for one in report.objects] == ["a", "f"]


@pytest.mark.slow
async def test_a_continued_search_finds_a_reference_that_has_moved_before_its_cursor(large, tmp_path, monkeypatch):
    monkeypatch.setattr("metaraft.query.chunks.REFERENCES_PER_PAGE_MAX", 1)
    content = await large.content(await large.do.objects.find("bucket", "f", large.call()))
    replica = large.disks.chunk_file(0, bytes.fromhex(await chunk_of(large, "f")))
    replica.unlink()
    assert await run_check(large, tmp_path, queries_max=4, kinds=ListReferences) is None
    await large.put("a", content)
    await until(replica.exists)
    replica.unlink()
    large.meta.state.do(DeleteObject("bucket", "f"))
    report = await run_check(large, tmp_path)
    assert (report.faulty, [one.key for one in report.objects]) == (1, ["a"])


@pytest.mark.sample(every=4)
@pytest.mark.slow
@pytest.mark.parametrize("cause", ["restart", "age", "disks", "daemon"])
async def test_a_check_begins_again_if_its_findings_may_be_outdated(large, tmp_path, monkeypatch, cause):
    o = large
    if cause == "daemon":
        await stop_daemon(o, 0)
    assert await run_check(o, tmp_path, queries_max=60) is None
    if cause == "daemon":
        await o.disks.start(0)
        await until(lambda: len(o.disks.nodes.up()) == 3)
    elif cause == "disks":
        o.meta.state.do(ChangeDisk(o.disks.clients[2].disk_id, state="draining"))
    elif cause == "age":
        monkeypatch.setattr(bookmarks, "PAUSED_S_MAX", -1.0)
    o.meta.queries.clear()
    report = await run_check(o, tmp_path, restart=cause == "restart")
    slices = Counter(one.slice_number for one in o.meta.queries if isinstance(one, ListChunks))
    assert (report.chunks, report.is_complete, len(slices)) == (6, True, 1 + 64)


@pytest.mark.parametrize("known_to", ["daemon", "supervisor"])
async def test_a_failed_disk_that_serves_an_only_copy_is_a_difference(o, known_to):
    for key in ("only", "safe"):
        await stored(o, key)
    await leave_on(o, 0, chunk := await chunk_of(o, "only"))
    if known_to == "daemon":
        o.disks.stores[0].health.mark_failed(OSError(errno.EIO, "I/O error"), "a write")
        await until(lambda: any(node.status and node.status.state == "failed" for node in o.disks.nodes.status()))
    else:
        (run := Path(o.disks.config.unresolved_path(o.disks.config.run))).mkdir(exist_ok=True)
        finding = FolderFinding("degraded", "", nodes=("n1", "meta-1"), failure="a write: I/O error")
        (run / FINDINGS_FILE).write_bytes(msgspec.json.encode([finding]))
    report = (await compare(o)).report
    assert (report.failed, report.endangered_ids) == ({"n1": "a write: I/O error"}, [chunk])
    first, second, *_, summary = describe_report(report, "")
    assert first.startswith("bucket/only ")
    assert first.endswith("can be read only from a failed disk")
    assert second == "the disk of n1 has failed: a write: I/O error"
    assert summary.startswith("2 chunks: 1 readable only from failed disks, 1 with too few replicas, 1 failed disk;")


@pytest.mark.parametrize(
    ("report", "code"),
    [(Report(), 0), (Report(silent=["n"]), 5), (Report(silent=["n"], faulty=1), 8), (Report(failed={"n": "EIO"}), 8)],
)
def test_differences_decide_the_exit_code_also_if_a_daemon_is_silent(monkeypatch, report, code):
    monkeypatch.setattr(check, "run_with_cluster", lambda *_: ([], []))
    assert check.report_check_result(None, CheckRequest(format="json"), report, SILENT_OBSERVER) == code


def test_without_a_terminal_the_progress_is_a_line_from_time_to_time(monkeypatch):
    lines = []
    with check_meter.open_check_meter(lines.append) as progress:
        progress.start("chunks", 5000)
        progress.add(1000)
        monkeypatch.setattr(check_meter, "PROGRESS_LINE_INTERVAL_S", 0.0)
        progress.add(1000)
        progress.add(4000)
    with check_meter.open_check_meter(lines.append, in_bytes=True) as progress:
        progress.start("from meta-1", 4096)
        progress.add(2048)
    assert lines == ["chunks: 2,000 of about 5,000", "chunks: 6,000", "from meta-1: 2.0 KiB of about 4.0 KiB"]
