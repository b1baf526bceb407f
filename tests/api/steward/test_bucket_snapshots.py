"""The steward's worker for snapshots and histories, over the real state machine."""

import pytest

from api.steward.bucket_snapshots import SnapshotMaintenance
from cluster.errors import Refused
from cluster.limits import Timings
from metaraft.protocol.bucket_snapshots import Schedule
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, MaintainSnapshots, RemoveSnapshot, SetSchedules
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.state.bucket_snapshots import trimming
from tests.api.local_metadata import FakeMetadata
from tests.metaraft.metadata import COPIES, put, with_bucket
from tests.metaraft.state.bucket_snapshots.reading import labels, past_rows
from tests.steady import skip_idle_time


@pytest.fixture
async def meta():
    skip_idle_time()
    found = FakeMetadata(rows_max=8)
    with_bucket(found.state).do(CreateBucket("c", "", COPIES))
    return found


async def step(meta, epoch=0):
    while await SnapshotMaintenance(meta, Timings()).step(epoch) <= 0:
        pass


async def test_buckets_take_turns_until_all_is_freed(meta, monkeypatch):
    monkeypatch.setattr(trimming, "BATCH_ROWS", 2)
    for bucket_id, bucket in enumerate("bc", 1):
        for key in "xyz":
            meta.state.do(put(key, bucket=bucket, bucket_id=bucket_id))
        for command in (AddSnapshot(bucket, "one"), *(DeleteObject(bucket, key) for key in "xyz")):
            meta.state.do(command)
    await step(meta)
    assert meta.commits == []
    for bucket in "bc":
        meta.state.do(RemoveSnapshot(bucket, "one"))
    await step(meta)
    assert ([one.bucket for one in meta.commits], past_rows(meta.state)) == (list("bcbc"), [])


async def test_two_stewards_take_one_snapshot_and_a_deleted_bucket_stops_neither(meta):
    for bucket in "bc":
        meta.state.do(SetSchedules(bucket, (Schedule(60_000, 3),)))

    async def overtake(command):
        if command == MaintainSnapshots("b"):
            meta.state.do(command)
            meta.state.do(DeleteBucket("c"))

    meta.before = overtake
    await step(meta)
    assert (len(meta.commits), len(labels(meta.state))) == (2, 1)


async def test_a_previous_steward_takes_no_snapshot(meta):
    meta.state.do(SetSchedules("b", (Schedule(60_000, 3),)))
    epoch = meta.state.do(AcquireLease("new", 0)).epoch
    with pytest.raises(Refused, match="the present epoch is 1"):
        await step(meta, epoch + 1)
    assert labels(meta.state) == []
