"""Snapshots and schedules: their cost, their limits, and what they keep from being deleted."""

import pytest
from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.bucket_snapshots import SNAPSHOTS_MAX, Point, Schedule
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.bucket_snapshots import (
    AddSnapshot,
    EraseKey,
    MaintainSnapshots,
    RemoveSnapshot,
    SetHistory,
    SetSchedules,
)
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold
from metaraft.protocol.commands.objects import DeleteObject, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Usage, VersionSelector
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots, ListSnapshotSummaries
from metaraft.protocol.queries.quotas import CheckQuota, GetQuotas
from metaraft.protocol.results import KeyErased
from metaraft.rows.schema import Kind
from metaraft.state.bucket_snapshots import trimming
from tests.metaraft.metadata import COPIES, START_MS, Metadata, envelope, put, with_bucket
from tests.metaraft.state.bucket_snapshots.reading import data_at, labels, past_rows, settle, state_at

HOUR_MS = 3_600_000


def changed_rows(meta, command):
    before = set(meta.facts())
    meta.do(command)
    return len(before ^ set(meta.facts()))


def test_a_snapshot_writes_as_many_rows_in_a_large_bucket_as_in_a_small_one():
    small, large = with_bucket(), with_bucket()
    for number in range(200):
        large.do(put(str(number)))
    assert changed_rows(large, AddSnapshot("b", "one")) == changed_rows(small, AddSnapshot("b", "one"))


def test_only_the_first_overwrite_after_a_snapshot_keeps_anything():
    meta = with_bucket()
    meta.do(put("k", b"old"))
    for number in range(10):
        meta.do(AddSnapshot("b", str(number)))
    for number in range(5):
        meta.do(SetTags("b", "k", {"n": str(number)}))
    for _ in range(5):
        meta.do(put("k", b"newer"))
    assert past_rows(meta).count(Kind.PAST) == past_rows(meta).count(Kind.PREVIOUS) == 1
    found = meta.ask(GetSnapshots("b"))
    assert (found.past.kept, {one.held for one in found.snapshots}) == (Usage(3, 1), {Usage()})


def test_a_snapshot_counts_what_its_own_log_entry_wrote_before_it():
    meta = with_bucket()
    commands = (put("x"), AddSnapshot("b", "one"), put("y"))
    _, added, _ = meta.enter([envelope(one, meta.next_key(), meta.now_ms) for one in commands])
    assert (added.snapshot.usage, data_at(meta, label="one")) == (Usage(4, 1), {"x": b"data"})


def test_the_rows_do_not_depend_on_how_many_commands_a_transaction_has():
    first, second = with_bucket(), with_bucket()
    commands = [put("x"), put("y"), AddSnapshot("b", "1"), put("x"), AddSnapshot("b", "2"), AddSnapshot("b", "3")]
    commands += [put("x"), put("y"), RemoveSnapshot("b", "3"), RemoveSnapshot("b", "1"), MaintainSnapshots("b")]
    commands += [SetQuota("bucket", "b", 100)]
    first.enter([envelope(one, first.next_key(), first.now_ms) for one in commands])
    for command in commands:
        second.do(command)
    assert first.facts() == second.facts()
    assert [one.held for one in first.ask(GetSnapshots("b")).snapshots] == [Usage(8, 2)]


def test_a_label_is_checked_and_never_replaced():
    meta = with_bucket()
    first = meta.do(AddSnapshot("b", "v1.0_a-B")).snapshot
    assert meta.code(AddSnapshot("b", first.label)) == "SnapshotExists"
    for label in ("", "-x", "12:30", "a b", "x\n", "ä", "x" * 64, "auto-1h"):
        assert meta.code(AddSnapshot("b", label)) == "InvalidLabel"
        assert meta.code(RemoveSnapshot("b", label)) == "NoSuchSnapshot"
    meta.do(RemoveSnapshot("b", first.label))
    meta.do(AddSnapshot("b", first.label))
    for revision in (first.revision, -1, 2**64):
        assert data_at(meta, revision=revision) == "NoSuchSnapshot"


