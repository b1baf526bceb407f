"""An alias answers every query as its bucket did at that point, with bounded work."""

from random import Random

import pytest
from msgspec.structs import replace

from api.core.operations.names import bucket_name_error
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX, Point, bucket_alias_for_past_state, parse_alias
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, RemoveSnapshot, SetHistory
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetTags
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Bucket, DeleteMarker, VersionSelector
from metaraft.protocol.queries.bucket_snapshots import DiffBucket
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.objects import GetObject, ListObjects, ListVersions
from metaraft.protocol.results import Failed
from tests.examples import examples
from tests.metaraft.metadata import COPIES, Metadata, ask, put, with_bucket
from tests.metaraft.query.listings import counting

KEYS = ("a", "a/1", "a/2", "a/b/1", "b", "c/1", "c/2", "é")
DAY_MS = 86_400_000


def alias(metadata, point):
    return bucket_alias_for_past_state(metadata.ask(GetBucket("b")).bucket, point)


def snapshot(metadata, label):
    return Point(revision=metadata.do(AddSnapshot("b", label)).snapshot.revision)


def change(metadata, chance):
    key, kind = chance.choice(KEYS), chance.random()
    versions = metadata.ask(ListVersions("b", key)).versions
    one = chance.choice(versions) if versions else None
    which = one and VersionSelector(None if one.null else one.revision)
    if kind < 0.45 or one is None:
        metadata.do(put(key, chance.choice((b"x", b"y", b"z"))))
    elif kind < 0.6:
        metadata.do(DeleteObject("b", key))
    elif kind < 0.85:
        metadata.do(DeleteObject("b", one.key, which=which))
    elif kind < 0.96:
        metadata.do(SetTags("b", one.key, {"n": str(chance.randrange(2))}, which))
    else:
        metadata.do(SetVersioning("b", chance.choice(("enabled", "suspended"))))


def history(seed):
    """Metadata after random changes, and some points, each with a copy of the rows of that moment."""
    chance, metadata, points = Random(seed), with_bucket(), []
    if has_window := seed % 2:
        metadata.do(SetHistory("b", DAY_MS))
    if seed % 3 == 0:
        metadata.do(SetVersioning("b", "enabled"))
    for number in range(4):
        for _ in range(30):
            metadata.now_ms += chance.randrange(2)
            change(metadata, chance)
        if number < 3:
            point = Point(time_ms=metadata.now_ms) if has_window and number else snapshot(metadata, f"s{number}")
            points.append((point, counting(metadata)))
            metadata.now_ms += 1
    return metadata, points


def all_objects(rows, query, rows_max=10_000):
    found = []
    while True:
        page = ask(rows, query, rows_max=rows_max)
        assert len(page.objects) + len(page.prefixes) <= query.limit
        found += sorted([(one.key, one) for one in page.objects] + [(one, None) for one in page.prefixes])
        if page.next_after is None:
            return found
        query = replace(query, after=page.next_after)


def all_versions(rows, query, rows_max=10_000):
    versions, prefixes = [], []
    while True:
        page = ask(rows, query, rows_max=rows_max)
        versions, prefixes = versions + list(page.versions), prefixes + list(page.prefixes)
        if page.next_after is None:
            return versions, prefixes
        query = replace(query, after_key=page.next_after[0], after_revision=page.next_after[1], after_null=False)


def all_differences(rows, query, rows_max=10_000):
    found = []
    while True:
        page = ask(rows, query, rows_max=rows_max)
        found += [(one.key, one.kind, one.old and one.old.etag, one.new and one.new.etag) for one in page.differences]
        if page.next_after is None:
            return found
        query = replace(query, after=page.next_after)


