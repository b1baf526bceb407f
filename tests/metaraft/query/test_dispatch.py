"""Queries on buckets, chunks and spaces. Listings and reads of one object have their own files."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.errors import Refused
from cluster.feature_level import LEVEL
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketSetting
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import ErasureCoded, Replicated, SpaceInfo, Usage
from metaraft.protocol.queries.buckets import (
    BucketFound,
    BucketSettingFound,
    BucketsFound,
    GetBucket,
    GetBucketSetting,
    GetUsage,
    ListBuckets,
    UsageFound,
)
from metaraft.protocol.queries.chunks import FindOrphans, GetHolders, GetSpace, HoldersFound, OrphansFound, SpaceFound
from metaraft.protocol.queries.objects import GetObject, GetParts, ListObjects
from metaraft.protocol.queries.uploads import ListStaleUploads
from metaraft.query import dispatch
from tests.examples import examples
from tests.metaraft.metadata import (
    COPIES,
    Metadata,
    acks,
    ask,
    chunk_id,
    disk_id,
    encode,
    error_code,
    error_of,
    put,
    put_chunks,
    with_bucket,
)


def test_the_usage_of_the_space_is_that_of_all_owners() -> None:
    metadata = Metadata()
    assert metadata.ask(GetUsage()) == UsageFound(Usage(0, 0), 0)
    for name, owner in (("a", "x"), ("b", "y"), ("c", "y")):
        metadata.do(CreateBucket(name, owner, COPIES))
    for number, (bucket, owner, size) in enumerate((("a", "x", 3), ("b", "y", 4), ("c", "y", 5)), 1):
        metadata.do(put("k", bytes(size), bucket=bucket, bucket_id=number, owner=owner))
    assert metadata.ask(GetUsage()) == UsageFound(Usage(12, 3), 3)
    assert error_code(metadata.ask(GetUsage(), rows_max=1)) == "TooManyOwners"


def test_buckets_are_listed_by_name_in_pages() -> None:
    metadata = Metadata()
    for name in ("c", "a", "b"):
        metadata.do(CreateBucket(name, "o", COPIES))
    first = metadata.ask(ListBuckets(limit=2))
    assert isinstance(first, BucketsFound)
    assert ([bucket.name for bucket in first.buckets], first.more) == (["a", "b"], True)
    second = metadata.ask(ListBuckets(after="b", limit=2))
    assert isinstance(second, BucketsFound)
    assert ([bucket.name for bucket in second.buckets], second.more) == (["c"], False)
    for after in ("c", "z", "n" * 5000):
        assert metadata.ask(ListBuckets(after=after)) == BucketsFound((), more=False)
    assert metadata.ask(ListBuckets(after="a\0b")) == metadata.ask(ListBuckets(after="a"))


def buckets_of(metadata: Metadata, query: ListBuckets, rows_max: int = 10_000) -> tuple[list[str], str | None]:
    found = metadata.ask(query, rows_max=rows_max)
    assert isinstance(found, BucketsFound)
    assert found.more == (found.next_after is not None)
    assert len(found.buckets) <= query.limit
    return [bucket.name for bucket in found.buckets], found.next_after


@settings(max_examples=examples(100))
@given(
    made=st.lists(st.tuples(st.text("ab-", min_size=1, max_size=4), st.sampled_from("xy")), max_size=15),
    prefix=st.text("ab-", max_size=2),
    owner=st.sampled_from([None, "x", "z"]),
    limit=st.integers(1, 4),
    rows_max=st.integers(1, 5),
)
def test_pages_list_each_matching_bucket_once(
    made: list[tuple[str, str]], prefix: str, owner: str | None, limit: int, rows_max: int
) -> None:
    metadata = Metadata()
    for name, one in made:
        metadata.do(CreateBucket(name, one, COPIES))
    first_made = dict(reversed(made))
    expected = [name for name in sorted(first_made) if name.startswith(prefix) and owner in (None, first_made[name])]
    got: list[str] = []
    after: str | None = ""
    while after is not None:
        names, after = buckets_of(metadata, ListBuckets(after, limit, prefix, owner), rows_max)
        got += names
    assert got == expected
    assert buckets_of(metadata, ListBuckets(prefix=prefix, owner=owner)) == (expected, None)


def test_a_full_page_of_an_owners_buckets_is_the_last_if_only_others_follow() -> None:
    metadata = Metadata()
    for name, owner in (("a", "me"), ("b", "you"), ("c", "you")):
        metadata.do(CreateBucket(name, owner, COPIES))
    assert buckets_of(metadata, ListBuckets(limit=1, owner="me")) == (["a"], None)
    assert buckets_of(metadata, ListBuckets(limit=1, owner="me"), rows_max=2) == (["a"], "b")


@pytest.mark.parametrize("prefix", ["a\0", "\0", "p" * 5000])
def test_an_impossible_prefix_matches_no_bucket(prefix: str) -> None:
    metadata = with_bucket()
    assert buckets_of(metadata, ListBuckets(prefix=prefix)) == ([], None)


def test_a_bucket_is_found_with_one_of_its_settings() -> None:
    metadata = with_bucket()
    metadata.do(SetBucketSetting("b", "cors", b"rules"))
    for name, value in (("cors", b"rules"), ("tags", None), ("cor", None), ("", None), ("n" * 5000, None)):
        found = metadata.ask(GetBucketSetting("b", name))
        assert isinstance(found, BucketSettingFound)
        assert (found.bucket.name, found.value) == ("b", value)


@pytest.mark.parametrize(
    "query", [GetBucketSetting("no", "cors"), GetBucket("no"), GetUsage("no"), GetObject("no", "k"), ListObjects("no")]
)
def test_a_missing_bucket_is_refused(query: Query) -> None:
    assert error_of(Metadata().ask(query)) == ("refused", "NoSuchBucket")


def test_an_empty_bucket_has_no_usage() -> None:
    metadata = with_bucket()
    assert metadata.ask(GetUsage("b")) == UsageFound(Usage(0, 0))
    found = metadata.ask(GetBucket("b"))
    assert isinstance(found, BucketFound)
    assert found.usage == Usage(0, 0)


def test_chunks_without_a_row_are_left_out() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    found = metadata.ask(GetHolders(COPIES, (chunk_id("x"), chunk_id("y"), b"short")))
    assert isinstance(found, HoldersFound)
    assert set(found.chunks) == {chunk_id("x")}
    assert metadata.ask(GetHolders(Replicated(2), (chunk_id("x"),))) == HoldersFound({})


def test_an_orphan_is_a_chunk_without_a_row_that_names_the_disk() -> None:
    metadata = with_bucket(disks=4)
    metadata.do(CreateBucket("c", "o", Replicated(1)))
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("k", ["x"], acks(3), bucket="c", bucket_id=2, scheme=Replicated(1)))
    names = ("x", "y")

    def orphans(disk: int) -> list[str]:
        found = metadata.ask(FindOrphans(disk_id(disk), tuple(chunk_id(name) for name in names)))
        assert isinstance(found, OrphansFound)
        assert found.horizon == horizon
        return [name for name in names if chunk_id(name) in found.chunk_ids]

    horizon = 0
    assert [orphans(disk) for disk in (1, 2, 3, 4)] == [["y"], ["y"], ["y"], ["x", "y"]]
    metadata.do(DeleteObject("b", "k"))
    metadata.do(ReleaseChunkReferences(1000))
    metadata.do(CreateBucket("later", "o", COPIES))
    assert orphans(1) == ["y"], "a row names it, though nothing refers to it"
    horizon = metadata.machine.revision()
    metadata.do(MarkGarbage(horizon, 1000))
    assert orphans(1) == ["y"], "it is marked as garbage, and will be deleted as such"
    metadata.do(put_chunks("k", ["x"], acks(2, 4, seen=horizon)))
    assert [orphans(disk) for disk in (1, 2, 3, 4)] == [["x", "y"], ["y"], ["y"], ["y"]]


@pytest.mark.parametrize(
    ("query", "code"),
    [
        (GetHolders(ErasureCoded(4, 0), ()), "InvalidScheme"),
        (FindOrphans(b"d" * 16, (b"x" * 32,) * 11), "TooManyChunks"),
        (GetHolders(Replicated(256), ()), "InvalidScheme"),
        (GetHolders(COPIES, (b"x" * 32,) * 11), "TooManyChunks"),
    ],
)
def test_invalid_chunk_queries_are_refused(query: Query, code: str) -> None:
    assert error_code(Metadata().ask(query, rows_max=10)) == code


def test_the_space_has_what_a_writer_needs() -> None:
    metadata = with_bucket(disks=2)
    found = metadata.ask(GetSpace())
    assert isinstance(found, SpaceFound)
    assert found.space.revision == metadata.machine.revision() == 3
    assert [disk.node for disk in found.space.disks] == ["node1", "node2"]
    assert ask(Metadata().rows, GetSpace()) == SpaceFound(SpaceInfo(1, 0, 0, (), level=LEVEL))


@pytest.mark.parametrize("space", [0, 2, -1, 1 << 40])
def test_a_missing_space_is_refused(space: int) -> None:
    assert error_code(ask(Metadata().rows, GetSpace(), space=space)) == "NoSuchSpace"


@pytest.mark.parametrize(
    "query",
    [
        FindOrphans(b"d" * 16, (b"x" * 32,)),
        GetHolders(COPIES, (b"x" * 32,)),
        GetParts(b"u" * 16, (1,)),
        ListStaleUploads(1),
    ],
)
def test_every_query_refuses_an_impossible_space_number(query: Query) -> None:
    assert error_code(ask(Metadata().rows, query, space=-1)) == "NoSuchSpace"


@pytest.mark.parametrize("query", [b"", b"\xc1", encode([1, {"type": "drop_everything"}]), encode([1])])
def test_an_undecodable_query_is_refused(query: bytes) -> None:
    with pytest.raises(Refused) as raised:
        dispatch.run_query(Metadata().rows, query, 10)
    assert raised.value.code == "BadQuery"
