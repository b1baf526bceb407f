"""How long writes use the cached row of their bucket."""

from types import SimpleNamespace

import trio
import trio.testing

from api.core.operations.buckets import CACHE_S, EARLY_REFRESH_FRACTION, Buckets
from metaraft.protocol.model import Replicated


async def test_one_write_reads_the_row_early_and_the_others_use_it_until_it_expires(mock_clock, nursery):
    buckets, reads = Buckets(None, Replicated(3), trio.current_time), []

    async def find(name, _call):
        reads.append(name)
        await trio.sleep_forever()

    buckets.find = find
    buckets.cache_bucket_row(SimpleNamespace(name="b", bucket_id=1, encryption=None), 0.0)
    for age_share, expected in ((0.99 - EARLY_REFRESH_FRACTION, 0), (0.99, 1), (1.01, 4)):
        mock_clock.jump(age_share * CACHE_S - trio.current_time())
        for _ in range(3):
            nursery.start_soon(buckets.find_for_write, "b", SimpleNamespace(admitted={}, written={}))
        await trio.testing.wait_all_tasks_blocked()
        assert len(reads) == expected