def got(rows, bucket, key, which=None):
    found = ask(rows, GetObject(bucket, key, which=which))
    return found.code if isinstance(found, Failed) else (replace(found.version, ended=0), found.current)


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("seed", range(examples(24)))
def test_an_alias_answers_as_its_bucket_did(seed):
    metadata, points = history(seed)
    for point, then in points:
        name = alias(metadata, point)
        revisions = [(one.key, one.revision) for _, rows in points for one in ask(rows, ListVersions("b")).versions]
        named = {(key, VersionSelector(revision)) for key, revision in revisions}
        for key, which in named | {(key, which) for key in KEYS for which in (None, VersionSelector())}:
            assert got(metadata.rows, name, key, which) == got(then, "b", key, which)
        for prefix, delimiter in (("", ""), ("", "/"), ("a/", "/")):
            objects, versions = ListObjects("b", prefix, delimiter), ListVersions("b", prefix, delimiter)
            for limit, rows_max in ((1000, 10_000), (2, 3), (1000, 1)):
                listed = all_objects(metadata.rows, replace(objects, bucket=name, limit=limit), rows_max)
                assert listed == all_objects(then, objects)
                query = replace(versions, with_details=True)
                listed = all_versions(metadata.rows, replace(query, bucket=name, limit=limit), rows_max)
                assert listed == all_versions(then, query)
        for key in KEYS:
            query = ListVersions("b", after_key=key, after_null=True)
            assert all_versions(metadata.rows, replace(query, bucket=name)) == all_versions(then, query)


@pytest.mark.parametrize("seed", range(examples(24)))
def test_a_diff_has_the_keys_whose_content_or_tags_differ(seed):
    def state(rows, key):
        found = got(rows, "b", key)
        if isinstance(found, str) or isinstance(found[0].body, DeleteMarker):
            return None
        return found[0].etag, found[0].tags

    metadata, points = history(seed)
    points.append((None, metadata.rows))
    for (old, before), (new, after) in zip(points, points[1:] + points[:1], strict=True):
        states = [(key, state(before, key), state(after, key)) for key in KEYS]
        expected = [
            (key, "changed" if one and other else "deleted" if one else "added", one and one[0], other and other[0])
            for key, one, other in states
            if one != other
        ]
        assert all_differences(metadata.rows, DiffBucket("b", old, new)) == expected
        in_prefix = [one for one in expected if one[0].startswith("a/")]
        assert all_differences(metadata.rows, DiffBucket("b", old, new, "a/", limit=1), 2) == in_prefix


@pytest.mark.parametrize("versioned", [False, True])
def test_the_versions_that_a_point_does_not_show_cost_no_more_than_the_limit_of_a_query(versioned):
    metadata = with_bucket()
    metadata.do(SetHistory("b", DAY_MS))
    if versioned:
        metadata.do(SetVersioning("b", "enabled"))
    for revision in [metadata.do(put("gone")).revision for _ in range(200)]:
        metadata.do(DeleteObject("b", "gone", which=VersionSelector(revision if versioned else None)))
    metadata.do(put("hot", b"then"))
    name = alias(metadata, snapshot(metadata, "s"))
    for number in range(200):
        metadata.do(put("hot"))
        metadata.do(put(f"new/{number}"))
    rows = counting(metadata)
    assert got(rows, name, "hot")[0].body.data == b"then"
    assert len(ask(rows, ListObjects(name, "hot")).objects) == len(ask(rows, ListVersions(name, "hot")).versions) == 1
    assert rows.rows_read < 20
    for query in (ListObjects(name), ListVersions(name), ListObjects(name, delimiter="/", after="hot")):
        rows.rows_read = 0
        assert ask(rows, query, rows_max=20).next_after is not None
        assert rows.rows_read < 50
    assert [key for key, _ in all_objects(rows, ListObjects(name, delimiter="/"), 20)] == ["hot"]


