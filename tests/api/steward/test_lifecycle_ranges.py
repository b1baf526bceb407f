"""A large scan: the filter hides nothing that is due, costs little, and the stewards divide the rest."""

import itertools
import sys
from collections import Counter
from contextlib import nullcontext
from random import Random

import pytest
from msgspec.structs import replace

from api.core.operations.lifecycle import scan, stored
from api.core.operations.lifecycle.rules import Rules
from api.steward.lifecycle import Expiration
from cluster.errors import Corrupt, Unavailable
from cluster.limits import Timings
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.lifecycle import SCAN_RANGES_MAX, ApplyExpiries, ScanStep, slice_of_scan_range
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.commands.uploads import CreateUpload
from metaraft.protocol.queries.lifecycle import GetLifecycle, SampleKeys
from metaraft.protocol.queries.lifecycle_filter import ALWAYS_MS, FilterCondition, LifecycleFilter
from metaraft.protocol.queries.objects import ListVersions
from metaraft.protocol.queries.uploads import ListUploads
from metaraft.rows.schema import Kind, bucket_key
from tests.api.steward.lifecycle_site import DAY_MS, GLACIER, IA, Classes, ExpiringBucket, days, moves
from tests.metaraft.corruption import writing
from tests.metaraft.databases import new_store, open_store
from tests.metaraft.metadata import COPIES, START_MS, LogEntry, ask, batch, envelope, key_of, put


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(scan, "STEP_ROWS", 3)
    monkeypatch.setattr(scan, "STEP_QUERIES_MAX", 2)


def some_rule(random):
    prefix, count = random.choice(["", "a", "a1", "b", "c"]), random.randint(1, 8)
    narrower = [{"Tags": [{"Key": "t", "Value": "1"}]}, {"ObjectSizeGreaterThan": 1}, {"ObjectSizeLessThan": 3}]
    scope = random.choice([{"Prefix": prefix}, {"And": {"Prefix": prefix or "a", **random.choice(narrower)}}])
    old = {"NoncurrentDays": count, **random.choice([{}, {"NewerNoncurrentVersions": random.randint(1, 2)}])}
    any_size = {"And": {"Prefix": prefix or "b", "ObjectSizeGreaterThan": 0}}
    return random.choice(
        [
            days(count, **scope),
            {"Filter": scope, "Expiration": {"Date": random.choice(["2020-01-01", "2090-01-01"])}},
            {"Filter": {"Prefix": prefix}, "Expiration": {"ExpiredObjectDeleteMarker": True}},
            {"Filter": scope, "NoncurrentVersionExpiration": old},
            {"Filter": any_size, "NoncurrentVersionTransitions": [old | {"StorageClass": GLACIER}]},
            moves(any_size, **{IA: count}),
        ]
    )


async def findings(site, rules, cursors, read):
    due, rows = [], 0
    for cursor in cursors:
        step = scan.ScanStepResult([], 0, cursor)
        while step.cursor is not None:
            step = await scan.scan_next_step(read, "b", rules, step.cursor, site.meta.state.now_ms)
            due, rows = due + step.due, rows + step.rows
    return due, rows


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", range(4))
async def test_neither_the_filter_nor_ranges_change_what_a_scan_finds(seed):
    random, site, found = Random(seed), Classes("enabled"), 0
    for number in range(90):
        site.at(1 + number / 10)
        key = f"{random.choice('abc')}{random.randrange(12)}"
        written = replace(put(key, bytes(random.randint(1, 3))), tags={"t": random.choice("12")})
        site.do(DeleteObject("b", key) if random.random() < 0.25 else written)

    async def read(query):
        return site.meta.state.ask(query)

    async def read_all(query):
        return await read(replace(query, sieve=None))

    for count in (1, 1, 1, 1, 1, 1, 2, 3, 5, 20):
        site.rules(*(some_rule(random) for _ in range(count)))
        rules = Rules(stored.decode(await read(GetLifecycle("b"))), DAY_MS)
        expected = await findings(site, rules, [b""], read_all)
        assert await findings(site, rules, [b""], read) == expected
        first = await scan.scan_next_step(read, "b", rules, b"", site.meta.state.now_ms)
        ranges = () if first.cursor is None else await scan.split_scan_into_key_ranges(read, "b", rules, first.cursor)
        due, rows = await findings(site, rules, ranges, read)
        assert (first.due + due, first.rows + rows) == expected
        found += len(expected[0])
    assert found > 20


def shares_of(site, names):
    granted = {name: site.do(RenewShare(name, 0, 0, is_working=False)) for name in names}
    for name in names * 3:
        granted[name] = site.do(RenewShare(name, granted[name].lease_epoch, granted[name].share.epoch, False))
    return granted[names[0]].lease_epoch, [one.share for one in granted.values()]


def worker_of(site):
    return Expiration(site.meta, Timings())


