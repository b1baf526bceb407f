"""A read has all holders verify their replicas, whichever replica and whichever way its bytes took."""

import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from msgspec.structs import replace

from api.core.data import read_notices
from api.steward.repair.reconciler import Reconciler
from chunkd.protocol.messages import IDS_MAX
from cluster.errors import Refused
from cluster.limits import KIB, MIB, Timings
from tests.api.local_operations import running_operations
from tests.api.steward.local_steward import settled
from tests.polling import until
from tests.seeded import random_bytes


@pytest.fixture(autouse=True)
def _short_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_notices, "INTERVAL_S", 0.01)


@pytest.mark.exhaustive
async def test_all_damaged_files_of_a_disk_are_repaired_after_their_objects_were_read(tmp_path: Path) -> None:
    sizes = [5 * KIB] * 22 + [200 * KIB, 300 * KIB, MIB] * 2  # in a call, in a transfer, as a passed file
    async with running_operations(tmp_path) as o:
        o.disks.nursery.start_soon(o.disks.reader.read_notifier.run)
        contents = {f"k{number}": random_bytes(size) for number, size in enumerate(sizes)}
        for key, data in contents.items():
            await o.put(key, data)
        await settled(o)
        ids = [chunk_id for key in contents for chunk_id in (await o.find(key)).holders]
        valid = {chunk_id: o.disks.chunk_file(1, chunk_id).read_bytes() for chunk_id in ids}
        for chunk_id in ids:
            o.disks.flip(1, chunk_id, 0)
        for key, data in contents.items():
            assert await o.get(key) == data

        def statuses() -> list:
            return [state.status for state in o.disks.nodes.status() if state.status]

        await until(lambda: [status.verifier.after_read for status in statuses()] == [28] * 3)
        await until(lambda: [status.bad_count for status in statuses()] == [0, 28, 0])
        assert await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_reported() == 28
        assert {chunk_id: o.disks.chunk_file(1, chunk_id).read_bytes() for chunk_id in ids} == valid


async def test_notes_are_bounded_and_a_failing_daemon_disturbs_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_operations(tmp_path) as o:
        failing, working, _ = o.disks.clients
        sent: list[tuple[int, int]] = []

        async def refuse(*_: object, **__: object) -> None:
            raise Refused("WrongDisk", "")

        async def count(ids: list[bytes], *, spot_checks: list[bytes], **_: object) -> None:
            sent.append((len(ids), len(spot_checks)))
            await trio.lowlevel.checkpoint()

        monkeypatch.setattr(failing, "report_chunk_reads", refuse)
        monkeypatch.setattr(working, "report_chunk_reads", count)
        await o.put("k", b"")
        version = replace((await o.find("k")).version, created_ms=0)
        monkeypatch.setattr(read_notices, "BUSY_READS", 2 * IDS_MAX)
        notes = o.disks.reader.read_notifier
        o.disks.nursery.start_soon(notes.run)
        for calls in (1, 2):
            for number in range(IDS_MAX + 10):
                notes.add(version, 1, number.to_bytes(32), (failing.disk_id, working.disk_id))
            await until(lambda calls=calls: len(sent) == calls)
        assert sent == [(IDS_MAX, read_notices.SPOT_CHECKS_MAX)] * 2


async def test_a_read_of_a_recently_written_version_requests_only_a_spot_check(tmp_path, monkeypatch):
    async with running_operations(tmp_path) as o:
        reports = []

        async def record(ids: list[bytes], *, spot_checks: list[bytes], **_: object) -> None:
            reports.append((ids, spot_checks))
            await trio.lowlevel.checkpoint()

        monkeypatch.setattr(o.disks.clients[0], "report_chunk_reads", record)
        o.disks.nursery.start_soon(o.disks.reader.read_notifier.run)
        await o.put("k", random_bytes(5 * KIB))
        await settled(o)
        found = await o.find("k")
        for age_s, is_young in ((0, True), (400, True), (601, False), (-3600, False)):
            version = replace(found.version, created_ms=int((time.time() - age_s) * 1000))
            await o.content(replace(found, version=version))
            await until(lambda: reports)
            assert reports.pop() == ([] if is_young else [*found.holders], [*found.holders])


async def test_spot_checks_pause_under_sustained_load_and_resume_after_it(autojump_clock):
    node = SimpleNamespace(disk_id=b"disk", report_chunk_reads=AsyncMock())
    notifier = read_notices.VerifyAfterReadNotifier(SimpleNamespace(responding_daemons=lambda: [node]), Timings())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        for reads in (100, 101, 102, 3, 0, 103):
            for number in range(reads):
                notifier.add(SimpleNamespace(written_ms=0), 1, number.to_bytes(32), (node.disk_id,))
            await trio.sleep(1.1 * read_notices.INTERVAL_S)
        nursery.cancel_scope.cancel()
    sent = [(len(call.args[0]), len(call.kwargs["spot_checks"])) for call in node.report_chunk_reads.call_args_list]
    assert sent == [(100, 100), (101, 0), (102, 0), (3, 3), (103, 103)]
