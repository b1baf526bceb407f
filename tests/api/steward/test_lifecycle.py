"""The steward's lifecycle worker over the real state machine, in time that the test advances. The simulator
(`chaos.sim.lifecycle`) races it against writers."""

from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from api.core.operations.lifecycle import scan
from api.core.operations.lifecycle.rules import _CompiledRule
from api.core.operations.lifecycle.scan import STEP_ROWS
from api.operator.status.lifecycle import describe_lifecycle, summarize_lifecycle_scans
from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import run_workers
from api.steward.garbage_round import GarbageRoundCounts
from api.steward.lifecycle import Expiration
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.lifecycle import SCAN_RANGES_MAX, ApplyExpiries, SetLifecycle
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.uploads import CreateUpload
from metaraft.protocol.locks import BucketLock, DefaultRetention
from metaraft.protocol.model import DeleteMarker
from metaraft.protocol.queries.lifecycle import GetLifecycle, ListLifecycleScans, SampleKeys
from metaraft.protocol.queries.objects import GetObject, ListVersions
from metaraft.protocol.queries.uploads import ListUploads
from metaraft.rows.schema import Kind, bucket_key
from tests.api.steward.lifecycle_site import DAY_MS, ExpiringBucket, days, encoded
from tests.api.steward.local_steward import steward
from tests.metaraft.metadata import COPIES, put