def test_a_cluster_below_level_3_has_no_snapshots():
    assert with_bucket(Metadata(level=2)).code(AddSnapshot("b", "one")) == "UnknownLevel"


def test_a_schedule_takes_one_snapshot_a_period_without_catching_up_and_removes_only_its_own():
    meta = with_bucket()
    meta.do(AddSnapshot("b", "mine"))
    meta.do(SetSchedules("b", (Schedule(24 * HOUR_MS, 5), Schedule(HOUR_MS, 2))))
    for hours in (0, 0.1, 1, 1, 100):
        meta.now_ms = START_MS + int(hours * HOUR_MS)
        meta.do(MaintainSnapshots("b"))
        meta.restart()
        meta.do(SetSchedules("b", (Schedule(HOUR_MS, 2), Schedule(24 * HOUR_MS, int(hours) + 6))))
        meta.do(MaintainSnapshots("b"))
    kept = ["1d-20231114-221320", "1h-20231114-231320", "1h-20231119-021320", "1d-20231119-021320"]
    assert labels(meta) == ["mine", *(f"auto-{one}" for one in kept)]
    meta.do(SetSchedules("b", ()))
    meta.now_ms += 100 * HOUR_MS
    settle(meta)
    assert len(labels(meta)) == 5


def test_snapshots_by_command_leave_capacity_for_the_schedules():
    meta = with_bucket()
    meta.do(SetSchedules("b", (Schedule(HOUR_MS, SNAPSHOTS_MAX - 1),)))
    meta.do(AddSnapshot("b", "one"))
    assert meta.code(AddSnapshot("b", "two")) == "TooManySnapshots"
    assert meta.code(SetSchedules("b", (Schedule(HOUR_MS, SNAPSHOTS_MAX),))) == "TooManySnapshots"
    settle(meta)
    assert len(labels(meta)) == 2


@pytest.mark.parametrize(
    "schedules",
    [[(0, 1)], [(1500, 1)], [(2**62, 1)], [(1000, 0)], [(1000, 1)] * 2, [(1000 * n, 1) for n in range(1, 10)]],
)
def test_invalid_schedules_are_refused(schedules):
    assert with_bucket().code(SetSchedules("b", tuple(Schedule(*one) for one in schedules))) == "InvalidArgument"


def test_what_the_past_keeps_counts_against_a_quota_until_it_is_freed():
    meta = with_bucket()
    meta.do(put("k", b"123456"))
    meta.do(put("gone", b"12"))
    meta.do(AddSnapshot("b", "one"))
    meta.do(DeleteObject("b", "gone"))
    meta.do(SetQuota("bucket", "b", 10))
    assert meta.code(put("k", b"123")) == meta.code(RenameObject("b", "k", "other")) == "QuotaExceeded"
    assert "snapshots" in meta.ask(CheckQuota("b", "k", 3)).message
    meta.do(DeleteObject("b", "k"))
    found = meta.ask(GetQuotas("b"))
    assert (found.quotas[0].used, found.upload_bytes) == (Usage(8, 2), (0,))
    meta.do(RemoveSnapshot("b", "one"))
    settle(meta)
    assert meta.ask(GetQuotas("b")).quotas[0].used == Usage()


def test_a_bucket_is_deleted_only_when_nothing_covers_its_past(monkeypatch):
    monkeypatch.setattr(trimming, "BATCH_ROWS", 3)
    meta = with_bucket()
    for command in (SetHistory("b", HOUR_MS), *map(put, "vwxyz"), AddSnapshot("b", "one")):
        meta.do(command)
    for key in "vwxyz":
        meta.do(DeleteObject("b", key))
    for command in (RemoveSnapshot("b", "one"), SetHistory("b", 0)):
        assert meta.code(DeleteBucket("b")) == "BucketNotEmpty"
        meta.do(command)
    assert meta.code(DeleteBucket("b")) == "PastNotFreed"
    assert meta.do(MaintainSnapshots("b")).more
    assert isinstance(meta.do(DeleteBucket("b")), Done)
    assert past_rows(meta) == []
    assert find_wrong_counters(meta.rows).usage == []


