"""Restores, clones and renames in the state machine."""

from random import Random

import pytest

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.bucket_snapshots import Point, Schedule
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.bucket_snapshots import (
    AddSnapshot,
    EraseKey,
    MaintainSnapshots,
    RemoveSnapshot,
    SetHistory,
    SetSchedules,
)
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketEncryption, SetVersioning
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.jobs import STEPS_MAX, AdvanceJob, RenamePrefix, SetJobState, StartJob
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetAcl, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.iam.model import ALL_USERS, Grant
from metaraft.protocol.jobs import FINISHED_JOBS_MAX, RUNNING_PER_BUCKET_MAX, Counts, JobScope, JobStarter, Skip
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.queries.feeds import OLDEST_CURSOR, ReadChanges
from metaraft.protocol.queries.jobs import ListJobPairs, ListJobs
from metaraft.protocol.queries.objects import GetObject, ListObjects
from metaraft.protocol.queries.quotas import GetQuotas
from metaraft.protocol.quotas import QUOTA_TWINS_MAX
from metaraft.rows import jobs as job_rows
from metaraft.rows.quotas import find_quota_errors
from metaraft.rows.schema import Kind, kind_prefix, prefix_range_end
from tests.metaraft.metadata import COPIES, Metadata, acks, put, put_chunks, with_bucket
from tests.metaraft.state.staged_uploads import staged

DISKS = acks(1, 2, 3)
ANN = JobStarter("ann", "id of ann", b"actor")
GOOD = Point(label="good")


@pytest.fixture
def meta():
    return with_bucket(disks=3)


@pytest.fixture
def short_pages(monkeypatch):
    monkeypatch.setattr(job_rows, "STEPS_MAX", 2)
    monkeypatch.setattr(job_rows, "PAGE_KEYS_MAX", 3)


def restoring(point=GOOD, prefix=""):
    return StartJob(JobScope("restore", "b", point, prefix, "b", prefix), ANN)


def cloning(point=None, name="c"):
    return StartJob(JobScope("clone", "b", point, "", name, ""), ANN, CreateBucket(name, "ann", COPIES))


def renaming(prefix="a/", to_prefix="z/", to_bucket="b"):
    return StartJob(JobScope("rename", "b", None, prefix, to_bucket, to_prefix), ANN)


def next_batch(meta, job):
    found = meta.ask(ListJobPairs(job.scope, job.base, job.cursor))
    steps = tuple(pair.step for pair in found.pairs)
    return AdvanceJob(job.job_id, job.is_checking, job.cursor, found.until, steps, "ann", unchanged=found.unchanged)


def finish(meta, job):
    while job.state == "running":
        job = meta.do(next_batch(meta, job)).job
        meta.restart()
    return meta.ask(ListJobs("b", job.job_id)).jobs[0]


def run(meta, start):
    return finish(meta, meta.do(start).job)


def objects(meta, bucket="b"):
    versions = {one.key: meta.ask(GetObject(bucket, one.key)).version for one in meta.ask(ListObjects(bucket)).objects}
    return {key: (version.etag, version.tags) for key, version in versions.items()}


def labels(meta):
    return [one.snapshot.label for one in meta.ask(GetSnapshots("b")).snapshots]


def change(meta, draw):
    key = draw.choice("az") + "/" + draw.choice("12345")
    match draw.randrange(6):
        case 0:
            meta.do(put(key, draw.randbytes(1)))
        case 1:
            meta.do(put_chunks(key, draw.sample("uvwxyz", 2), DISKS))
        case 2:
            meta.do(staged(meta, key))
        case 3:
            meta.do(SetTags("b", key, {"n": draw.choice("12")}))
        case _:
            meta.do(DeleteObject("b", key))


@pytest.mark.slow
@pytest.mark.sample(every=7)
@pytest.mark.parametrize("versioning", ["off", "enabled", "suspended"])
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.usefixtures("short_pages")
def test_a_restore_gives_the_point_and_its_snapshot_undoes_it(meta, versioning, seed):
    draw = Random(seed)
    for number in range(50):
        if number == 10 and versioning != "off":
            meta.do(SetVersioning("b", "enabled"))
        if number == 20 and versioning != "off":
            meta.do(SetVersioning("b", versioning))
        if number == 25:
            meta.do(AddSnapshot("b", "good"))
            good = objects(meta)
        change(meta, draw)
    bad = objects(meta)
    job = run(meta, restoring())
    assert objects(meta) == good
    assert (job.counts.created, job.counts.deleted) == (len(good.keys() - bad), len(bad.keys() - good))
    assert job.counts.unchanged == sum(bad.get(key) == good[key] for key in good)
    assert run(meta, restoring()).counts == Counts(unchanged=len(good))
    run(meta, restoring(Point(label=job.snapshot)))
    assert objects(meta) == bad
    run(meta, cloning(GOOD))
    assert objects(meta, "c") == good
    run(meta, renaming("a/", "y/"))
    assert objects(meta) == {key.replace("a/", "y/"): value for key, value in bad.items()}
    for label in labels(meta):
        meta.do(RemoveSnapshot("b", label))
    while meta.do(MaintainSnapshots("b")).more:
        pass
    assert find_wrong_counters(meta.rows) == WrongCounters()