async def divided(site):
    """Three shares, and a scan of 200 old objects and an upload after its first step."""
    site.fill(200)
    site.do(CreateUpload("b", "upload", bytes(8), ""))
    site.rules(days(1) | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}})
    site.at(2)
    epoch, shares = shares_of(site, "xyz")
    await worker_of(site).run_due_scans(epoch)
    assert len(site.meta.state.ask(GetLifecycle("b")).scan.ranges) == SCAN_RANGES_MAX
    return epoch, shares


@pytest.mark.usefixtures("small_steps")
async def test_stewards_divide_one_bucket_and_continue_after_each_restart():
    site = ExpiringBucket()
    _, shares = await divided(site)

    async def die(command):
        if isinstance(command, ApplyExpiries):
            raise Unavailable("Killed", "the steward has ended")

    site.meta.after = die
    for share in itertools.islice(itertools.cycle(shares), 120):
        with pytest.raises(Unavailable) if has_work(site, share) else nullcontext():
            await worker_of(site).run_due_scans(share)
    done = site.meta.state.ask(GetLifecycle("b")).scan
    assert (done.cursor, done.ranges, done.rows, done.expired, done.skipped) == (None, (), 201, 201, 0)
    assert (site.left(), site.meta.state.ask(ListUploads("b")).uploads) == ([], ())
    parts = Counter(one.epoch for one in site.meta.commits for _ in one.expiries)
    assert [40 < parts[share.epoch] < 100 for share in shares] == [True] * 3


def has_work(site, share):
    ranges = site.meta.state.ask(GetLifecycle("b")).scan.ranges
    return any(
        one is not None and share.has_slice(slice_of_scan_range(1, at, len(ranges))) for at, one in enumerate(ranges)
    )


@pytest.mark.usefixtures("small_steps")
async def test_only_the_holder_of_an_open_range_moves_its_cursor():
    site = ExpiringBucket()
    _, shares = await divided(site)
    found = site.meta.state.ask(GetLifecycle("b"))
    other, own = sorted(shares, key=lambda share: share.has_slice(slice_of_scan_range(1, 0, SCAN_RANGES_MAX)))[1:]
    end = ApplyExpiries("b", found.bucket.lifecycle, (), ScanStep(found.scan.began_ms, 0, None), own.epoch, 0)
    of_other_scan = replace(end, step=ScanStep(1, 0, None))
    for wrong in (replace(end, epoch=other.epoch), replace(end, range_number=SCAN_RANGES_MAX), of_other_scan):
        assert site.meta.state.code(wrong) == "RulesChanged"
    assert site.meta.state.code(replace(end, epoch=own.epoch + 99)) == "StaleSteward"
    site.do(end)
    assert site.meta.state.code(end) == "RulesChanged"


def filled(directory, count):
    store, random = new_store(directory), Random(1)
    keys = sorted(f"{random.choice(['a', 'long/prefix/'])}{random.randbytes(20).hex()}" for _ in range(count))
    commands = [CreateBucket("b", "o", COPIES), *(put(key, bytes(300)) for key in random.sample(keys, count))]
    envelopes = [envelope(one, key_of(number), START_MS + 5000) for number, one in enumerate(commands)]
    store.apply([LogEntry(1, batch(START_MS, envelopes))])
    return store, keys


def test_a_database_is_sampled_evenly_and_a_young_row_takes_few_calls(tmp_path):
    store, keys = filled(tmp_path / "s", 2000)
    calls = itertools.count()
    with store.reader() as rows:
        sampled = ask(rows, SampleKeys("b", keys[500], "long/")).keys
        places = [500, *map(keys.index, sampled), 2000]
        assert all(0 <= later - earlier <= 30 for earlier, later in itertools.pairwise(places))
        sys.setprofile(lambda _frame, event, _value: event == "call" and next(calls))
        try:
            page = ask(rows, ListVersions("b", sieve=LifecycleFilter((FilterCondition("current", START_MS),), 1500)))
        finally:
            sys.setprofile(None)
    store.close()
    assert (page.versions, page.skipped, page.next_after) == ((), 1500, (keys[1499], None))
    assert next(calls) < 3.2 * page.skipped


@pytest.mark.parametrize("before_ms", [0, ALWAYS_MS])
def test_the_filter_detects_a_corrupt_row(tmp_path, before_ms):
    filled(tmp_path / "s", 20)[0].close()
    with writing(tmp_path / "s") as txn:
        cursor = txn.cursor()
        assert cursor.set_range(bucket_key(1, 1, Kind.VERSION) + b"l")
        txn.put(bytes(cursor.key()), bytes(cursor.value()).replace(b"text/plain", b"text/plein"))
    store = open_store(tmp_path / "s")
    with pytest.raises(Corrupt, match="checksum"), store.reader() as rows:
        ask(rows, ListVersions("b", sieve=LifecycleFilter((FilterCondition("current", before_ms),), 100)))
    store.close()
