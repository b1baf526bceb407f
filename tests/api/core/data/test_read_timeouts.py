"""Holders that share a slow link are not skipped for that, but a holder that is slow by itself is."""

from contextlib import aclosing, asynccontextmanager
from math import inf
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from api.core.data.replica_reader import ReadContext, ReplicaReader
from api.core.data.segments import Segment
from api.core.data.stripe_sources import StripeFragmentReader
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB, Timings
from metaraft.protocol.model import ErasureCoded

LINK_BYTES_PER_S = 2_500_000
PIECE = memoryview(bytes(MIB))


class Holder:
    """Sends one piece over a shared link, and waits before each block."""

    cached_files = None

    def __init__(self, number, link, wait_s):
        self.name = self.disk_id = number
        self._link = link
        self._wait_s = wait_s

    @asynccontextmanager
    async def get(self, *_span, on_bytes, **_options):
        async with aclosing(self._pieces(on_bytes)) as pieces:
            yield pieces

    async def _pieces(self, on_bytes):
        for _ in range(MIB // BLOCK_BYTES):
            await trio.sleep(self._wait_s)
            async with self._link:
                await trio.sleep(BLOCK_BYTES / LINK_BYTES_PER_S)
            on_bytes(BLOCK_BYTES)
        yield PIECE


@pytest.mark.parametrize("odd", [0, 5], ids=["streamed", "prefetched"])
@pytest.mark.parametrize("wait_s", [0, 1, inf], ids=["healthy", "trickling", "silent"])
async def test_only_a_holder_that_is_slow_by_itself_is_skipped(autojump_clock, odd, wait_s):
    link, faults, scheme = trio.Lock(), [], ErasureCoded(8, 3)
    holders = [Holder(number, link, wait_s if number == odd else 0) for number in range(scheme.k)]
    nodes = MagicMock(candidate_daemons_for_read=lambda numbers: [holders[number] for number in numbers])
    context = ReadContext(nodes, Timings(), 1, "", lambda _id, node, fault, _reason: faults.append((node.name, fault)))
    fragments = [SimpleNamespace(fragment_id=b"", holders=(one.disk_id,)) for one in holders]
    sources = StripeFragmentReader(SimpleNamespace(scheme=scheme, size=CHUNK_BYTES, fragments=fragments), context, None)
    streamed = ReplicaReader(Segment(b"", 0, MIB, scheme, MIB), (0,), PIECE, context)

    async def prefetch(index):
        await sources.read(index, 0, MIB, PIECE, without_timeout=False)

    with trio.fail_after(CHUNK_BYTES / LINK_BYTES_PER_S + context.timings.slow_replica_s):
        async with trio.open_nursery() as nursery:
            for index in range(1, scheme.k):
                nursery.start_soon(prefetch, index)
            await streamed.read_until_all_disks_fail(AsyncMock())
    assert faults == ([(odd, "slow")] if wait_s else [])
