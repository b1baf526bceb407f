"""Listings that read many rows for few entries: a page of one moment, which may be short, and never an error."""

import re
from itertools import count
from xml.etree import ElementTree

import pytest
import trio
from trio.testing import MockClock

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.operations.listings import Listing
from cluster.limits import Limits
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.transactions import RenameObject
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.queries.full_pages import FillPage
from metaraft.protocol.queries.objects import ListObjects, ListVersions
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.s3.dialect_client import ROOT, MemoryDialect
from tests.api.protocols.s3.filled_buckets import delete, filled, keys, prefixes, query, truncated
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.whole_cluster import running_cluster
from tests.metaraft.metadata import put

QUERY_S = 0.5


async def test_a_page_that_cannot_be_filled_in_time_is_short_and_the_next_continues(autojump_clock: MockClock) -> None:
    meta = FakeMetadata(rows_max=1)
    meta.state.do(CreateBucket("bucket", "root", Replicated(3)))
    meta.state.do(SetVersioning("bucket", "enabled"))
    for number in range(100):
        meta.state.do(DeleteObject("bucket", f"{number:03}"))  # a delete marker, which is not listed

    async def delay(_query: object) -> None:
        await trio.sleep(QUERY_S)

    meta.before = delay
    listing = Listing(meta, trio.current_time)
    marker = ""
    for _ in range(3):
        call = Call(Principal("root", "root"), trio.current_time() + 4.5, "")
        page = await listing.list_objects("bucket", "", "", marker, 1000, call)
        assert page.next_after is not None
        assert page.next_after > marker
        assert call.deadline - trio.current_time() > QUERY_S
        marker = page.next_after


def sparse(*keys: str) -> MemoryDialect:
    """A bucket whose delete markers between `a` and `z` take several queries."""
    s3 = MemoryDialect(meta=FakeMetadata(rows_max=3))
    s3.bucket()
    s3.do(SetVersioning("bucket", "enabled"))
    for key in keys:
        s3.do(put(key, bucket="bucket", owner=ROOT.name))
    delete(s3, (f"m/{number}" for number in range(8)))
    return s3


LISTINGS = ("list-type=2", "list-type=2&max-keys=1", "list-type=2&delimiter=/", "max-keys=1", "versions")


@pytest.mark.slow
@pytest.mark.parametrize("listing", LISTINGS)
@pytest.mark.parametrize(("old", "new"), [("a", "z"), ("z", "a")])
async def test_a_page_of_several_queries_has_all_of_a_rename_or_nothing(listing: str, old: str, new: str) -> None:
    for moment in count():
        s3, queries = sparse(old), count()

        async def rename(call: object, s3=s3, queries=queries, moment=moment) -> None:
            if isinstance(call, ListObjects | ListVersions | FillPage) and next(queries) == moment:
                s3.do(RenameObject("bucket", old, new))

        s3.meta.before = rename
        page = await s3.call("GET", f"/bucket?{listing}")
        current = [one.value("Key") for one in page.tree.all("Version") if one.value("IsLatest") == "true"]
        assert len(keys(page) + current) == 1
        if next(queries) <= moment:
            assert (keys(page) + current, truncated(page), moment > 1) == ([old], False, True)
            return


async def test_a_page_has_its_key_however_much_is_written_meanwhile() -> None:
    s3, numbers = sparse("z"), count()

    async def write(_call: object) -> None:
        s3.do(DeleteObject("bucket", f"a/{next(numbers)}"))

    s3.meta.before = write
    assert keys(await s3.call("GET", "/bucket?list-type=2&max-keys=1")) == ["z"]


async def test_a_member_fills_a_page_in_a_thread() -> None:
    async with running_cluster(members=1, limits=Limits(scan_rows_max=2)) as cluster:
        await cluster.commit(SetVersioning("default", "enabled"))
        for number in range(50):
            await cluster.commit(DeleteObject("default", f"m/{number}"))
        await cluster.put("/objects/z")
        assert (await root_of(cluster)("GET", "/default?max-keys=1")).tree.find("Contents").value("Key") == "z"


async def test_a_full_page_does_not_end_the_listing_if_a_key_has_just_moved_into_it() -> None:
    s3 = sparse("b", "z")

    async def rename(call: object) -> None:
        if isinstance(call, ListObjects) and call.after:
            s3.meta.before = None
            s3.do(RenameObject("bucket", "z", "a"))

    s3.meta.before = rename
    page = await s3.call("GET", "/bucket?list-type=2&max-keys=1")
    assert (keys(page), truncated(page)) == (["b"], True)


async def test_a_list_of_buckets_never_has_a_later_bucket_without_an_earlier_one() -> None:
    s3 = MemoryDialect(meta=FakeMetadata(rows_max=2))
    for name in ("bbb", "ccc", "ddd"):
        s3.bucket(name)

    async def create(call: object) -> None:
        if isinstance(call, ListBuckets) and call.after:
            s3.meta.before = None
            s3.bucket("aaa")
            s3.bucket("zzz")

    s3.meta.before = create
    assert re.findall(rb"<Name>(.)", (await s3.call("GET", "/")).body) == [b"a", b"b", b"c", b"d", b"z"]


async def test_the_marker_of_a_page_that_ends_within_a_folder_is_valid_xml() -> None:
    s3 = filled("m/z", "z", versioned=True, hurried=True)
    delete(s3, (f"m/{number}~1." for number in range(8)))
    found, marker = [], ""
    while marker is not None:
        page = await s3.call("GET", f"/bucket?{query(delimiter='/', marker=marker)}")
        found += prefixes(page) + keys(page)
        marker = ElementTree.fromstring(page.body).findtext("{*}NextMarker")
    assert found == ["m/", "z"]
