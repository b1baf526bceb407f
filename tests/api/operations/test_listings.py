"""Listings that read many rows for few entries: a short page with its marker, never an error."""

import trio
from trio.testing import MockClock

from api.access.call import Call
from api.access.principal import Principal
from api.operations.listings import Listing
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Replicated
from tests.api.local_metadata import FakeMetadata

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
        page = await listing.page("bucket", "", "", marker, 1000, call)
        assert page.next_after is not None
        assert page.next_after > marker
        assert call.deadline - trio.current_time() > QUERY_S
        marker = page.next_after
