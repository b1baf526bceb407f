"""With two zones, a write is in both while both work, and goes on when one fails."""

import pytest
import trio

from api.core.data import chunk_upload
from cluster.limits import MIB
from metaraft.protocol.model import ErasureCoded, Replicated
from tests.api.core.data.striped import coded_operations, stop
from tests.polling import until
from tests.seeded import random_bytes


@pytest.mark.parametrize(
    ("scheme", "zones", "size"),
    [(Replicated(3), "aab", 5000), (Replicated(3), "aab", MIB), (ErasureCoded(2, 2), "aabb", MIB)],
)
async def test_a_write_waits_for_the_slower_zone(tmp_path, monkeypatch, scheme, zones, size):
    uploads, start = [], chunk_upload.ChunkUpload.start
    monkeypatch.setattr(chunk_upload.ChunkUpload, "start", lambda self: uploads.append(self) or start(self))
    async with coded_operations(tmp_path, scheme, zones, slow_replica_s=60) as o, trio.open_nursery() as nursery:
        await until(lambda: not o.disks.nodes.failing_disks(one.disk_id for one in o.disks.clients))
        o.disks.files[-1].gate.clear()
        try:
            nursery.start_soon(o.put, "k", random_bytes(size))
            await until(lambda: uploads and len(uploads[0].acks) == len(zones) - 1)
            assert not uploads[0].has_leftover_transfers
        finally:
            o.disks.files[-1].gate.set()


async def test_writes_go_on_while_the_other_zone_hangs_or_is_down(tmp_path, monkeypatch):
    monkeypatch.setattr(chunk_upload, "DOWN_S", 0.01)
    async with coded_operations(tmp_path, Replicated(3), "aab") as o:
        o.disks.files[2].gate.clear()
        try:
            await o.put("hangs", random_bytes(5000))
        finally:
            o.disks.files[2].gate.set()
        await stop(o, 2)
        await o.put("down", random_bytes(5000))
