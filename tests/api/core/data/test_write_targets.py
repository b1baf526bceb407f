"""A write is acknowledged by disks in several zones, or refused at once."""

import pytest
import trio

from api.core.data.write_targets import next_replica_disk
from cluster.errors import Unavailable
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.model import Replicated
from tests.api.chunk_daemons import replace_put
from tests.api.local_operations import running_operations
from tests.api.steward.local_steward import DATA_BYTES, once, replicas, rows, stop_daemon
from tests.metaraft.protocol.named_disks import ids, zones
from tests.polling import until
from tests.seeded import random_bytes

DATA = random_bytes(DATA_BYTES)


@pytest.mark.parametrize(
    ("chosen", "candidates", "failing", "expected"),
    [
        ("a1", "a2 b1 c1", "", "b1"),
        ("a1 b1", "a2 b2 c2", "", "c2"),  # in place of c1, which has failed
        ("a1 b1", "a2 c1", "c1", "a2"),
        ("a1", "a2 b1 c1", "b1 c1", "b1"),
        ("a1 b1", "a2 c1", "b1 c1", "c1"),
        ("a1 b1", "c1", "c1", "c1"),
    ],
)
def test_a_replica_goes_to_another_zone_and_to_a_failing_disk_only_if_needed(chosen, candidates, failing, expected):
    found = next_replica_disk(zones("a1 a2 b1 b2 c1 c2"), Replicated(3), ids(chosen), ids(candidates), {*ids(failing)})
    assert found.decode() == expected


async def test_two_disks_of_one_zone_take_only_writes_with_a_single_copy(tmp_path):
    async with running_operations(tmp_path, nodes=4, zones="aabc") as o:
        await o.do.buckets.create("single", o.call(), scheme=Replicated(1))
        await stop_daemon(o, 2)
        await o.put("two zones", DATA)
        await stop_daemon(o, 3)
        with pytest.raises(
            Unavailable, match="needs 2 in more than one zone, but only zone a accepts chunks"
        ) as raised:
            await o.put("one zone", DATA)
        assert raised.value.code == "TooFewDisks"
        await o.put("one zone", DATA, "single")


async def test_a_write_waits_for_a_slow_disk_in_a_second_zone(tmp_path, monkeypatch):
    async with running_operations(tmp_path, nodes=4, zones="aabc") as o:
        await stop_daemon(o, 3)
        slow, put = o.disks.clients[2], o.disks.clients[2].put

        async def put_last(*arguments, **named):
            await until(lambda: replicas(o).total() == 2)
            await trio.sleep(0.1)
            await put(*arguments, **named)

        replace_put(monkeypatch, slow, put_last)
        await o.put("k", DATA)
        (commit,) = (command for command in o.meta.commits if isinstance(command, PutObject))
        assert slow.disk_id in {ack.disk_id for ack in commit.chunks[0].acks}


@pytest.mark.parametrize(("fault", "code"), [("DiskFailed", "TooFewDisks"), ("DiskFull", "NoSpace")])
async def test_a_write_fails_if_the_second_zone_refuses_its_chunk(tmp_path, monkeypatch, fault, code):
    async def refuse(*_, **__):
        await trio.lowlevel.checkpoint()
        raise Unavailable(fault, "not here")

    async with running_operations(tmp_path, nodes=4, zones="aabc") as o:
        await stop_daemon(o, 3)
        replace_put(monkeypatch, o.disks.clients[2], refuse)
        with pytest.raises(Unavailable, match=f"only disks in zone a accept it: n3: {fault}") as raised:
            await o.put("k", DATA)
        assert (raised.value.code, rows(o)) == (code, {})


async def test_a_write_fails_if_its_disks_are_put_into_one_zone_before_the_commit(tmp_path):
    async with running_operations(tmp_path, nodes=4, zones="adbc") as o:
        await stop_daemon(o, 2)
        await stop_daemon(o, 3)
        change = ChangeDisk(o.disks.clients[1].disk_id, zone="a")
        o.meta.before = once(PutObject, lambda: o.meta.commit(change, deadline=trio.current_time() + 5))
        with pytest.raises(Unavailable, match="replicas in only one zone left"):
            await o.put("k", DATA)
        assert not rows(o)