def test_a_restore_leaves_equal_keys_other_prefixes_and_later_writes(meta):
    for key in ("a/equal", "a/written", "a/tagged", "a/deleted", "a/back", "other"):
        meta.do(put(key, b"good"))
    meta.do(AddSnapshot("b", "good"))
    for key in ("a/written", "a/tagged", "a/deleted", "a/back", "other"):
        meta.do(put(key, b"bad"))
    equal = meta.ask(GetObject("b", "a/equal")).version
    job = meta.do(restoring(prefix="a/")).job
    meta.do(put("a/written", b"later"))
    meta.do(put("a/new", b"later"))
    meta.do(SetTags("b", "a/tagged", {"a": "b"}))
    meta.do(DeleteObject("b", "a/deleted"))
    later = objects(meta)
    job = finish(meta, job)
    assert objects(meta) == later | {"a/back": (equal.etag, {})}
    assert meta.ask(GetObject("b", "a/equal")).version == equal
    assert (job.state, job.reasons) == ("done", {"ChangedMeanwhile": 3})
    assert [skip.key for skip in job.skipped] == ["a/deleted", "a/tagged", "a/written"]


def test_steps_obey_locks_and_quotas_and_reach_the_feed():
    meta = with_bucket(Metadata(3), disks=3)
    meta.do(SetVersioning("b", "enabled"))
    meta.do(SetBucketLock("b", BucketLock()))
    for key, data in (("large", bytes(100)), ("small", b"1")):
        meta.do(put(key, data))
    meta.do(AddSnapshot("b", "good"))
    meta.do(DeleteObject("b", "large"))
    meta.do(DeleteObject("b", "small"))
    held = meta.do(put("held")).revision
    meta.do(SetLegalHold("b", "held", True))
    meta.do(SetQuota("bucket", "b", 150, None))
    meta.do(SwitchFeed("b", True))
    job = run(meta, restoring())
    assert (job.counts, job.reasons) == (Counts(created=1, deleted=1, skipped=1, bytes=1), {"QuotaExceeded": 1})
    assert meta.ask(GetObject("b", "held", which=VersionSelector(held))).version.lock.hold
    changes = meta.ask(ReadChanges(1, OLDEST_CURSOR)).changes
    assert [(one.kind, one.key) for one in changes] == [("marker", "held"), ("copy", "small")]


@pytest.mark.usefixtures("short_pages")
def test_a_batch_is_taken_once_and_only_in_its_range(meta):
    for key in "abc":
        meta.do(put(key))
    job = meta.do(cloning()).job
    batch = next_batch(meta, job)
    assert meta.code(AdvanceJob(job.job_id, False, "", "a", batch.steps)) == "BadCommand"
    assert meta.code(AdvanceJob(job.job_id, False, "", None, batch.steps[::-1])) == "BadCommand"
    assert meta.code(AdvanceJob(job.job_id, False, "", None, (), epoch=9)) == "StaleSteward"
    job = meta.do(batch).job
    assert meta.code(batch) == "JobChanged"
    rest = next_batch(meta, job)
    assert meta.do(SetJobState(job.job_id, "cancelled")).job.state == "cancelled"
    assert meta.code(rest) == "JobChanged"
    assert meta.do(SetJobState(job.job_id, "failed")).job.state == "cancelled"
    assert meta.code(SetJobState(999, "cancelled")) == "NoSuchJob"
    assert ([*objects(meta, "c")], labels(meta)) == (["a", "b"], [])


def test_the_snapshots_of_a_job_stay_until_it_ends(meta):
    meta.do(put("a"))
    meta.do(SetSchedules("b", (Schedule(1000, 1),)))
    meta.do(MaintainSnapshots("b"))
    (first,) = labels(meta)
    meta.do(DeleteObject("b", "a"))
    job = meta.do(restoring(Point(label=first))).job
    assert {meta.code(RemoveSnapshot("b", label)) for label in (first, job.snapshot)} == {"JobConflict"}
    for _ in range(3):
        meta.now_ms += 1000
        meta.do(MaintainSnapshots("b"))
    assert finish(meta, job).counts.created == 1
    meta.now_ms += 1000
    meta.do(MaintainSnapshots("b"))
    meta.do(RemoveSnapshot("b", job.snapshot))
    assert len(labels(meta)) == 1
    assert first not in labels(meta)


