"""Five members as real processes under load: two may be down, and one may be replaced while another is down."""

import pytest
import trio

from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import ListBuckets
from tests.metaraft.cluster import soon
from tests.metaraft.members.loaded_members import all_answer, leader, site
from tests.polling import until

pytestmark = pytest.mark.simulated

DEADLINE_S = 1.0
LATE_S = 30.0
"""How much later than its deadline a busy machine may report a failed request: what takes longer hangs."""


async def _refused(client: MetaClient) -> None:
    """Writes and reads are refused in time."""

    async def write() -> None:
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await client.commit(CreateBucket("refused", "owner", Replicated(3)), deadline=soon(DEADLINE_S))

    async def read() -> None:
        with pytest.raises(Unavailable):
            await client.read(ListBuckets(), deadline=soon(DEADLINE_S))

    with trio.fail_after(DEADLINE_S + LATE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            nursery.start_soon(read)


async def test_five_members_work_without_two_refuse_without_three_and_replace_one_while_another_is_down() -> None:
    async with site(members=5) as cluster:
        first = await leader(cluster)
        second, third, fourth, fifth = sorted({1, 2, 3, 4, 5} - {first})
        for slot in (first, second):
            await cluster.processes.kill(slot)
        await cluster.load.more(5)

        await cluster.processes.kill(third)
        await _refused(cluster.client)

        cluster.processes.start(first, second, third)
        await cluster.load.more(5)
        await until(cluster.status, all_answer)

        await cluster.wipe(f"meta-{fourth}")
        await cluster.processes.kill(fifth)
        await cluster.replace(f"meta-{fourth}")
        await cluster.processes.kill(first)  # the successor counts: without it there are two
        await cluster.load.more(5)
        cluster.processes.start(first, fifth)