async def test_an_object_goes_at_the_midnight_after_its_age_if_it_meets_all_conditions():
    site = ExpiringBucket()
    for key, data, tags in (("a/1", b"12", {"t": "1"}), ("a/2", b"1", {"t": "1"}), ("a/3", b"123", {"t": "1"})):
        site.do(replace(put(key, data), tags=tags))
    site.do(replace(put("a/4", b"12"), tags={"t": "2"}))
    site.do(replace(put("b", b"12"), tags={"t": "1"}))
    sizes = {"ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 3}
    disabled = days(1) | {"Status": "Disabled"}
    site.rules(days(2, And={"Prefix": "a/", "Tags": [{"Key": "t", "Value": "1"}], **sizes}), disabled)
    assert len(await site.work(3 - 1 / DAY_MS)) == 5
    assert await site.work(3) == ["a/2:1", "a/3:3", "a/4:2", "b:2"]


async def test_a_version_is_compared_only_with_the_rules_for_its_tags(monkeypatch):
    site, compared, matches = ExpiringBucket(), [], _CompiledRule.matches
    monkeypatch.setattr(_CompiledRule, "matches", lambda rule, *facts: compared.append(rule) or matches(rule, *facts))
    for key in ("1", "2", "900"):
        site.do(replace(put(key, b"x"), tags={"other": "1", "days": key}))
    site.rules(*(days(count, Tag={"Key": "days", "Value": str(count)}) for count in range(1, 1001)))
    assert await site.work(2) == ["2:1", "900:1"]
    assert len(compared) == 3


async def test_a_rule_may_keep_over_a_hundred_noncurrent_versions():
    site = ExpiringBucket("enabled")
    for _ in range(105):
        site.do(put("k"))
    site.rules({"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 101}})
    assert len(await site.work(3)) == 102


async def test_a_date_in_the_past_applies_at_once_and_keeps_applying():
    site = ExpiringBucket()
    site.fill(2)
    site.rules({"Expiration": {"Date": "2020-01-01"}})
    assert await site.work() == []
    site.fill(1)
    assert len(await site.work()) == 1
    assert await site.work(1) == []


@pytest.mark.parametrize("versioning", ["enabled", "suspended"])
async def test_a_versioned_object_gets_a_marker_which_goes_last(versioning):
    site = ExpiringBucket(versioning)
    site.do(put("k"))
    site.rules(days(1) | {"NoncurrentVersionExpiration": {"NoncurrentDays": 3}})
    assert await site.work(2) == ["k:marker", "k:4"][: 2 if versioning == "enabled" else 1]
    assert await site.work(5.9) == (["k:marker", "k:4"] if versioning == "enabled" else [])
    assert await site.work(6) == []


async def test_old_versions_go_when_both_their_age_and_their_number_are_exceeded():
    site = ExpiringBucket("enabled")
    for day, size in ((0.5, 1), (0.6, 2), (5, 3), (6, 4), (7, 5)):
        site.at(day)
        site.do(put("k", bytes(size)))
    site.rules({"NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2}})
    assert await site.work(8.9) == ["k:5", "k:4", "k:3", "k:2"], "the age counts from the successor"
    assert await site.work(9) == await site.work(99) == ["k:5", "k:4", "k:3"]


async def test_a_key_with_more_versions_than_a_page_goes_whole_in_one_scan():
    site = ExpiringBucket("enabled")
    for _ in range(STEP_ROWS + 10):
        site.do(put("k"))
    site.do(DeleteObject("b", "k"))
    assert isinstance(site.meta.state.ask(GetObject("b", "k")).version.body, DeleteMarker)
    markers = {"Expiration": {"ExpiredObjectDeleteMarker": True}}
    site.rules(markers | {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    assert await site.work(2) == []


async def test_a_bucket_with_nothing_due_costs_one_scan_of_its_prefixes_a_day_across_restarts(monkeypatch):
    monkeypatch.setattr(scan, "STEP_QUERIES_MAX", 1)
    monkeypatch.setattr(scan, "SKIPPED_PER_ROW", 1)
    site, count = ExpiringBucket(), 2 * STEP_ROWS + 100
    site.fill(count, "in/")
    site.fill(50, "out/")
    site.rules(days(30, Prefix="in/"), days(40, Prefix="in/0"))
    read = site.count_rows()

    before = 0

    async def note(_call):
        nonlocal before
        before = len(read)

    async def die(call):
        if isinstance(call, SampleKeys):  # only rows in memory are read for a sample; a database has branch pages
            del read[before:]
        if isinstance(call, ApplyExpiries):
            raise Unavailable("Killed", "the steward has ended")

    site.meta.before, site.meta.after = note, die
    for day in range(3):
        read.clear()
        site.meta.commits.clear()
        for minute in range(2 * SCAN_RANGES_MAX):
            site.at(day + 0.5 + minute / 1440)
            with suppress(Unavailable):
                await site.run_due_scans()
        steps = len(site.meta.commits)
        assert 3 <= steps <= SCAN_RANGES_MAX + 1
        assert len(set(read)) == count
        assert len(read) <= count + 2 * steps, "each page also reads two rows after it"


@pytest.mark.exhaustive
async def test_new_rules_take_effect_while_other_buckets_are_being_scanned(autojump_clock):
    site = ExpiringBucket()
    site.fill(4 * STEP_ROWS)
    site.rules(days(30))
    for number in range(50):
        site.do(CreateBucket(f"daily-{number}", "owner", COPIES))
        site.rules(days(30), bucket=f"daily-{number}")
    await site.work()
    new = site.do(CreateBucket("new", "owner", COPIES)).bucket
    site.do(put("k", bucket="new", bucket_id=new.bucket_id))
    site.at(2)

    async def slowly(call):
        if isinstance(call, ApplyExpiries | ListVersions):
            await trio.sleep(1)

    site.meta.before = slowly
    worker = Expiration(site.meta, Timings()).worker(0)
    await worker.step()
    site.rules(days(1), bucket="new")
    with trio.fail_after(60):
        while site.left("new"):  # noqa: ASYNC110 - the loop of a worker
            await trio.sleep(max(0, await worker.step()))
    assert len(site.meta.state.ask(ListLifecycleScans(DAY_MS)).due) > 40
    with trio.fail_after(3600):
        while site.meta.state.ask(ListLifecycleScans(DAY_MS)).due:
            await worker.step()


async def test_unreadable_rules_stop_only_their_bucket_and_show_as_a_stuck_backlog():
    site = ExpiringBucket()
    site.do(CreateBucket("broken", "owner", COPIES))
    site.do(SetLifecycle("broken", b"\xc1"))
    site.fill(1)
    site.rules(days(1))
    assert await site.work(2) == []
    site.at(2.5)
    facts = summarize_lifecycle_scans(site.meta.state.ask(ListLifecycleScans(DAY_MS)), DAY_MS)
    assert (facts.buckets, facts.backlog, facts.backlog_s, facts.stalled_s, facts.expired) == (2, 1, 172_800, 43_200, 1)
    assert "no scan has advanced for 720 minutes" in describe_lifecycle(facts, 86_400)


async def test_the_worker_fails_until_unreadable_rules_are_replaced(autojump_clock):
    site, workers = ExpiringBucket(), WorkerStates()
    site.do(SetLifecycle("b", b"\xc1"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_workers, [Expiration(site.meta, Timings()).worker(0)], Timings(), workers)
        await trio.sleep(60)
        (state,) = workers.states
        assert (state.condition, state.succeeded_at) == ("failing", None)
        assert state.error.startswith("UnreadableSetting: bucket b")
        site.rules(days(1))
        await trio.sleep(60)
        assert state.condition == "ok"
        nursery.cancel_scope.cancel()


async def test_rules_go_with_their_bucket_and_equal_rules_let_a_scan_continue():
    site = ExpiringBucket()
    site.rules(days(1))
    first = site.meta.state.ask(GetLifecycle("b"))
    site.rules(days(1))
    assert site.meta.state.ask(GetLifecycle("b")) == first
    site.do(DeleteBucket("b"))
    assert not {key[0] for key, _ in site.meta.state.facts()} & {Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN}


async def test_check_finds_a_missing_row_of_rules():
    site = ExpiringBucket()
    site.rules(days(1))
    rows = site.meta.state.rows
    assert find_wrong_counters(rows).lifecycle == []
    rows.delete(bucket_key(1, 1, Kind.LIFECYCLE_SCAN))
    assert find_wrong_counters(rows).lifecycle == [
        "the lifecycle metadata row LIFECYCLE_SCAN of the bucket with id 1 is missing"
    ]


async def test_a_locked_version_goes_after_its_retention_in_real_days_however_short_the_day_of_rules_is():
    site = ExpiringBucket("enabled")
    site.do(SetBucketLock("b", BucketLock(DefaultRetention("GOVERNANCE", days=2))))
    site.do(put("k"))
    site.rules(days(1) | {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    for day, left, skipped in ((1, 2, 0), (2.49, 2, 1), (2.51, 0, 0)):
        site.at(day)
        await Expiration(site.meta, Timings(lifecycle_day_s=10)).run_due_scans(0)
        assert (len(site.left()), site.meta.state.ask(GetLifecycle("b")).scan.skipped) == (left, skipped)


async def test_the_age_of_abandoned_uploads_yields_to_a_rule(tmp_path):
    async with steward(tmp_path) as (o, stew):
        state = o.meta.state
        for key in ("long/a", "short/a", "other"):
            state.do(CreateUpload("bucket", key, bytes(8), ""))
        ages = {"long/": 30, "short/": 1}
        rules = [{"Prefix": key, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": ages[key]}} for key in ages]
        state.do(SetLifecycle("bucket", encoded(*rules)))
        for later, left in ((2, ["long/a", "other"]), (20, ["long/a"]), (10, [])):
            state.now_ms += later * DAY_MS
            await stew.collector.run_round(stew.epoch, GarbageRoundCounts())
            await Expiration(o.meta, Timings()).run_due_scans(stew.epoch)
            assert [upload.key for upload in state.ask(ListUploads("bucket")).uploads] == left