def test_the_window_does_not_move_past_the_time_of_a_job(meta):
    meta.do(SetHistory("b", 1000))
    meta.do(put_chunks("a", "x", DISKS))
    point = Point(time_ms=meta.now_ms)
    meta.now_ms += 10
    meta.do(DeleteObject("b", "a"))
    job = meta.do(cloning(point)).job
    assert (meta.code(SetHistory("b", 0)), meta.code(DeleteBucket("c"))) == ("JobConflict", "BucketNotEmpty")
    meta.do(SetHistory("b", 1))
    meta.now_ms += 60_000
    meta.do(MaintainSnapshots("b"))
    assert finish(meta, job).counts.created == 1
    while meta.do(MaintainSnapshots("b")).more:
        pass
    assert meta.ask(GetSnapshots("b")).past.kept.objects == 0
    assert meta.code(cloning(point, "late")) == "OutsideHistory"


def test_an_erased_key_is_not_restored(meta):
    meta.do(put("a"))
    meta.do(AddSnapshot("b", "good"))
    meta.do(DeleteObject("b", "a"))
    job = meta.do(restoring()).job
    batch = next_batch(meta, job)
    meta.do(EraseKey("b", "a"))
    assert meta.do(batch).job.reasons == {"NoSuchKey": 1}
    assert objects(meta) == {}


def test_only_the_own_bucket_gets_the_owner_and_the_acl(meta):
    public = (Grant(ALL_USERS, "READ"),)
    meta.do(put("a", owner="bob"))
    meta.do(SetAcl("b", "a", public))
    meta.do(AddSnapshot("b", "good"))
    meta.do(DeleteObject("b", "a"))
    run(meta, restoring())
    run(meta, cloning())
    versions = [meta.ask(GetObject(bucket, "a")).version for bucket in "bc"]
    assert [(one.owner, one.acl) for one in versions] == [("bob", public), ("ann", None)]


def test_other_writes_to_both_prefixes_are_refused_until_a_rename_ends(meta):
    for key in ("a/1", "m"):
        meta.do(put(key))
    completion = staged(meta, "z/2")
    job = meta.do(renaming()).job
    writes = [
        put("a/2"),
        CopyObject("b", "m", "b", "z/1"),
        SetTags("b", "a/1", {}),
        SetAcl("b", "a/1", None),
        DeleteObject("b", "a/1"),
        RenameObject("b", "a/1", "n"),
        RenameObject("b", "m", "z/3"),
        completion,
    ]
    assert {meta.code(write) for write in writes} == {"PrefixBusy"}
    assert meta.code(at_once(meta, renaming("m", "z/m").scope)) == "PrefixBusy"
    meta.do(AddSnapshot("b", "good"))
    assert {meta.code(start) for start in (renaming("z/1", "y"), restoring())} == {"JobConflict"}
    assert meta.do(put("an other")).etag
    assert finish(meta, job).checked == 1
    assert meta.do(completion).etag
    assert [*objects(meta)] == ["an other", "m", "z/1", "z/2"]


def test_a_rename_fails_before_its_first_step_if_a_key_cannot_move(meta):
    meta.do(put("a/1"))
    job = meta.do(renaming()).job
    job = meta.do(AdvanceJob(job.job_id, True, "", "a/2", (), skipped=(Skip("a/2", "AccessDenied", "no"),))).job
    assert (job.state, job.reasons, [*objects(meta)]) == ("failed", {"AccessDenied": 1}, ["a/1"])
    assert meta.do(put("a/3")).etag


def at_once(meta, scope):
    return RenamePrefix(scope, ANN, tuple(pair.step for pair in meta.ask(ListJobPairs(scope)).pairs))


def test_a_small_rename_moves_all_keys_or_none(meta):
    meta.do(CreateBucket("c", "owner", COPIES))
    for key in ("a/1", "a/2"):
        meta.do(put_chunks(key, "xy", DISKS))
    scope = renaming(to_bucket="c").scope
    outdated = at_once(meta, scope)
    meta.do(put("a/3"))
    assert meta.code(outdated) == "SourceChanged"
    meta.do(SetQuota("bucket", "c", None, 2))
    assert meta.code(at_once(meta, scope)) == "QuotaExceeded"
    meta.do(SetQuota("bucket", "c", None, 3))
    meta.do(SetBucketEncryption("c", BucketEncryption("s3")))
    assert meta.code(at_once(meta, scope)) == "NeedsCopy"
    meta.do(SetBucketEncryption("c", None))
    assert meta.do(at_once(meta, scope)).job.counts == Counts(created=3, bytes=404)
    assert (objects(meta), [*objects(meta, "c")]) == ({}, ["z/1", "z/2", "z/3"])
    assert find_wrong_counters(meta.rows) == WrongCounters()