@pytest.mark.parametrize("has_window", [False, True])
@pytest.mark.parametrize("order", [list, reversed])
def test_a_lookup_reads_a_few_rows_however_many_versions_had_ended(has_window, order):
    metadata = with_bucket()
    metadata.do(put("k", b"null"))
    metadata.do(SetVersioning("b", "enabled"))
    metadata.do(SetHistory("b", DAY_MS * has_window))
    survivor = metadata.do(put("k", b"survivor")).revision
    revisions = [metadata.do(put("k")).revision for _ in range(100)]
    first = snapshot(metadata, "first")
    for revision in order([*revisions, metadata.do(put("k")).revision]):
        metadata.do(DeleteObject("b", "k", which=VersionSelector(revision)))
    point = snapshot(metadata, "second")
    name = alias(metadata, point)
    for change in (
        Touch(),
        put("k"),
        *(DeleteObject("b", "k", which=VersionSelector(one)) for one in (survivor, None)),
    ):
        metadata.do(change)
        rows = counting(metadata)
        assert [got(rows, name, "k", which)[0].body.data for which in (None, VersionSelector())] == [
            b"survivor",
            b"null",
        ]
        assert [one[1] for one in all_differences(rows, DiffBucket("b", first, point))] == ["changed"]
        assert rows.rows_read < 50


def test_an_alias_never_names_a_later_snapshot_or_bucket():
    metadata = with_bucket()
    names = [alias(metadata, snapshot(metadata, "s"))]
    metadata.do(RemoveSnapshot("b", "s"))
    names.append(alias(metadata, snapshot(metadata, "s")))
    metadata.do(RemoveSnapshot("b", "s"))
    metadata.do(DeleteBucket("b"))
    metadata.do(CreateBucket("b", "owner", COPIES))
    last = alias(metadata, snapshot(metadata, "s"))
    assert metadata.ask(GetBucket(last)).bucket.bucket_id == 2
    for name in (*names, f"x{last}", last.replace("-b2-", "-b02-")):
        for query in (GetBucket(name), GetObject(name, "k"), ListObjects(name), ListVersions(name)):
            assert metadata.ask(query).code == "NoSuchBucket"
        assert metadata.code(CopyObject(name, "k", "b", "k")) == "NoSuchBucket"


def test_the_alias_of_a_time_exists_from_when_it_has_passed_until_it_leaves_the_window():
    metadata = with_bucket()
    metadata.do(SetHistory("b", 60_000))
    metadata.do(put("k"))
    query, codes = GetObject(alias(metadata, Point(time_ms=metadata.now_ms)), "k"), []
    for step_ms in (0, 1, 60_000):
        metadata.now_ms += step_ms
        metadata.do(Touch())
        codes.append(getattr(metadata.ask(query), "code", ""))
    assert codes == ["NoSuchBucket", "", "NoSuchBucket"]


@pytest.mark.parametrize("name", ["abc", "a" * 63, "a.b-" * 15 + "c", "sthree", "amzn.s3.demo", "xn.-a", "1.2.3.a"])
@pytest.mark.parametrize("number", [1, 10**19 - 1])
def test_an_alias_is_a_valid_name_except_for_its_reserved_suffix(name, number):
    for point in (Point(revision=number), Point(time_ms=number)):
        found = bucket_alias_for_past_state(Bucket(name, number, 1, 0, "", COPIES), point)
        assert bucket_name_error(found) == f"it must not end with {ALIAS_SUFFIX!r}"
        assert "." not in found
        assert parse_alias(found) == (number, point)


@pytest.mark.parametrize("level", [1, 2])
def test_below_level_3_a_copy_from_an_alias_is_refused_in_the_words_of_earlier_releases(level):
    """Results are stored in rows, so other words would make members of different releases diverge."""
    metadata = with_bucket(Metadata(level))
    for point in (Point(revision=1), Point(time_ms=1)):
        name = alias(metadata, point)
        failed = metadata.do(CopyObject(name, "a", "b", "copy"))
        assert (failed.code, failed.message) == ("NoSuchBucket", f"there is no bucket {name!r}")
