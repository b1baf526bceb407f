"""What only a snapshot keeps is repaired, drained, coded, checked and read like any other object."""

import pytest

from api.operator.admin.check import replicas
from api.steward.orphans import OrphanSweep
from api.steward.repair import reconciler
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot
from metaraft.protocol.commands.buckets import CreateBucket, SetScheme
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.objects import CopyObject
from metaraft.protocol.model import CODED_BYTES_MIN, ErasureCoded, Replicated
from tests.api.local_operations import PART_BYTES_MIN
from tests.api.operator.admin.local_admin import read_and_compare
from tests.api.steward.local_steward import delete, rows, settled, steward, stop_daemon
from tests.api.steward.local_stripes import Stripes
from tests.replicas import replicas_below
from tests.seeded import random_bytes
from trilith._client.names import Name

pytestmark = pytest.mark.exhaustive

SCHEMES = [Replicated(3), ErasureCoded(2, 1)]


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(replicas, "SETTLE_S", 0.01)
    monkeypatch.setattr(reconciler, "SETTLE_S", 0.0)


class Kept(Stripes):
    """A bucket whose objects are all in the snapshot with the `alias`, and nowhere else."""

    async def fill(self, scheme):
        o, parts = self.o, [random_bytes(max(PART_BYTES_MIN, CODED_BYTES_MIN)), random_bytes(20_000)]
        await self.commit(SetScheme("bucket", scheme))
        self.contents = {"whole": random_bytes(CODED_BYTES_MIN + 70_000), "parts": b"".join(parts)}
        await o.put("whole", self.contents["whole"])
        await o.upload("parts", *parts)
        await settled(o, 1)
        await self.repair()
        taken = await self.commit(AddSnapshot("bucket", "kept"))
        self.alias = bucket_alias_for_past_state((await o.find("whole")).bucket, Point(taken.snapshot.revision))
        await o.put("whole", b"overwritten")
        await delete(o, "parts")
        await self.collect()

    async def collect(self):
        """Delete all that nothing references."""
        for node in self.o.disks.clients:
            await self.steward.rounds(2)
            await OrphanSweep(self.o.meta, self.o.disks.nodes, self.o.disks.config.timings).delete_orphans_on_disk(node)

    def files(self, disk):
        chunk_ids = [bytes.fromhex(name) for name, row in rows(self.o).items() if self.ids[disk] in row.holders]
        return [self.o.disks.chunk_file(disk, chunk_id) for chunk_id in chunk_ids]

    async def assert_readable(self):
        for key, content in self.contents.items():
            assert await self.o.get(key, self.alias) == content
            found = await self.o.find(key, self.alias, offset=CODED_BYTES_MIN - 5)
            assert await self.o.content(found, CODED_BYTES_MIN - 5) == content[CODED_BYTES_MIN - 5 :]

    async def assert_clean(self):
        assert (await read_and_compare(self.o)).has_no_differences
        assert find_wrong_counters(self.o.meta.state.rows) == WrongCounters()


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_check_names_and_repairs_what_only_a_snapshot_has(tmp_path, scheme):
    async with steward(tmp_path, nodes=3) as (o, s):
        kept = Kept(o, s)
        await kept.fill(scheme)
        await kept.assert_clean()
        for file in kept.files(0):
            file.unlink()
        await kept.assert_readable()
        report = await read_and_compare(o)
        assert sorted((one.key, one.ended, one.lost) for one in report.objects) == [
            ("parts", True, 0),
            ("whole", True, 0),
        ]
        await read_and_compare(o, repair=True)
        await kept.assert_clean()
        await stop_daemon(o, 1)
        await kept.assert_readable()


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_check_reads_the_past_below_a_prefix(tmp_path, scheme):
    async with steward(tmp_path, nodes=3) as (o, s):
        kept = Kept(o, s)
        await kept.fill(scheme)
        report = await read_and_compare(o, Name("bucket", "whole"))
        assert (report.read.replicas, report.has_no_differences) == (3, True)


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_a_drain_moves_what_only_a_snapshot_has(tmp_path, scheme):
    async with steward(tmp_path, nodes=4) as (o, s):
        kept = Kept(o, s)
        await kept.fill(scheme)
        drained = max(range(4), key=lambda disk: len(kept.files(disk)))
        await kept.commit(ChangeDisk(kept.ids[drained], state="draining"))
        await kept.repair()
        assert kept.files(drained) == []
        await kept.collect()
        await kept.assert_clean()
        for disk in (drained, (drained + 1) % 4):
            await stop_daemon(o, disk)
        await kept.assert_readable()


async def test_fewer_copies_of_a_copy_leave_the_snapshot_its_replicas(tmp_path):
    async with steward(tmp_path, nodes=3) as (o, s):
        kept = Kept(o, s)
        await kept.fill(Replicated(3))
        await kept.commit(CreateBucket("other", "root", Replicated(3)))
        for key in kept.contents:
            await kept.commit(CopyObject(kept.alias, key, "other", key))
        await kept.commit(SetScheme("other", Replicated(1)))
        while (await kept.commit(ConvertChunks(1000))).more:
            pass
        await kept.collect()
        await kept.repair()
        await kept.collect()
        assert len(replicas_below(tmp_path)) == 3 * 3
        for disk in (0, 1):
            await stop_daemon(o, disk)
        await kept.assert_readable()