@pytest.mark.parametrize(
    ("start", "code"),
    [
        (renaming("a/", "a/b/"), "InvalidArgument"),
        (renaming("a/", ""), "InvalidArgument"),
        (renaming("a" * 1025), "InvalidArgument"),
        (renaming("a\x00"), "InvalidArgument"),
        (renaming(to_bucket="none"), "NoSuchBucket"),
        (restoring(), "NoSuchSnapshot"),
        (restoring(None), "InvalidArgument"),
        (cloning(GOOD), "NoSuchSnapshot"),
        (cloning(name="b"), "InvalidArgument"),
        (StartJob(cloning().scope, ANN), "BadCommand"),
    ],
)
def test_a_refused_start_leaves_neither_a_bucket_nor_a_snapshot(meta, start, code):
    assert meta.code(start) == code


@pytest.mark.slow
def test_jobs_and_their_pages_are_limited(meta):
    running = [meta.do(renaming(f"a{number}/", f"z{number}/")).job for number in range(RUNNING_PER_BUCKET_MAX)]
    assert meta.code(renaming("x", "y")) == "TooManyJobs"
    meta.do(SetJobState(running[0].job_id, "cancelled"))
    for _ in range(FINISHED_JOBS_MAX + 1):
        meta.do(SetJobState(meta.do(renaming("x", "y")).job.job_id, "cancelled"))
    assert (
        len(meta.ask(ListJobs("b")).jobs) == FINISHED_JOBS_MAX + len(meta.ask(ListJobs()).jobs) == FINISHED_JOBS_MAX + 7
    )
    assert {job.starter.actor for job in meta.ask(ListJobs("b")).jobs if job.state != "running"} == {b""}
    for number in range(STEPS_MAX + 1):
        meta.do(put(f"x{number}"))
    assert len(meta.ask(ListJobPairs(renaming("x", "y").scope)).pairs) == STEPS_MAX
    for number in range(4):
        meta.do(put_chunks(f"w{number}", range(600), DISKS))
    assert len(meta.ask(ListJobPairs(cloning().scope)).pairs) == 2


def test_a_restore_undoes_a_change_of_the_acl_alone(meta):
    meta.do(put("a"))
    meta.do(AddSnapshot("b", "good"))
    meta.do(SetAcl("b", "a", (Grant(ALL_USERS, "READ"),)))
    assert run(meta, restoring()).counts.replaced == 1
    assert meta.ask(GetObject("b", "a")).version.acl is None
    assert run(meta, restoring()).counts == Counts(unchanged=1)


def used(meta):
    found = meta.ask(GetQuotas("b"))
    assert ([*find_quota_errors(meta.rows, 1)], found.upload_bytes) == ([], (0,))
    return found.quotas[0].used.bytes


@pytest.mark.parametrize("deletes_first", [False, True])
def test_a_restored_object_and_its_source_count_once_until_both_are_gone(meta, deletes_first):
    for command in (SetQuota("bucket", "b", 100, 1), put("k", bytes(60)), AddSnapshot("b", "good")):
        meta.do(command)
    meta.do(DeleteObject("b", "k"))
    job = run(meta, restoring())
    assert (job.counts.created, used(meta)) == (1, 60)
    assert meta.code(put("k", bytes(60))) == "QuotaExceeded"  # the snapshot still has the previous content
    steps = [[DeleteObject("b", "k")], [RemoveSnapshot("b", "good"), *[MaintainSnapshots("b")] * 3]]
    for commands, left in zip(steps if deletes_first else steps[::-1], (60, 0), strict=True):
        for command in commands:
            meta.do(command)
        assert used(meta) == left
    assert meta.rows.first(kind_prefix(Kind.TWIN), prefix_range_end(kind_prefix(Kind.TWIN))) is None


def test_repeated_restores_do_not_escape_a_quota_for_ever(meta):
    for command in (SetVersioning("b", "enabled"), SetQuota("bucket", "b", 100, None), put("k", bytes(60))):
        meta.do(command)
    meta.do(AddSnapshot("b", "good"))
    for number in range(QUOTA_TWINS_MAX + 1):
        meta.do(DeleteObject("b", "k"))
        assert (run(meta, restoring()).counts.created, used(meta)) == (number < QUOTA_TWINS_MAX, 60)
