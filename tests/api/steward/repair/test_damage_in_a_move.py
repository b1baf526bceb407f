"""A chunk that moves within a host has a replica to spare, but not a host."""

import trio

from api.steward.repair.reconciler import Reconciler
from chunkd.protocol.chunk_format import compute_id_and_hashes
from metaraft.protocol.commands.chunks import Ack, AddHolders, StoredChunk
from metaraft.protocol.model import Replicated
from tests.api.operator.status.watched import spread, watched
from tests.api.steward.local_steward import steward, stored
from tests.polling import until


async def put_on_all_disks(nodes, meta, data):
    chunk_id, hashes = compute_id_and_hashes(data)
    deadline, revision = trio.current_time() + 60, (await nodes.space.read(since=trio.current_time())).revision
    for node in nodes.responding_daemons():
        await node.put(chunk_id, hashes, data, seen=revision, deadline=deadline)
    acks = tuple(Ack(node.disk_id, revision) for node in nodes.responding_daemons())
    await meta.commit(AddHolders(Replicated(3), (StoredChunk(chunk_id, len(data), acks),)), deadline=deadline)
    return chunk_id


async def test_the_only_replica_of_a_zone_is_repaired_at_once(tmp_path):
    async with steward(tmp_path, nodes=4, zones="abcc") as (o, _):
        chunk_id = await put_on_all_disks(o.disks.nodes, o.meta, await stored(o, "k"))
        o.disks.flip(0, chunk_id, 100)
        assert await o.disks.clients[0].report_corrupt_replica(chunk_id, deadline=trio.current_time() + 60) == "bad"
        await until(lambda: (found := o.disks.nodes.status()[0].status) and found.bad)
        assert await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_reported() == 1
        assert await o.disks.clients[0].report_corrupt_replica(chunk_id, deadline=trio.current_time() + 60) == "good"


async def test_the_status_does_not_count_the_host_of_a_corrupt_replica(monkeypatch):
    spread(monkeypatch, {4: 2})
    async with watched(1, members=3, chunkds=4) as w:
        nodes = w.cluster.apps.nodes
        chunk_id = await put_on_all_disks(nodes, w.cluster.apps.meta, w.files()[0].read_bytes())
        next(file for file in w.files() if file.disk.name == "chunk-1").flip(-1)
        [node] = (one for one in nodes.responding_daemons() if one.name == "chunk-1")
        assert await node.report_corrupt_replica(chunk_id, deadline=trio.current_time() + 60) == "bad"
        await w.shows("degraded", 0, "1 chunk has several replicas on one host or drive")