def test_a_key_is_erased_only_after_its_versions_are_deleted_which_a_lock_forbids():
    meta = with_bucket()
    meta.do(SetVersioning("b", "enabled"))
    meta.do(SetBucketLock("b", BucketLock()))
    old, new, _ = (VersionSelector(meta.do(put(key)).revision) for key in ("k", "k", "k2"))
    meta.do(SetLegalHold("b", "k", hold=True, which=old))
    meta.do(AddSnapshot("b", "one"))
    meta.do(DeleteObject("b", "k", which=new))
    assert meta.code(EraseKey("b", "k")) == "KeyInUse"
    assert meta.code(DeleteObject("b", "k", which=old, bypass=True)) == "ObjectLocked"
    assert meta.do(EraseKey("b", "k", old.revision)) == KeyErased(0, more=False)
    meta.do(SetLegalHold("b", "k", hold=False, which=old))
    meta.do(DeleteObject("b", "k", which=old))
    assert state_at(meta, Point(label="one"))["k", old.revision].lock.hold
    meta.do(put("k", b"clean"))
    assert meta.do(EraseKey("b", "k")) == KeyErased(2, more=False)
    assert data_at(meta, label="one") == {"k2": b"data"}
    assert Kind.PREVIOUS not in past_rows(meta)
    assert meta.code(EraseKey("b", "")) == "InvalidKey"


def test_an_interrupted_erase_has_removed_the_oldest_versions_with_all_their_tags(monkeypatch):
    monkeypatch.setattr(trimming, "BATCH_ROWS", 2)
    meta = with_bucket()
    meta.do(SetHistory("b", HOUR_MS))
    for data in (b"1", b"2", b"3"):
        meta.now_ms += 1
        meta.do(put("k", data))
        for number in range(3):
            meta.do(SetTags("b", "k", {"secret": str(number)}))
    meta.now_ms += 1
    meta.do(DeleteObject("b", "k"))
    while not meta.do(EraseKey("b", "k")).versions:
        pass
    assert [data_at(meta, time_ms=START_MS + ms) for ms in (1, 2, 3)] == [{}, {}, {"k": b"3"}]
    while meta.do(EraseKey("b", "k")).more:
        pass
    assert set(past_rows(meta)) == {Kind.TICK, Kind.TIMELINE}


def test_the_buckets_with_a_past_are_listed_in_pages():
    meta = with_bucket()
    for name in "cde":
        meta.do(CreateBucket(name, "", COPIES))
    for command in (AddSnapshot("b", "one"), SetHistory("d", 5), SetSchedules("e", (Schedule(1000, 1),))):
        meta.do(command)
    first = meta.ask(ListSnapshotSummaries(), rows_max=16)
    second = meta.ask(ListSnapshotSummaries(first.next_after))
    listed = [(one.bucket.name, one.snapshots, one.oldest_ms, one.due) for one in first.pasts + second.pasts]
    assert listed == [("b", 1, None, False), ("d", 0, START_MS, False), ("e", 0, None, True)]
    assert (len(first.pasts), second.next_after) == (2, None)


@pytest.mark.parametrize(
    "kind", [Kind.PAST, Kind.PREVIOUS, Kind.ENDED, Kind.SNAPSHOT, Kind.LABEL, Kind.KEPT, Kind.TIMELINE]
)
def test_the_check_finds_a_missing_row(kind):
    meta = with_bucket()
    for command in (put("k"), AddSnapshot("b", "one"), SetTags("b", "k", {"a": "b"}), replace(put("k"), owner="x")):
        meta.do(command)
    meta.rows.delete(next(key for key, _ in meta.rows.items() if key[0] == kind))
    assert find_wrong_counters(meta.rows).past
