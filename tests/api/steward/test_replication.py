"""A steward that is cut off from the metadata stops sending before another steward can get its slices."""

import math
from types import SimpleNamespace

import pytest
import trio

from api.steward.lease import RENEW_INTERVAL_S
from api.steward.replication.worker import SLOW_POLLING_AFTER_S, replication_worker
from cluster.errors import Unavailable
from cluster.limits import Timings
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries.replication import LinksFound, ListLinks
from metaraft.protocol.replication import Link
from metaraft.protocol.retry import DEADLINE_EXTENSION_S_MAX
from metaraft.protocol.slices import ALL_SLICES, Share


@pytest.mark.parametrize(("timeout_s", "slices"), [(DEADLINE_EXTENSION_S_MAX, ALL_SLICES), (0, 1)])
async def test_neither_slow_syncs_nor_a_small_share_delay_the_end_of_the_transfers(timeout_s, slices, autojump_clock):
    answered_at = -math.inf

    async def read(query, *, deadline, **_):
        nonlocal answered_at
        if not isinstance(query, ListLinks):
            return SimpleNamespace(targets=())
        if answered_at > SLOW_POLLING_AFTER_S:
            await trio.sleep_until(deadline + timeout_s)
            raise Unavailable("NoQuorum", "cut off")
        answered_at = trio.current_time()
        return LinksFound(((Link(1, "bucket", 1, "far", waiting=1), None),))

    config = SimpleNamespace(cluster_id="", timings=Timings())
    with pytest.raises(Unavailable):
        await replication_worker(config, SimpleNamespace(read=read), None, None, Share(0, slices)).step()
    assert RENEW_INTERVAL_S + trio.current_time() - answered_at < STEWARD_LEASE_MS / 1000
