"""The record of backups, the holds of full runs, and the pause after a restore."""

from random import Random

import pytest

from cluster.feature_level import LEVEL
from metaraft.backup.restore import reset_rows_for_restore
from metaraft.check.features import find_backup_errors
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.backups import (
    BACKUP_REPORT_TIMEOUT_MS,
    DESTINATIONS_MAX,
    RETRY_MS,
    BackupProgress,
    BackupSchedule,
    ForgetBackup,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.commands.chunks import DropHolder, MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import ResumeCluster
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.chunks import FindOrphans, GetSpace, ListChunks
from metaraft.rows.schema import REVISION_MAX
from metaraft.state import chunks
from tests.metaraft.metadata import Metadata, acks, disk_id, put_chunks, with_bucket

DAY = BackupSchedule(86400)
SCHEDULED = StartBackup("/b", "host", full=True, scheduled=True)


def start(meta, destination="/b", *, full=True):
    return destination, meta.do(StartBackup(destination, "host", full)).revision


def report(meta, run, **end):
    return meta.do(ReportBackup(*run, BackupProgress(), **end))


def records(meta):
    return {one.destination: one for one in meta.ask(ListBackups()).records}


def collect(meta):
    """Collect under the newest horizon. Returns the deleted chunks, and what `trilith check` finds."""
    marked = meta.do(MarkGarbage(meta.machine.revision(), 100))
    wrong = [*find_backup_errors(meta.rows, 1)]
    for one in marked.chunks:
        for holder in one.holders:
            meta.do(DropHolder(one.scheme, one.chunk_id, holder, marked.horizon))
    return {one.chunk_id for one in marked.chunks}, wrong


def violations(seed):
    """Run backups under random writes. A run whose report is accepted must have all chunks of its saved state."""
    meta, draw, saved, spoiled, found = with_bucket(disks=3), Random(seed), {}, set(), set()
    for _ in range(400):
        match draw.choice(["put", "put", "delete", "dereference", "collect", "start", "report", "wait"]):
            case "put":
                meta.do(
                    put_chunks(draw.choice("abc"), [draw.randrange(6)], acks(1, 2, 3, seen=meta.machine.revision()))
                )
            case "delete":
                meta.do(DeleteObject("b", draw.choice("abc")))
            case "dereference":
                meta.do(ReleaseChunkReferences(100))
            case "collect":
                deleted, wrong = collect(meta)
                found |= {"check"} if wrong else set()
                spoiled |= {run for run, ids in saved.items() if ids & deleted}
            case "start" if len(saved) < 2:
                run = start(meta, draw.choice("xyz"))
                saved[run] = {one.chunk_id for one in meta.ask(ListChunks()).chunks}
            case "report" if saved:
                run, ends = draw.choice([*saved]), draw.random() < 0.2
                is_held = isinstance(report(meta, run, ended=ends), Done)
                if is_held and (run in spoiled or meta.ask(FindOrphans(disk_id(1), (*saved[run],))).chunk_ids):
                    found.add("deleted")
                if ends or not is_held:
                    del saved[run]
            case "wait":
                meta.now_ms += BACKUP_REPORT_TIMEOUT_MS // 4
    meta.now_ms += BACKUP_REPORT_TIMEOUT_MS
    collect(meta), collect(meta)
    return found | ({"leaked"} if meta.ask(ListChunks()).garbage_bytes else set())


@pytest.mark.slow
def test_no_chunk_of_a_running_backup_is_collected_and_all_are_afterwards(monkeypatch):
    assert [violations(seed) for seed in range(5)] == [set()] * 5
    monkeypatch.setattr(chunks, "oldest_full_backup_revision", lambda *_: REVISION_MAX)
    assert violations(0) == {"check", "deleted"}


def test_one_host_gets_a_scheduled_run_and_another_retries_with_backoff():
    meta = with_bucket()
    assert (meta.code(SCHEDULED), meta.code(SetBackupSchedule("/b", None))) == ("BackupNotDue", "NoSuchSchedule")
    meta.do(SetBackupSchedule("/b", DAY))
    lost = "/b", meta.do(SCHEDULED).revision
    assert meta.code(SCHEDULED) == "BackupNotDue"
    meta.now_ms += BACKUP_REPORT_TIMEOUT_MS
    assert "has not reported" in report(meta, lost).message
    for wait_ms, code in ((RETRY_MS, "NoRoom"), (2 * RETRY_MS, ""), (86_400_000, "")):
        meta.now_ms += wait_ms - 1
        assert meta.code(SCHEDULED) == "BackupNotDue"
        meta.now_ms += 1
        report(meta, ("/b", meta.do(SCHEDULED).revision), ended=True, code=code)
    meta.do(SetBackupSchedule("/b", None))
    meta.do(ForgetBackup("/b"))
    assert records(meta) == {}


def test_a_failed_run_is_forgotten_unless_its_schedule_retries_it():
    meta = with_bucket()
    meta.do(SetBackupSchedule("/b", DAY))
    report(meta, ("/b", meta.do(SCHEDULED).revision), ended=True, code="NoRoom")
    meta.do(ForgetBackup("/b"))
    assert records(meta)["/b"].failures == 1
    meta.do(SetBackupSchedule("/b", None))
    report(meta, start(meta), ended=True, code="Interrupted")
    meta.do(ForgetBackup("/b"))
    assert records(meta) == {}


def test_the_records_are_bounded_and_dated_files_displace_no_full_backup():
    meta = with_bucket()
    report(meta, start(meta), ended=True)
    for day in range(DESTINATIONS_MAX + 1):
        report(meta, start(meta, f"/day-{day}", full=False), ended=True)
    assert [*records(meta)] == ["/b", f"/day-{DESTINATIONS_MAX}"]
    for number in range(DESTINATIONS_MAX):
        assert "/b" in records(meta)
        meta.do(SetBackupSchedule(str(number), DAY))
    assert meta.code(StartBackup("/b", "host", full=True)) == "TooManyDestinations"
    assert meta.code(StartBackup("x" * 5000, "host", full=True)) == "InvalidArgument"


@pytest.mark.parametrize("level", range(1, LEVEL + 1))
def test_a_restore_pauses_at_each_level(level):
    meta = Metadata(level)
    assert not meta.ask(GetSpace()).space.paused
    reset_rows_for_restore(meta.rows)
    meta.restart()
    assert meta.ask(GetSpace()).space.paused
    meta.do(ResumeCluster())
    assert not meta.ask(GetSpace()).space.paused


def test_a_restored_cluster_has_the_schedule_but_not_the_run_that_saved_it():
    meta = with_bucket()
    meta.do(SetBackupSchedule("/b", DAY))
    meta.do(SCHEDULED)
    reset_rows_for_restore(meta.rows)
    meta.restart()
    assert meta.code(SCHEDULED) == "BackupNotDue"
    meta.do(ResumeCluster())
    assert isinstance(meta.do(SCHEDULED), Done)
